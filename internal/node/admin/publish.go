package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"net/http"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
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

// PublishResult is the response to a publish to a topic.
type PublishResult struct {
	Matched *bool `json:"matched,omitempty" doc:"Whether a subscription or a queue matched the topic. The subscriber may be offline. Omitted for QoS 0."`
}

// publishToTopic publishes a message through an in-process MQTT client. Like any other published
// message, it then reaches other nodes, the history, and the queues that capture its topic.
//
// The client ID is admin/NAME/ followed by six random characters, where NAME identifies the caller.
// The history therefore shows who published the message. The node reserves client IDs of this form.
func (a *api) publishToTopic(ctx context.Context, in *struct{ Body TopicMessage }) (out PublishResult, err error) {
	p, err := in.Body.packet()
	if err != nil {
		return out, err
	}
	who := callerFromContext(ctx)
	if t, response := who.tenant, p.Properties.ResponseTopic; t != "" && (!ownsTopics(t, in.Body.Topic) || len(response) > 0 && !ownsTopics(t, string(response))) {
		return out, errOutsideTenant(t, "the topic and the response topic", t.Qualify(""))
	}
	if who.tenant != "" && !a.Broker.Access.ChargeTenant(who.tenant, len(p.Topic)+len(p.Properties.AppendForward(nil))+len(p.Payload)) {
		return out, errTenantTooFast
	}
	who.addAuditField("topic", in.Body.Topic)
	code, err := a.publishInProcess(ctx, who, p)
	if err != nil && ctx.Err() == nil {
		return out, Conflict(fmt.Errorf("the broker did not accept the message: %w", err))
	}
	if t := tenant.OfTopic(p.Topic); t != "" && err == nil {
		a.Broker.Tenants.CountPublish(t, len(p.Payload))
	}
	if p.QoS > 0 {
		out.Matched = new(code != mqtt.NoMatchingSubscribers)
	}
	return out, err
}

var errTenantTooFast = &Failure{Message: "the tenant exceeds its message_rate or byte_rate; retry in a second", Code: "quota", status: http.StatusTooManyRequests}

// publishInProcess publishes p, and returns the reason code of its acknowledgement.
func (a *api) publishInProcess(ctx context.Context, who *caller, p *mqtt.Publish) (mqtt.ReasonCode, error) {
	c, err := client.Dial(ctx, client.Options{
		URL: "mqtt://this", CleanStart: true, ClientID: "admin/" + message.EscapeText(cmp.Or(who.name, "local")) + "/" + strings.ToLower(rand.Text()[:6]),
		Dial: func(context.Context, string, string) (net.Conn, error) { return a.Enter() },
	})
	if err != nil {
		return 0, err
	}
	defer c.Disconnect(&mqtt.Disconnect{}) // the publish has then completed or failed
	token, err := c.Start(ctx, p)
	if err == nil {
		err = token.Wait(ctx)
	}
	if err != nil {
		return 0, err
	}
	return token.Code(), nil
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
