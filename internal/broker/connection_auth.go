package broker

import (
	"log/slog"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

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
		c.logFailedLogin(c.rare.handshake.id(), err)
		c.rare.handshake.resume(w, err)
		return nil
	case err != nil:
		c.logFailedLogin(c.clientID(), err)
		return err
	case c.state == connAuth && step.Done:
		c.rare.handshake.lastAuthStep = step
		c.rare.handshake.resume(w, nil)
		return nil
	}
	if step.Done {
		again := c.rare.peer
		c.rare.peer = nil
		if who := c.client.identity(); who != nil && c.b.o.Mechanisms == nil && who.User != again.User {
			return &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "re-authentication must not change the user"}
		}
		c.Log(slog.LevelDebug, "client re-authenticated", "method", step.Method)
	}
	c.sendPacket(w, step.Auth())
	return nil
}
