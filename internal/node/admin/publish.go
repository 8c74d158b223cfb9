package admin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/gateway"
	"github.com/millrace-mq/millrace/internal/protocol/delivery"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

func (a *api) registerPublishEndpoints() {
	registerJSON(a, endpoint{request: "POST " + prefix + "messages", noBarrier: true, role: adminauth.Operator, summary: "Publish a message to a topic, and report whether it has a receiver", maxBodyBytes: maxLargeBody}, a.publishToTopic)
	registerJSON(a, endpoint{request: "POST " + prefix + "message-batches", noBarrier: true, role: adminauth.Operator, summary: "Publish up to 1,000 messages in order, and report the outcome of each", maxBodyBytes: maxLargeBody}, a.publishBatch)
	registerJSON(a, endpoint{request: "POST " + prefix + "requests", noBarrier: true, role: adminauth.Operator, summary: "Publish a command, and wait until it is stored, acknowledged or answered", timeout: maxRequestTimeout + defaultTimeout}, a.sendRequest)
}

// publishToTopic publishes a message through the gateway. Like any other published message, it then
// reaches other nodes, the history, and the queues that capture its topic.
func (a *api) publishToTopic(ctx context.Context, in *struct{ Body adminapi.TopicMessage }) (out adminapi.PublishResult, err error) {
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
		return out, &adminapi.Failure{Message: r.Detail + "; it may or may not be delivered", Code: "unknown", Status: http.StatusServiceUnavailable}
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
func (a *api) publishBatch(ctx context.Context, in *struct{ Body adminapi.MessageBatch }) (out adminapi.BatchResult, err error) {
	who, all := callerFromContext(ctx), in.Body.Messages
	if len(all) == 0 {
		return out, Invalid(`field "messages" must have 1 to %d messages`, maxListItems)
	}
	who.addAuditField("messages", len(all))
	out.Results = make([]adminapi.MessageOutcome, len(all))
	packets, positions := make([]*mqtt.Publish, 0, len(all)), make([]int, 0, len(all))
	for i := range all {
		if p, err := a.admitMessage(who, &all[i]); err != nil {
			out.Results[i] = adminapi.MessageOutcome{Outcome: string(gateway.Rejected), Detail: err.Error()}
		} else {
			packets, positions = append(packets, p), append(positions, i)
		}
	}
	for i, r := range a.gateway.Publish(ctx, a.gatewayCaller(who), packets) {
		a.countPublish(who, packets[i], &r)
		out.Results[positions[i]] = adminapi.MessageOutcome{Outcome: string(r.Outcome), Detail: r.Detail, ReasonCode: int(r.Code)}
	}
	return out, nil
}

func (a *api) gatewayCaller(who *caller) gateway.Caller {
	if who.user != nil {
		return gateway.Caller{ClientID: who.user.ClientID, User: who.user.User}
	}
	return a.gateway.Unrestricted(cmp.Or(who.name, "local"))
}

var errTenantTooFast = &adminapi.Failure{Message: "the tenant exceeds its message_rate or byte_rate; retry in a second", Code: "quota", Status: http.StatusTooManyRequests}

var errTooLargeForTenant = &adminapi.Failure{Message: "the message exceeds the tenant's max_message_size", Code: "too_large", Status: http.StatusRequestEntityTooLarge}

// admitMessage converts m to a packet, and applies the limits of a tenant's key. The broker itself
// applies those of a user.
func (a *api) admitMessage(who *caller, m *adminapi.TopicMessage) (*mqtt.Publish, error) {
	p, err := encodeMessage(m)
	if err != nil {
		return nil, err
	}
	if message.Reserved(p.Topic) && (who.user == nil || !strings.HasPrefix(m.Topic, message.QueuePrefix)) {
		return nil, Invalid("topic %q is reserved; to publish to a queue, use the endpoint queues/NAME/messages", m.Topic)
	}
	t, response := who.tenant, p.Properties.ResponseTopic
	watch, isWatched := delivery.FindRequest(p.Properties.User)
	size := len(p.Topic) + len(p.Properties.AppendForward(nil)) + len(p.Payload)
	switch {
	case t == "":
	case !ownsTopics(t, m.Topic) || len(response) > 0 && !ownsTopics(t, string(response)):
		return nil, errOutsideTenant(t, "the topic and the response topic", t.Qualify(""))
	case isWatched && !ownsName(t, "client", watch.Client):
		return nil, errOutsideTenant(t, "the client ID", t.Qualify(""))
	case a.Broker.Access.IsTooLargeForTenant(t, size):
		return nil, errTooLargeForTenant
	case !a.Broker.Access.ChargeTenant(t, size):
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

func encodeMessage(m *adminapi.TopicMessage) (*mqtt.Publish, error) {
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
		props, err := encodeProperties(m.Properties)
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
