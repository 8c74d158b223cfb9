package session

import (
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// Redirect is an error that refuses a CONNECT and directs the client to another server (4.11,
// 3.2.2.3.16). MQTT 3.1.1 has no Server Reference, so its clients receive Server unavailable.
type Redirect struct {
	// Permanent specifies that the client should always use the other server from now on.
	Permanent bool
	// Reference is a space-separated list of servers, each as host or host:port (4.11).
	Reference string
}

// Code returns Server moved (0x9D) if the redirect is permanent, and Use another server (0x9C)
// otherwise.
func (r *Redirect) Code() mqtt.ReasonCode {
	if r.Permanent {
		return mqtt.ServerMoved
	}
	return mqtt.UseAnotherServer
}

func (r *Redirect) Error() string { return r.Code().String() + ": " + r.Reference }

// Connack returns the CONNACK that refuses the connection and carries the redirect.
func (r *Redirect) Connack() *mqtt.Connack {
	ack := &mqtt.Connack{Code: r.Code()}
	if r.Reference != "" {
		ack.Properties.ServerReference = message.TextProperty(r.Reference)
		ack.Properties.Has = ack.Properties.Has.With(mqtt.PropServerReference)
	}
	return ack
}
