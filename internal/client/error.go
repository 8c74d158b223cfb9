package client

import (
	"errors"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/mqtt"
)

// ErrClosed is returned once the client itself has ended the connection.
var ErrClosed = errors.New("connection closed")

// ErrTLS is why there is no connection when the two sides did not agree on TLS.
var ErrTLS = errors.New("TLS")

var (
	errNoSubprotocol = errors.New("the server does not speak the subprotocol mqtt")
	errNoBinaryFrame = errors.New("the server sent a WebSocket message that is not binary")
	errNoPong        = errors.New("no answer to a ping within the keep alive")
)

// closedError is io.EOF in words that tell a user what happened.
type closedError struct{ version mqtt.Version }

func (e closedError) Error() string {
	if e.version == mqtt.V311 {
		return "the broker closed the connection without a word (MQTT 3.1.1 has no reason codes; the broker's log may tell why)"
	}
	return "the broker closed the connection without a word"
}

func (closedError) Unwrap() error { return io.EOF }

// ConnectRefusedError is a CONNACK that says no.
type ConnectRefusedError struct{ Connack mqtt.Connack }

func (r *ConnectRefusedError) Error() string {
	return "connection refused: " + worded(r.Connack.Code, &r.Connack.Properties)
}

// DisconnectError is a DISCONNECT from the broker.
type DisconnectError struct{ Disconnect mqtt.Disconnect }

func (d *DisconnectError) Error() string {
	return "disconnected by the broker: " + worded(d.Disconnect.Code, &d.Disconnect.Properties)
}

// PublishError is a reason code of 0x80 or more in answer to a publish.
type PublishError struct {
	Code       mqtt.ReasonCode
	Properties mqtt.Properties
}

func (f *PublishError) Error() string { return "publish refused: " + worded(f.Code, &f.Properties) }

// SubscribeError is a filter that the broker does not let this client subscribe to.
type SubscribeError struct {
	Filter     string
	Code       mqtt.ReasonCode
	Properties mqtt.Properties // of the SUBACK, for all its filters
}

func (n *SubscribeError) Error() string {
	return fmt.Sprintf("subscribe to %q refused: %s", n.Filter, worded(n.Code, &n.Properties))
}

// worded is a reason code with what the broker said beside it.
func worded(code mqtt.ReasonCode, p *mqtt.Properties) string {
	s := fmt.Sprintf("%s (0x%02X)", code, byte(code))
	if p.Has.Contains(mqtt.PropReasonString) {
		s += fmt.Sprintf(": %q", p.ReasonString)
	}
	if p.Has.Contains(mqtt.PropServerReference) {
		s += fmt.Sprintf(", use %q", p.ServerReference)
	}
	return s
}
