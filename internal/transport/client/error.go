package client

import (
	"errors"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/mqtt"
)

// ErrClosed is returned after Close or Disconnect has been called.
var ErrClosed = errors.New("connection closed")

// ErrTLS is wrapped by the error returned when the TLS handshake fails.
var ErrTLS = errors.New("TLS")

var (
	errNoSubprotocol = errors.New("the server does not support the mqtt WebSocket subprotocol")
	errNoBinaryFrame = errors.New("the server sent a non-binary WebSocket message; MQTT requires binary frames")
	errNoPong        = errors.New("the broker did not answer a ping within the keep alive interval")
)

// closedError wraps io.EOF with a message that is meaningful to users.
type closedError struct{ version mqtt.Version }

func (e closedError) Error() string {
	if e.version == mqtt.V311 {
		return "the broker closed the connection without giving a reason (MQTT 3.1.1 has no reason codes; check the broker's log)"
	}
	return "the broker closed the connection without giving a reason"
}

func (closedError) Unwrap() error { return io.EOF }

// ConnectRefusedError reports a CONNACK that refused the connection.
type ConnectRefusedError struct{ Connack mqtt.Connack }

func (r *ConnectRefusedError) Error() string {
	return "connection refused: " + formatReason(r.Connack.Code, &r.Connack.Properties)
}

// DisconnectError reports that the broker sent DISCONNECT.
type DisconnectError struct{ Disconnect mqtt.Disconnect }

func (d *DisconnectError) Error() string {
	return "disconnected by the broker: " + formatReason(d.Disconnect.Code, &d.Disconnect.Properties)
}

// PublishError reports that the broker rejected a publish with a reason code of 0x80 or higher.
type PublishError struct {
	Code       mqtt.ReasonCode
	Properties mqtt.Properties
}

func (e *PublishError) Error() string {
	return "publish refused: " + formatReason(e.Code, &e.Properties)
}

// SubscribeError reports that the broker rejected a subscription to a topic filter.
type SubscribeError struct {
	Filter     string
	Code       mqtt.ReasonCode
	Properties mqtt.Properties // properties of the SUBACK, shared by all its filters
}

func (e *SubscribeError) Error() string {
	return fmt.Sprintf("subscribe to %q refused: %s", e.Filter, formatReason(e.Code, &e.Properties))
}

// formatReason formats a reason code, followed by the Reason String and Server Reference properties
// if they are present.
func formatReason(code mqtt.ReasonCode, p *mqtt.Properties) string {
	s := fmt.Sprintf("%s (0x%02X)", code, byte(code))
	if p.Has.Contains(mqtt.PropReasonString) {
		s += fmt.Sprintf(": %q", p.ReasonString)
	}
	if p.Has.Contains(mqtt.PropServerReference) {
		s += fmt.Sprintf(", use %q", p.ServerReference)
	}
	return s
}
