package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// TopicMessage is a message to be published to an ordinary topic.
type TopicMessage struct {
	Topic         string      `json:"topic"`
	Payload       *string     `json:"payload,omitempty"`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	QoS           *byte       `json:"qos,omitempty" doc:"QoS level; the default is 1. With QoS 0, the response does not confirm that the message was accepted."`
	Retain        bool        `json:"retain,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`
}

// publishToTopic publishes a message through an in-process MQTT client. Like any other published
// message, it then reaches other nodes, the history, and the queues that capture its topic.
//
// The client ID is admin/NAME/ followed by six random characters, where NAME identifies the caller.
// The history therefore shows who published the message. The node reserves client IDs of this form.
func (a *api) publishToTopic(ctx context.Context, in *struct{ Body TopicMessage }) error {
	p, err := in.Body.packet()
	if err != nil {
		return err
	}
	who := callerFromContext(ctx)
	if t, response := who.tenant, p.Properties.ResponseTopic; t != "" && (!ownsTopics(t, in.Body.Topic) || len(response) > 0 && !ownsTopics(t, string(response))) {
		return errOutsideTenant(t, "the topic and the response topic", t.Qualify(""))
	}
	who.addAuditField("topic", in.Body.Topic)
	c, err := client.Dial(ctx, client.Options{
		URL: "mqtt://this", CleanStart: true, ClientID: "admin/" + message.EscapeText(cmp.Or(who.name, "local")) + "/" + strings.ToLower(rand.Text()[:6]),
		Dial: func(context.Context, string, string) (net.Conn, error) { return a.Enter() },
	})
	if err == nil {
		err = c.Publish(ctx, p)
		_ = c.Disconnect(&mqtt.Disconnect{}) // the publish has already completed or failed
	}
	if err != nil && ctx.Err() == nil {
		return Conflict(fmt.Errorf("the broker did not accept the message: %w", err))
	}
	return err
}

func (m *TopicMessage) packet() (*mqtt.Publish, error) {
	p := &mqtt.Publish{Topic: []byte(m.Topic), Payload: m.PayloadBase64, QoS: *cmp.Or(m.QoS, new(byte(1))), Retain: m.Retain}
	switch err := message.ValidateTopic(p.Topic); {
	case err != nil:
		return nil, Invalid(`invalid field "topic": %v`, err)
	case message.Reserved(p.Topic):
		return nil, Invalid("topic %q is reserved; to publish to a queue, use the endpoint queues/NAME/messages", m.Topic)
	case p.QoS > 2:
		return nil, Invalid(`field "qos" must be 0, 1 or 2, not %d`, p.QoS)
	case m.Payload != nil && m.PayloadBase64 != nil:
		return nil, Invalid("set only one of payload and payload_base64")
	case m.Payload != nil:
		p.Payload = []byte(*m.Payload)
	}
	props, err := cmp.Or(m.Properties, new(Properties)).encode()
	if err == nil {
		_, err = decodeProperties(props.AppendForward(nil))
	}
	if err != nil {
		return nil, Invalid("invalid message properties: %v", err)
	}
	p.Properties = *props
	return p, nil
}
