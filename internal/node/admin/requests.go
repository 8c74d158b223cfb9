package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/gateway"
	"github.com/millrace-mq/millrace/internal/protocol/delivery"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Request is a command whose sender waits for its result.
type Request struct {
	Topic         string      `json:"topic"`
	Payload       *string     `json:"payload,omitempty"`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	QoS           *byte       `json:"qos,omitempty" minimum:"1" maximum:"2" doc:"QoS level; the default is 1."`
	Properties    *Properties `json:"properties,omitempty" doc:"The default of message_expiry is the timeout. Use reply_topic instead of response_topic to wait for a reply."`
	Wait          string      `json:"wait,omitempty" enum:"stored,acknowledged,reply" doc:"What to wait for. The default is 'reply'."`
	Client        string      `json:"client,omitempty" doc:"ID of the client that the command is for. Required to wait for 'acknowledged', and for the outcome 'queued'. Its delivery events are published too."`
	ReplyTopic    string      `json:"reply_topic,omitempty" doc:"Topic on which the device replies, for devices that cannot read a Response Topic. It serves one request at a time. By default, a topic under replies/ is generated."`
	Timeout       string      `json:"timeout,omitempty" doc:"How long to wait, at most 5m. The default is 10s."`
}

// RequestResult is the response to a Request.
type RequestResult struct {
	Outcome    string `json:"outcome" enum:"replied,acknowledged,stored,queued,no_subscriber,rejected,timed_out,unknown" doc:"After 'no_subscriber' and 'rejected', the client does not execute the command. After 'queued', it gets the command if it connects before the expiry. After 'timed_out' and 'unknown', it may have got it."`
	Detail     string `json:"detail,omitempty" doc:"Why the outcome is 'rejected', 'timed_out' or 'unknown'."`
	ReasonCode int    `json:"reason_code,omitempty" doc:"MQTT reason code of the broker's rejection."`
	DeliveryID string `json:"delivery_id,omitempty" doc:"ID in the delivery events of the command. Only set if the request names a client."`
	Reply      *Reply `json:"reply,omitempty" doc:"Only set if the outcome is 'replied'."`
}

