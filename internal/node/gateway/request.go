package gateway

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/delivery"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// replyPrefix begins the generated reply topics, within the tenant of the request's topic.
const replyPrefix = "replies/"

// Command is a message whose sender waits for its result.
type Command struct {
	Packet *mqtt.Publish // with QoS 1 or 2
	// Until is Stored, Acknowledged or Replied. Acknowledged requires Client.
	Until  MessageOutcome
	Client string // the client whose delivery events count, or ""
	// ReplyTopic is generated if it is empty. No other request may use it at the same time.
	ReplyTopic string
	Wills      [][]byte // payloads on ReplyTopic that report a lost connection, and are no reply
}

// exchange is a Command in progress.
type exchange struct {
	*Command
	id         string
	eventTopic string
	inbox      chan *mqtt.Publish
	// isQueued and isAcknowledged reflect the last delivery event.
	isQueued, isAcknowledged bool
}

// Request publishes a message, and waits until it has reached r.Until, until that can no longer be
// expected, or until ctx is done. It changes the properties of r.Packet.
func (g *Gateway) Request(ctx context.Context, who Caller, r *Command) (result Result) {
	l, err := g.acquire(ctx, who)
	if err != nil {
		return rejection(err)
	}
	defer g.release(l)
	const inboxSize = 8 // for repeated events, and for late replies to earlier requests
	x := &exchange{Command: r, id: l.token + "/" + randomLevel(16), inbox: make(chan *mqtt.Publish, inboxSize)}
	topics := x.prepare(l.token)
	if err := l.check(r.Packet); err != nil {
		return rejection(err)
	}
	for name, filter := range topics {
		stop, err := l.listen(ctx, name, filter, x.inbox)
		defer stop()
		if err != nil {
			return rejection(err)
		}
	}
	result = x.run(ctx, l)
	if r.Client != "" && result.Outcome != Rejected {
		result.DeliveryID = x.id
	}
	return result
}

// prepare sets the properties of the packet. It returns the topics on which the result arrives,
// each with the filter to subscribe to. Generated topics share a filter, so that a request needs no
// subscription of its own, which every node would have to confirm.
func (x *exchange) prepare(token string) (topics map[string]string) {
	topics, props := map[string]string{}, &x.Packet.Properties
	if x.Client != "" {
		watch := message.Watch{Client: x.Client, ID: x.id}
		delivery.Request(props, watch)
		filter := message.DeliveryPrefix + "+/" + token + "/+"
		if strings.HasPrefix(x.Client, tenant.Prefix) {
			filter = tenant.SysPrefix + "+/" + filter
		}
		if x.eventTopic = string(delivery.Topic(watch)); x.Until != Stored {
			topics[x.eventTopic] = filter
		}
	}
	if x.Until != Replied {
		return topics
	}
	filter := x.ReplyTopic
	if filter == "" {
		t := tenant.OfTopic(x.Packet.Topic)
		x.ReplyTopic, filter = t.Qualify(replyPrefix+x.id), replyPrefix+token+"/+"
		if t != "" {
			filter = tenant.Prefix + "+/" + filter
		}
	}
	topics[x.ReplyTopic] = filter
	props.ResponseTopic, props.Has = []byte(x.ReplyTopic), props.Has.With(mqtt.PropResponseTopic)
	if !props.Has.Contains(mqtt.PropCorrelationData) {
		props.CorrelationData, props.Has = []byte(x.id), props.Has.With(mqtt.PropCorrelationData)
	}
	return topics
}

// run sends the message and waits for its result. A reply or an event can arrive before the
// broker's acknowledgement. Only that acknowledgement proves that a queued message is stored.
func (x *exchange) run(ctx context.Context, l *link) Result {
	tokens, unsent := l.send(ctx, []*mqtt.Publish{x.Packet})
	if len(tokens) == 0 {
		return unsent
	}
	for pending := tokens[0].Done(); pending != nil || !x.isQueued; {
		select {
		case <-pending:
			pending = nil
			if r := await(ctx, tokens[0]); r.Outcome != Stored || x.Until == Stored {
				return r
			}
		case p := <-x.inbox:
			if r := x.handle(p); r.Outcome != "" {
				return r
			}
		case <-l.client.Done():
			return Result{Outcome: Unknown, Detail: "the connection to the broker has ended: " + l.client.Err().Error()}
		case <-ctx.Done():
			if pending != nil {
				return resultOf(ctx.Err())
			}
			return Result{Outcome: TimedOut, Detail: x.explainTimeout()}
		}
	}
	return Result{Outcome: Queued}
}

func (x *exchange) explainTimeout() string {
	switch {
	case x.isAcknowledged:
		return "the client acknowledged the message, but no reply arrived in time"
	case x.Until == Replied:
		return "no reply arrived in time"
	}
	return "no acknowledgement arrived in time"
}

// handle processes a reply or a delivery event. The result is zero if the request keeps waiting.
func (x *exchange) handle(p *mqtt.Publish) Result {
	if string(p.Topic) != x.eventTopic {
		theirs := &p.Properties
		if theirs.Has.Contains(mqtt.PropCorrelationData) && !bytes.Equal(theirs.CorrelationData, x.Packet.Properties.CorrelationData) {
			return Result{} // a late reply to an earlier request
		}
		if slices.ContainsFunc(x.Wills, func(will []byte) bool { return bytes.Equal(will, p.Payload) }) {
			return Result{Outcome: Unknown, Detail: "the client's will arrived instead of a reply"}
		}
		return Result{Outcome: Replied, Reply: p}
	}
	var e delivery.Event
	_ = json.Unmarshal(p.Payload, &e) // only the broker publishes to this topic
	switch {
	case x.isAcknowledged: // after a failover, the session's new node may report the message again
	case e.Kind == delivery.Queued:
		x.isQueued = true
	case e.Kind == delivery.Acknowledged && x.Until == Replied:
		x.isQueued, x.isAcknowledged = false, true
	case e.Kind == delivery.Acknowledged:
		return Result{Outcome: Acknowledged}
	case e.Kind == delivery.Expired:
		return Result{Outcome: TimedOut, Detail: "the message has expired"}
	case e.Reason == drop.Rejected.Label():
		return Result{Outcome: Rejected, Detail: drop.Rejected.Clause()}
	case e.Reason == drop.TooLarge.Label():
		return Result{Outcome: Rejected, Detail: drop.TooLarge.Clause()}
	default: // the client may have received the message before
		return Result{Outcome: Unknown, Detail: "the message was dropped from the client's session: " + e.Reason}
	}
	return Result{}
}
