package admin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/millrace-mq/millrace/internal/node/gateway"
	"github.com/millrace-mq/millrace/internal/protocol/delivery"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// TopicMessage is a message to be published to an ordinary topic.
type TopicMessage struct {
	Topic         string         `json:"topic"`
	Payload       *string        `json:"payload,omitempty"`
	PayloadBase64 []byte         `json:"payload_base64,omitempty"`
	QoS           *byte          `json:"qos,omitempty" doc:"QoS level; the default is 1. With QoS 0, the response does not confirm that the message was accepted."`
	Retain        bool           `json:"retain,omitempty"`
	Properties    *Properties    `json:"properties,omitempty"`
	Delivery      *DeliveryWatch `json:"delivery,omitempty" doc:"Asks for delivery events, which are published to $deliveries/CLIENT/ID."`
}

// DeliveryWatch asks for the delivery events of a message.
type DeliveryWatch struct {
	Client string `json:"client" doc:"ID of the client whose delivery is reported."`
	ID     string `json:"id" doc:"Your name for this delivery: a topic name of at most 128 bytes."`
}

// PublishResult is the response to a publish to a topic.
type PublishResult struct {
	Matched *bool `json:"matched,omitempty" doc:"Whether a subscription or a queue matched the topic. The subscriber may be offline. Omitted for QoS 0."`
}

// MessageBatch is a list of messages that are published in order.
type MessageBatch struct {
	Messages []TopicMessage `json:"messages" minItems:"1" maxItems:"1000"`
}

// BatchResult is the response to a MessageBatch.
type BatchResult struct {
	Results []MessageOutcome `json:"results" doc:"The outcome of each message, in the order of the request."`
}

// MessageOutcome is what became of one message of a batch.
type MessageOutcome struct {
	Outcome    string `json:"outcome" enum:"stored,no_subscriber,sent,rejected,unknown" doc:"'stored' and 'no_subscriber' mean that the broker has acknowledged the message. 'sent' is for QoS 0, which has no acknowledgement. A 'rejected' message is not delivered. An 'unknown' one may be."`
	Detail     string `json:"detail,omitempty" doc:"Why the outcome is 'rejected' or 'unknown'."`
	ReasonCode int    `json:"reason_code,omitempty" doc:"MQTT reason code of the broker's rejection."`
}

const maxBatchMessages = 1000

func (a *api) registerPublishEndpoints() {
	registerJSON(a, endpoint{request: "POST " + prefix + "messages", noBarrier: true, role: Operator, summary: "Publish a message to a topic, and report whether it has a receiver", maxBodyBytes: maxLargeBody}, a.publishToTopic)
	registerJSON(a, endpoint{request: "POST " + prefix + "message-batches", noBarrier: true, role: Operator, summary: "Publish up to 1,000 messages in order, and report the outcome of each", maxBodyBytes: maxLargeBody}, a.publishBatch)
	registerJSON(a, endpoint{request: "POST " + prefix + "requests", noBarrier: true, role: Operator, summary: "Publish a command, and wait until it is stored, acknowledged or answered", timeout: maxRequestTimeout + defaultTimeout}, a.sendRequest)
}

// publishToTopic publishes a message through the gateway. Like any other published message, it then
// reaches other nodes, the history, and the queues that capture its topic.
func (a *api) publishToTopic(ctx context.Context, in *struct{ Body TopicMessage }) (out PublishResult, err error) {
	who := callerFromContext(ctx)
	p, err := a.admitMessage(who, &in.Body)
	if err != nil {
		return out, err
	}
	who.addAuditField("topic", in.Body.Topic)
	r := a.gateway.Publish(ctx, a.gatewayCaller(who), []*mqtt.Publish{p})[0]
	a.countPublish(who, p, &r)
	switch {
	case r.Outcome == gateway.Unknown:
		return out, &Failure{Message: r.Detail + "; it may or may not be delivered", Code: "unknown", status: http.StatusServiceUnavailable}
	case r.Outcome == gateway.Rejected && r.Code == mqtt.NotAuthorized && who.user != nil:
		return out, forbidden("the user's permissions do not allow the message: %s", r.Detail)
	case r.Outcome == gateway.Rejected:
		return out, Conflict(errors.New("the broker did not accept the message: " + r.Detail))
	case r.Outcome != gateway.Sent:
		out.Matched = new(r.Outcome == gateway.Stored)
	}
	return out, nil
}

