package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"strings"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// TopicMessage is a message to be published to an ordinary topic.
type TopicMessage struct {
	Topic         string      `json:"topic"`
	Payload       *string     `json:"payload,omitempty"`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	QoS           *byte       `json:"qos,omitempty" doc:"1 unless said otherwise. At 0 the answer does not tell whether it was taken."`
	Retain        bool        `json:"retain,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`
}

// publishToTopic connects as a client, so that the message goes the one way that all go: to other
// nodes, into queues that capture it, and into the history, where its ID says who it was.
func (a *api) publishToTopic(ctx context.Context, in *struct{ Body TopicMessage }) error {
	p, err := in.Body.packet()
	if err != nil {
		return err
	}
	who := callerOf(ctx)
	who.note("topic", in.Body.Topic)
	c, err := client.Dial(ctx, client.Options{
		URL: "mqtt://this", CleanStart: true, ClientID: "admin/" + cmp.Or(who.name, "local") + "/" + strings.ToLower(rand.Text()[:6]),
		Dial: func(context.Context, string, string) (net.Conn, error) { return a.Enter() },
	})
	if err == nil {
		err = c.Publish(ctx, p)
		_ = c.Disconnect(&mqtt.Disconnect{}) // nothing is left to lose
	}
	if err != nil && ctx.Err() == nil {
		return Conflict(fmt.Errorf("the broker did not take it: %w", err))
	}
	return err
}

func (m *TopicMessage) packet() (*mqtt.Publish, error) {
	p := &mqtt.Publish{Topic: []byte(m.Topic), Payload: m.PayloadBase64, QoS: *cmp.Or(m.QoS, new(byte(1))), Retain: m.Retain}
	switch err := topic.ValidateName(p.Topic, 0); {
	case err != nil:
		return nil, Invalid("topic: %v", err)
	case message.Reserved(p.Topic):
		return nil, Invalid("topic: %q is no ordinary one; a queue takes messages at queues/NAME/messages", m.Topic)
	case p.QoS > 2:
		return nil, Invalid("qos: %d is not 0, 1 or 2", p.QoS)
	case m.Payload != nil && m.PayloadBase64 != nil:
		return nil, Invalid("payload and payload_base64: one of them is wanted")
	case m.Payload != nil:
		p.Payload = []byte(*m.Payload)
	}
	props, err := cmp.Or(m.Properties, new(Properties)).encode()
	if err == nil {
		_, err = decodeProperties(props.AppendForward(nil))
	}
	if err != nil {
		return nil, Invalid("properties: %v", err)
	}
	p.Properties = *props
	return p, nil
}
