package broker

import (
	"log/slog"

	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// beginExchange starts enhanced authentication where CONNECT asks for it (4.12). It gives true
// while the client has to answer first.
func (c *Connection) beginExchange(w *Worker, pending *pendingConnect) (waits bool, err error) {
	if p := &pending.packet.Properties; !p.Has.Contains(mqtt.PropAuthMethod) && !p.Has.Contains(mqtt.PropAuthData) {
		return false, nil
	}
	x := &session.AuthExchange{}
	step, used, err := x.Begin(pending.packet, c.opener())
	if err != nil || !used {
		return false, err
	}
	c.rest().exchange = x
	if step.Done {
		pending.step = step
		return false, nil
	}
	c.rare.connect = pending.own()
	c.state = linkAuth
	c.conn.Resume() // it may have been paused
	c.sendPacket(w, step.Auth())
	return true, nil
}

// opener finds authentication methods.
func (c *Connection) opener() session.MechanismOpener {
	if o := c.b.o.Mechanisms; o != nil {
		return o
	}
	if who, ok := c.b.o.Access.(EnhancedAuthAccess); ok {
		return func(method string) (session.Mechanism, error) { return who.Prove(c.rest().peer, method) }
	}
	return func(string) (session.Mechanism, error) {
		return nil, &mqtt.Error{Code: mqtt.BadAuthenticationMethod, Reason: "enhanced authentication is not set up"}
	}
}

// proves tells whether a client says by enhanced authentication who it is, so that it has no
// password to show.
func (c *Connection) proves(p *mqtt.Connect) bool {
	_, ok := c.b.o.Access.(EnhancedAuthAccess)
	return ok && c.b.o.Mechanisms == nil && p.Version == mqtt.V5 && p.Properties.Has.Contains(mqtt.PropAuthMethod)
}

// proven goes on with a CONNECT when enhanced authentication has succeeded.
func (c *Connection) proven(w *Worker, pending *pendingConnect) error {
	if c.proves(pending.packet) {
		c.rare.user = c.rare.peer.User
		pending.rights = c.b.o.Access.(EnhancedAuthAccess).Proven(c.rare.peer)
		if err := c.screenWill(pending); err != nil {
			return err
		}
	}
	return c.takeTurn(w, pending)
}

// onAuth goes on with enhanced authentication: before CONNACK, or again later.
func (c *Connection) onAuth(w *Worker, h mqtt.Header, body []byte) error {
	p := &w.auth
	if err := h.Check(c.version); err != nil {
		return err
	}
	if err := p.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	x := &session.AuthExchange{}
	if c.rare != nil && c.rare.exchange != nil {
		x = c.rare.exchange
	}
	if c.state == linkLive && c.rest().peer == nil { // it proves anew who it is
		c.rare.peer = &ClientIdentity{Listener: c.listener, Remote: c.conn.RemoteAddr(), Version: c.version, ClientID: c.client.id()}
	}
	step, err := x.Continue(p, c.opener())
	switch {
	case err != nil && c.state == linkAuth:
		c.refuse(w, err, c.rare.connect.packet)
		return nil
	case err != nil:
		return err
	case c.state == linkAuth && step.Done:
		pending := c.rare.connect
		c.rare.connect = nil
		pending.step = step
		c.state = linkNew
		if err := c.proven(w, pending); err != nil {
			c.refuse(w, err, pending.packet)
		}
		return nil
	}
	if step.Done {
		again := c.rare.peer
		c.rare.peer = nil
		if who := c.client.has().who; who != nil && c.b.o.Mechanisms == nil && who.User != again.User {
			return &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "this is another user than before"}
		}
		c.Log(slog.LevelDebug, "authenticated again", "method", step.Method)
	}
	c.sendPacket(w, step.Auth())
	return nil
}