// Reply is a device's reply to a Request.
type Reply struct {
	Topic         string      `json:"topic"`
	Payload       *string     `json:"payload,omitempty" doc:"Payload as text. If it is not valid UTF-8, payload_base64 is set instead."`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`
}

const (
	defaultRequestTimeout = 10 * time.Second
	maxRequestTimeout     = 5 * time.Minute
)

var awaitedOutcomes = map[string]gateway.Outcome{"stored": gateway.Stored, "acknowledged": gateway.Acknowledged, "reply": gateway.Replied}

func (a *api) sendRequest(ctx context.Context, in *struct{ Body Request }) (out RequestResult, err error) {
	who := callerFromContext(ctx)
	r, timeout, err := a.admitRequest(who, &in.Body)
	if err != nil {
		return out, err
	}
	who.addAuditField("topic", in.Body.Topic)
	if !a.conns.beginWait(who) {
		return out, &Failure{Message: "too many requests are waiting on this node; the command was not sent", Code: "busy", status: http.StatusTooManyRequests}
	}
	defer a.conns.endWait(who)
	if r.ReplyTopic != "" {
		name := string(who.userTenant().AppendTopic(nil, []byte(r.ReplyTopic)))
		if err := a.claimReplyTopic(ctx, name); err != nil {
			return out, err
		}
		defer a.replyTopics.Delete(name)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result := a.gateway.Request(ctx, a.gatewayCaller(who), r)
	a.countPublish(who, r.Packet, &result)
	out = RequestResult{Outcome: string(result.Outcome), Detail: result.Detail, ReasonCode: int(result.Code), DeliveryID: result.DeliveryID}
	if p := result.Reply; p != nil {
		out.Reply = &Reply{Topic: string(p.Topic), Properties: PropertiesOf(&p.Properties)}
		out.Reply.Payload, out.Reply.PayloadBase64 = PayloadOf(p.Payload)
	}
	return out, nil
}

// admitRequest is like admitMessage for a request.
func (a *api) admitRequest(who *caller, in *Request) (r *gateway.Request, timeout time.Duration, err error) {
	r = &gateway.Request{Until: awaitedOutcomes[cmp.Or(in.Wait, "reply")], Client: in.Client, ReplyTopic: in.ReplyTopic}
	timeout, err = config.ParseDuration(cmp.Or(in.Timeout, defaultRequestTimeout.String()))
	props := *cmp.Or(in.Properties, new(Properties))
	switch {
	case err != nil || timeout <= 0 || timeout > maxRequestTimeout:
		return nil, 0, Invalid(`field "timeout" must be a duration of at most 5m, such as 30s, not %q`, in.Timeout)
	case r.Until == "":
		return nil, 0, Invalid(`field "wait" must be stored, acknowledged or reply, not %q`, in.Wait)
	case r.Until == gateway.Acknowledged && in.Client == "":
		return nil, 0, Invalid(`field "client" is required to wait for an acknowledgement`)
	case r.Until != gateway.Replied && in.ReplyTopic != "":
		return nil, 0, Invalid(`field "reply_topic" requires "wait": "reply"`)
	case r.Until == gateway.Replied && props.ResponseTopic != "":
		return nil, 0, Invalid(`set the field "reply_topic" instead of the property response_topic`)
	case in.QoS != nil && *in.QoS == 0:
		return nil, 0, Invalid(`field "qos" must be 1 or 2, because QoS 0 has no acknowledgement`)
	case slices.ContainsFunc(props.User, func(u User) bool { return u.Key == delivery.ClientProperty || u.Key == delivery.IDProperty }):
		return nil, 0, Invalid(`set the field "client" instead of the user properties of delivery events`)
	}
	if err := checkRequestNames(who, in); err != nil {
		return nil, 0, err
	}
	props.MessageExpiry = cmp.Or(props.MessageExpiry, new(uint32((timeout+time.Second-1)/time.Second)))
	r.Packet, err = a.admitMessage(who, &TopicMessage{Topic: in.Topic, Payload: in.Payload, PayloadBase64: in.PayloadBase64, QoS: in.QoS, Properties: &props})
	return r, timeout, err
}

// checkRequestNames checks the client ID and the reply topic of a request.
func checkRequestNames(who *caller, in *Request) error {
	t := who.tenant
	if in.Client != "" {
		if err := delivery.Check(message.Watch{Client: in.Client, ID: "id"}); err != nil {
			return Invalid(`invalid field "client": %v`, err)
		} else if t != "" && !ownsName(t, "client", in.Client) {
			return errOutsideTenant(t, "the client ID", t.Qualify(""))
		}
	}
	if in.ReplyTopic == "" {
		return nil
	}
	if err := message.ValidateTopic([]byte(in.ReplyTopic)); err != nil {
		return Invalid(`invalid field "reply_topic": %v`, err)
	} else if message.Reserved([]byte(in.ReplyTopic)) { // subscribing could consume from a queue
		return Invalid("the reply topic %q is reserved", in.ReplyTopic)
	} else if t != "" && !ownsTopics(t, in.ReplyTopic) {
		return errOutsideTenant(t, "the reply topic", t.Qualify(""))
	}
	return nil
}

// replyTopicQuery asks a peer whether one of its requests waits on a global topic.
type replyTopicQuery struct{ Topic string }

func (h *PeerRPCHandlers) handleReplyTopicRPC(_ context.Context, q *replyTopicQuery) (isInUse *bool, _ error) {
	isInUse = new(bool)
	if h.server != nil {
		_, *isInUse = h.server.replyTopics.Load(q.Topic)
	}
	return isInUse, nil
}

// claimReplyTopic adds a topic to a.replyTopics, unless a request on any node waits on it. Each
// node claims before it asks the others, so of two concurrent requests at most one succeeds. A node
// without a link cannot receive the reply, and is ignored.
func (a *api) claimReplyTopic(ctx context.Context, name string) error {
	inUse := &Failure{Message: "another request waits on this reply topic; the command was not sent", Code: "busy", status: http.StatusConflict}
	if _, isInUse := a.replyTopics.LoadOrStore(name, true); isInUse {
		return inUse
	}
	isFree := func(context.Context, *replyTopicQuery) (*bool, error) { return new(bool), nil }
	responses, missing, err := callNodes(ctx, &a.NodeComponents, peerCall{method: "ReplyTopic"}, &replyTopicQuery{name}, isFree)
	if slices.ContainsFunc(responses, func(r nodeResponse[bool]) bool { return *r.value }) {
		err = inUse
	}
	for _, node := range missing {
		if slices.ContainsFunc(a.Member.Nodes(), func(n catalog.Node) bool { return n.Name == node && a.Member.Mesh().Up(n.Number) }) {
			err = fmt.Errorf("%w: %s may have a request on this reply topic; the command was not sent", errNodeUnreachable, node)
		}
	}
	if err != nil {
		a.replyTopics.Delete(name)
	}
	return err
}
