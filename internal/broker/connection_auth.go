package broker

import (
	"log/slog"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// beginExchange starts enhanced authentication if the CONNECT requests it (MQTT 5.0, section 4.12).
// It returns true if it sent a challenge and must wait for the client's AUTH.
func (c *Connection) beginExchange(w *Worker, pending *pendingConnect) (waits bool, err error) {
	if p := &pending.packet.Properties; !p.Has.Contains(mqtt.PropAuthMethod) && !p.Has.Contains(mqtt.PropAuthData) {
		return false, nil
	}
	x := &session.AuthExchange{}
	step, used, err := x.Begin(pending.packet, c.mechanismOpener())
	if err != nil || !used {
		c.logFailedLogin(pending.id(), err)
		return false, err
	}
	c.ensureRare().exchange = x
	if step.Done {
		pending.step = step
		return false, nil
	}
	c.rare.connect = pending.ensureOwned()
	c.state = connAuth
	c.conn.Resume() // reading may have been paused
	c.sendPacket(w, step.Auth())
	return true, nil
}

// mechanismOpener returns the function that looks up enhanced authentication methods.
func (c *Connection) mechanismOpener() session.MechanismOpener {
	if o := c.b.o.Mechanisms; o != nil {
		return o
	}
	if who, ok := c.b.o.Access.(EnhancedAuthAccess); ok {
		return func(method string) (session.Mechanism, error) { return who.Prove(c.ensureRare().peer, method) }
	}
	return func(string) (session.Mechanism, error) {
		return nil, &mqtt.Error{Code: mqtt.BadAuthenticationMethod, Reason: "enhanced authentication is not configured"}
	}
}

// usesEnhancedAuth reports whether Access authenticates this CONNECT by enhanced authentication
// instead of by password.
func (c *Connection) usesEnhancedAuth(p *mqtt.Connect) bool {
	_, ok := c.b.o.Access.(EnhancedAuthAccess)
	return ok && c.b.o.Mechanisms == nil && p.Version == mqtt.V5 && p.Properties.Has.Contains(mqtt.PropAuthMethod)
}

// finishAuthentication continues a CONNECT after enhanced authentication has succeeded or was not
// requested.
func (c *Connection) finishAuthentication(w *Worker, pending *pendingConnect) error {
	if c.usesEnhancedAuth(pending.packet) {
		c.rare.user = c.rare.peer.User
		var err error
		if pending.rights, err = c.b.o.Access.(EnhancedAuthAccess).Proven(c.rare.peer); err != nil {
			return err
		}
	}
	if c.prepareWill(pending) {
		return nil
	}
	return c.admitAuthenticated(w, pending)
}

// admitAuthenticated runs the checks of a CONNECT that depend on the client's identity, and then
// proceeds to claim the session.
func (c *Connection) admitAuthenticated(w *Worker, pending *pendingConnect) error {
	if err := c.authorizeWill(pending); err != nil {
		return err
	}
	if err := c.globalizeConnect(pending); err != nil {
		return err
	}
	if err := c.checkBans(w, pending.id, c.loginUser()); err != nil {
		return err
	}
	return c.applyConnectRateLimit(w, pending)
}

// onAuth handles an AUTH packet, either before CONNACK or for re-authentication.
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
	if c.state == connLive && c.ensureRare().peer == nil { // the client starts a re-authentication
		c.rare.peer = &ClientIdentity{Listener: c.listener, Remote: c.conn.RemoteAddr(), Version: c.version}
		_, c.rare.peer.ClientID = tenant.Split(c.client.id())
	}
	step, err := x.Continue(p, c.mechanismOpener())
	switch {
	case err != nil && c.state == connAuth:
		c.logFailedLogin(c.rare.connect.id(), err)
		c.refuseConnect(w, err, c.rare.connect.packet)
		return nil
	case err != nil:
		c.logFailedLogin(c.clientID(), err)
		return err
	case c.state == connAuth && step.Done:
		pending := c.rare.connect
		c.rare.connect = nil
		pending.step = step
		c.state = connNew
		if err := c.finishAuthentication(w, pending); err != nil {
			c.refuseConnect(w, err, pending.packet)
		}
		return nil
	}
	if step.Done {
		again := c.rare.peer
		c.rare.peer = nil
		if who := c.client.readRare().identity; who != nil && c.b.o.Mechanisms == nil && who.User != again.User {
			return &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "re-authentication must not change the user"}
		}
		c.Log(slog.LevelDebug, "client re-authenticated", "method", step.Method)
	}
	c.sendPacket(w, step.Auth())
	return nil
}
