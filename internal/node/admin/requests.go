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
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/gateway"
	"github.com/millrace-mq/millrace/internal/protocol/delivery"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

const (
	defaultRequestTimeout = 10 * time.Second
	maxRequestTimeout     = 5 * time.Minute
)

var awaitedOutcomes = map[string]gateway.MessageOutcome{"stored": gateway.Stored, "acknowledged": gateway.Acknowledged, "reply": gateway.Replied}

func (a *api) sendRequest(ctx context.Context, in *struct{ Body adminapi.Request }) (out adminapi.RequestResult, err error) {
	who := callerFromContext(ctx)
	r, timeout, err := a.admitRequest(who, &in.Body)
	if err != nil {
		return out, err
	}
	who.addAuditField("topic", in.Body.Topic)
	if !a.conns.beginWait(who) {
		return out, &adminapi.Failure{Message: "too many requests are waiting on this node; the command was not sent", Code: "busy", Status: http.StatusTooManyRequests}
	}
	defer a.conns.endWait(who)
	if r.ReplyTopic != "" {
		name := string(who.userTenant().AppendTopic(nil, []byte(r.ReplyTopic)))
		if err := a.claimReplyTopic(ctx, name); err != nil {
			return out, err
		}
		defer a.replyTopics.Delete(name)
		if r.Client != "" {
			if r.Wills, err = a.findWills(ctx, who.userTenant().Qualify(r.Client), name); err != nil {
				return out, err
			}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result := a.gateway.Request(ctx, a.gatewayCaller(who), r)
	a.countPublish(who, r.Packet, &result)
	out = adminapi.RequestResult{Outcome: string(result.Outcome), Detail: result.Detail, ReasonCode: int(result.Code), DeliveryID: result.DeliveryID}
	if p := result.Reply; p != nil {
		out.Reply = &adminapi.Reply{Topic: string(p.Topic), Properties: adminapi.PropertiesOf(&p.Properties)}
		out.Reply.Payload, out.Reply.PayloadBase64 = adminapi.PayloadOf(p.Payload)
	}
	return out, nil
}

// admitRequest is like admitMessage for a request.
func (a *api) admitRequest(who *caller, in *adminapi.Request) (r *gateway.Command, timeout time.Duration, err error) {
	r = &gateway.Command{Until: awaitedOutcomes[cmp.Or(in.Wait, "reply")], Client: in.Client, ReplyTopic: in.ReplyTopic}
	timeout, err = config.ParseDuration(cmp.Or(in.Timeout, defaultRequestTimeout.String()))
	props := *cmp.Or(in.Properties, new(adminapi.Properties))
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
	case slices.ContainsFunc(props.User, func(u adminapi.User) bool { return u.Key == delivery.ClientProperty || u.Key == delivery.IDProperty }):
		return nil, 0, Invalid(`set the field "client" instead of the user properties of delivery events`)
	}
	if err := checkRequestNames(who, in); err != nil {
		return nil, 0, err
	}
	props.MessageExpiry = cmp.Or(props.MessageExpiry, new(uint32((timeout+time.Second-1)/time.Second)))
	r.Packet, err = a.admitMessage(who, &adminapi.TopicMessage{Topic: in.Topic, Payload: in.Payload, PayloadBase64: in.PayloadBase64, QoS: in.QoS, Properties: &props})
	return r, timeout, err
}

// checkRequestNames checks the client ID and the reply topic of a request.
func checkRequestNames(who *caller, in *adminapi.Request) error {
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

// findWills returns the payload of a client's will if that has the given topic. Both names are
// global. During a takeover, two nodes can have a will.
func (a *api) findWills(ctx context.Context, client, topic string) (payloads [][]byte, err error) {
	responses, _, err := a.callOwners(ctx, "", &clientsRPCRequest{Client: client, WillTopic: topic})
	for _, r := range responses {
		if r.value.Found {
			payloads = append(payloads, r.value.Will)
		}
	}
	return payloads, err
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
	inUse := &adminapi.Failure{Message: "another request waits on this reply topic; the command was not sent", Code: "busy", Status: http.StatusConflict}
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