// publishBatch rejects an invalid message by itself, so that one bad item does not hold up the
// rest.
func (a *api) publishBatch(ctx context.Context, in *struct{ Body MessageBatch }) (out BatchResult, err error) {
	who, all := callerFromContext(ctx), in.Body.Messages
	if len(all) == 0 || len(all) > maxBatchMessages {
		return out, Invalid(`field "messages" must have 1 to %d messages, not %d`, maxBatchMessages, len(all))
	}
	who.addAuditField("messages", len(all))
	out.Results = make([]MessageOutcome, len(all))
	packets, positions := make([]*mqtt.Publish, 0, len(all)), make([]int, 0, len(all))
	for i := range all {
		if p, err := a.admitMessage(who, &all[i]); err != nil {
			out.Results[i] = MessageOutcome{Outcome: string(gateway.Rejected), Detail: err.Error()}
		} else {
			packets, positions = append(packets, p), append(positions, i)
		}
	}
	for i, r := range a.gateway.Publish(ctx, a.gatewayCaller(who), packets) {
		a.countPublish(who, packets[i], &r)
		out.Results[positions[i]] = MessageOutcome{string(r.Outcome), r.Detail, int(r.Code)}
	}
	return out, nil
}

func (a *api) gatewayCaller(who *caller) gateway.Caller {
	if who.user != nil {
		return gateway.Caller{ClientID: who.user.ClientID, User: who.user.User}
	}
	return a.gateway.Unrestricted(cmp.Or(who.name, "local"))
}

var errTenantTooFast = &Failure{Message: "the tenant exceeds its message_rate or byte_rate; retry in a second", Code: "quota", status: http.StatusTooManyRequests}

// admitMessage converts m to a packet, and applies the limits of a tenant's key. The broker itself
// applies those of a user.
func (a *api) admitMessage(who *caller, m *TopicMessage) (*mqtt.Publish, error) {
	p, err := encodeMessage(m)
	if err != nil {
		return nil, err
	}
	if message.Reserved(p.Topic) && (who.user == nil || !strings.HasPrefix(m.Topic, message.QueuePrefix)) {
		return nil, Invalid("topic %q is reserved; to publish to a queue, use the endpoint queues/NAME/messages", m.Topic)
	}
	t, response := who.tenant, p.Properties.ResponseTopic
	watch, isWatched := delivery.FindRequest(p.Properties.User)
	switch {
	case t == "":
	case !ownsTopics(t, m.Topic) || len(response) > 0 && !ownsTopics(t, string(response)):
		return nil, errOutsideTenant(t, "the topic and the response topic", t.Qualify(""))
	case isWatched && !ownsName(t, "client", watch.Client):
		return nil, errOutsideTenant(t, "the client ID", t.Qualify(""))
	case !a.Broker.Access.ChargeTenant(t, len(p.Topic)+len(p.Properties.AppendForward(nil))+len(p.Payload)):
		return nil, errTenantTooFast
	}
	return p, nil
}

// countPublish adds a message to the usage of its topic's tenant. The broker counts a user's.
func (a *api) countPublish(who *caller, p *mqtt.Publish, r *gateway.Result) {
	if t := tenant.OfTopic(p.Topic); t != "" && who.user == nil && r.Outcome != gateway.Rejected {
		a.Broker.Tenants.CountPublish(t, len(p.Payload))
	}
}

func encodeMessage(m *TopicMessage) (*mqtt.Publish, error) {
	p := &mqtt.Publish{Topic: []byte(m.Topic), Payload: m.PayloadBase64, QoS: *cmp.Or(m.QoS, new(byte(1))), Retain: m.Retain}
	switch err := message.ValidateTopic(p.Topic); {
	case err != nil:
		return nil, Invalid(`invalid field "topic": %v`, err)
	case p.QoS > 2:
		return nil, Invalid(`field "qos" must be 0, 1 or 2, not %d`, p.QoS)
	case m.Payload != nil && m.PayloadBase64 != nil:
		return nil, Invalid("set only one of payload and payload_base64")
	case m.Payload != nil:
		p.Payload = []byte(*m.Payload)
	}
	if m.Properties != nil {
		props, err := m.Properties.encode()
		if err == nil {
			_, err = decodeProperties(props.AppendForward(nil))
		}
		if err != nil {
			return nil, Invalid("invalid message properties: %v", err)
		}
		p.Properties = *props
	}
	if d := m.Delivery; d != nil {
		watch := message.Watch{Client: d.Client, ID: d.ID}
		if err := delivery.Check(watch); err != nil {
			return nil, Invalid(`invalid field "delivery": %v`, err)
		}
		if p.QoS == 0 || p.Retain {
			return nil, Invalid(`field "delivery" requires QoS 1 or 2, and no retain flag`)
		}
		delivery.Request(&p.Properties, watch)
	}
	return p, nil
}
