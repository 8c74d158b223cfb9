package session

import (
	"errors"

	"github.com/millrace-mq/millrace/mqtt"
)

// Mechanism is the server side of one enhanced authentication exchange (4.12), for example
// SCRAM-SHA-256.
type Mechanism interface {
	// Step processes the client's authentication data and returns the server's response. The bool
	// result is true if the client is now authenticated. Otherwise another message from the client
	// is expected. An error closes the connection. The reason code is Not authorized (0x87) unless
	// the error is a *mqtt.Error. The data may be nil and must not be retained.
	Step(data []byte) (answer []byte, done bool, err error)
}

// MechanismOpener starts an exchange for the named authentication method. An error other than a
// *mqtt.Error means that the method is unknown.
type MechanismOpener func(method string) (Mechanism, error)

// AuthExchange tracks enhanced authentication on one connection, starting with CONNECT. The zero
// value is ready to use.
//
//	CONNECT with method       Begin     -> AUTH 0x18, or done: continue with CONNECT
//	AUTH 0x18                 Continue  -> as for Begin
//	AUTH 0x19, after CONNACK  Continue  -> AUTH 0x18, or done: AUTH 0x00
//
// Only one exchange can be in progress at a time. Other packets continue to flow during
// re-authentication. Between Begin and CONNACK, the caller must reject every packet except AUTH and
// DISCONNECT ([MQTT-3.1.2-30]).
type AuthExchange struct {
	method string
	run    Mechanism // nil if no exchange is in progress
	done   bool      // at least one exchange has succeeded
}

// AuthStep is the server's response in one step of an exchange.
type AuthStep struct {
	Method string
	Data   []byte
	Done   bool
}

var (
	errNoMethod    = newMQTTError(mqtt.ProtocolError, "received AUTH, but CONNECT specified no authentication method")
	errMethod      = newMQTTError(mqtt.ProtocolError, "authentication method differs from the one in CONNECT")
	errAuthRunning = newMQTTError(mqtt.ProtocolError, "re-authentication requested while authentication is in progress")
	errAuthNone    = newMQTTError(mqtt.ProtocolError, "received AUTH, but no authentication is in progress")
	errAuthCode    = newMQTTError(mqtt.ProtocolError, "AUTH reason code is not allowed from a client")
	errBadMethod   = newMQTTError(mqtt.BadAuthenticationMethod, "unknown authentication method")
	errRefused     = newMQTTError(mqtt.NotAuthorized, "authentication failed")
)

// Begin starts the exchange requested by a CONNECT. The bool result is false if the CONNECT has no
// authentication method. An error is always a *mqtt.Error, and the caller must send its code in
// CONNACK.
func (e *AuthExchange) Begin(c *mqtt.Connect, open MechanismOpener) (step AuthStep, used bool, err error) {
	p := &c.Properties
	if c.Version != mqtt.V5 || !p.Has.Contains(mqtt.PropAuthMethod) {
		return AuthStep{}, false, nil
	}
	e.method = string(p.AuthMethod)
	step, err = e.start(p, open)
	return step, true, err
}

// CompletedExchange returns the state after a successful exchange for the CONNECT c, or nil if c
// has no authentication method. It lets a node that did not run the exchange re-authenticate.
func CompletedExchange(c *mqtt.Connect) *AuthExchange {
	if !c.Properties.Has.Contains(mqtt.PropAuthMethod) {
		return nil
	}
	return &AuthExchange{method: string(c.Properties.AuthMethod), done: true}
}

func (e *AuthExchange) start(p *mqtt.Properties, open MechanismOpener) (AuthStep, error) {
	run, err := open(e.method)
	if err != nil {
		return AuthStep{}, asError(err, errBadMethod) // [MQTT-4.12.0-1]
	}
	e.run = run
	return e.step(p)
}

// Continue processes an AUTH packet from the client. An error is always a *mqtt.Error and closes
// the connection. Its code is to be sent in CONNACK, or in DISCONNECT if CONNACK has already been
// sent ([MQTT-4.12.1-2]).
func (e *AuthExchange) Continue(a *mqtt.Auth, open MechanismOpener) (AuthStep, error) {
	p := &a.Properties
	switch {
	case e.method == "":
		return AuthStep{}, errNoMethod // [MQTT-4.12.0-6]
	case !p.Has.Contains(mqtt.PropAuthMethod) || string(p.AuthMethod) != e.method:
		return AuthStep{}, errMethod // [MQTT-4.12.0-5], [MQTT-4.12.1-1]
	}
	switch a.Code {
	case mqtt.ContinueAuthentication:
		if e.run == nil {
			return AuthStep{}, errAuthNone
		}
		return e.step(p)
	case mqtt.ReAuthenticate:
		if e.run != nil || !e.done {
			return AuthStep{}, errAuthRunning
		}
		return e.start(p, open)
	}
	return AuthStep{}, errAuthCode
}

// step passes the client's authentication data to the current mechanism.
func (e *AuthExchange) step(p *mqtt.Properties) (AuthStep, error) {
	var data []byte
	if p.Has.Contains(mqtt.PropAuthData) {
		data = p.AuthData
	}
	answer, done, err := e.run.Step(data)
	if err != nil {
		e.run = nil
		return AuthStep{}, asError(err, errRefused)
	}
	if done {
		e.run, e.done = nil, true
	}
	return AuthStep{Method: e.method, Data: answer, Done: done}, nil
}

// Auth returns the AUTH packet for this step. Use it for every step except the last one of the
// initial authentication, which is sent in CONNACK.
func (s AuthStep) Auth() *mqtt.Auth {
	a := &mqtt.Auth{Code: mqtt.ContinueAuthentication} // [MQTT-4.12.0-2]
	if s.Done {
		a.Code = mqtt.Success
	}
	s.Fill(&a.Properties)
	return a
}

// Fill adds the authentication method and data to p, for example to the CONNACK of a successful
// authentication ([MQTT-4.12.0-5]).
func (s AuthStep) Fill(p *mqtt.Properties) {
	p.AuthMethod = []byte(s.Method)
	p.Has = p.Has.With(mqtt.PropAuthMethod)
	if s.Data != nil {
		p.AuthData = s.Data
		p.Has = p.Has.With(mqtt.PropAuthData)
	}
}

// asError returns the *mqtt.Error in the chain of err, or the given fallback error if there is
// none.
func asError(err error, otherwise *mqtt.Error) error {
	if e, ok := errors.AsType[*mqtt.Error](err); ok {
		return e
	}
	return otherwise
}
