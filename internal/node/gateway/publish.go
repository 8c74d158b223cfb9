package gateway

import (
	"context"
	"errors"
	"fmt"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// MessageOutcome is what is known about a message when its HTTP request ends.
type MessageOutcome string

// The outcomes. Publish has only the first five.
const (
	Sent         MessageOutcome = "sent"   // the message has QoS 0, so the broker confirms nothing
	Stored       MessageOutcome = "stored" // the broker has acknowledged the message
	NoSubscriber MessageOutcome = "no_subscriber"
	// The broker or the named client has refused the message.
	Rejected     MessageOutcome = "rejected"
	Unknown      MessageOutcome = "unknown" // the message may or may not be delivered
	Queued       MessageOutcome = "queued"  // the session of the offline client holds the message
	Acknowledged MessageOutcome = "acknowledged"
	Replied      MessageOutcome = "replied"
	// The message was stored, but nothing confirmed it in time.
	TimedOut MessageOutcome = "timed_out"
)

// Result describes the outcome of one message.
type Result struct {
	Outcome MessageOutcome
	Detail  string          // the cause of Rejected, Unknown or TimedOut
	Code    mqtt.ReasonCode // of the broker's rejection, or 0

	// Only Request sets these fields.
	DeliveryID string
	Reply      *mqtt.Publish
}

// rejection returns the result for a message that was not sent because of err.
func rejection(err error) Result {
	r := Result{Outcome: Rejected, Detail: err.Error()}
	if e, ok := errors.AsType[*client.ConnectRefusedError](err); ok {
		r.Code = e.Connack.Code
	} else if e, ok := errors.AsType[*client.SubscribeError](err); ok {
		r.Code = e.Code
	}
	return r
}

// resultOf returns the result for a message that was sent, and whose token has failed with err.
func resultOf(err error) Result {
	if e, ok := errors.AsType[*client.PublishError](err); ok {
		return Result{Outcome: Rejected, Detail: e.Error(), Code: e.Code}
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return Result{Outcome: Unknown, Detail: "the broker did not acknowledge the message in time"}
	}
	return Result{Outcome: Unknown, Detail: "the broker did not acknowledge the message: " + err.Error()}
}

// await returns the result of a publish.
func await(ctx context.Context, t *client.Token) Result {
	select {
	case <-t.Done():
		ctx = context.WithoutCancel(ctx) // a known result takes precedence over a timeout
	default:
	}
	switch err := t.Wait(ctx); {
	case err != nil:
		return resultOf(err)
	case t.Code() == mqtt.NoMatchingSubscribers:
		return Result{Outcome: NoSubscriber}
	}
	return Result{Outcome: Stored}
}

// Publish publishes the packets in order, and returns the result of each. Their topics are the
// names that the caller's client uses.
func (g *Gateway) Publish(ctx context.Context, who Caller, packets []*mqtt.Publish) []Result {
	results := make([]Result, len(packets))
	l, err := g.acquire(ctx, who)
	if err != nil {
		for i := range results {
			results[i] = rejection(err)
		}
		return results
	}
	defer g.release(l)
	valid := make([]*mqtt.Publish, 0, len(packets))
	for i, p := range packets {
		if err := l.check(p); err != nil {
			results[i] = rejection(err)
		} else {
			valid = append(valid, p)
		}
	}
	tokens, rest := l.send(ctx, valid)
	for i := range results {
		switch {
		case results[i].Outcome != "":
		case len(tokens) == 0:
			results[i] = rest
		default:
			results[i], tokens = await(ctx, tokens[0]), tokens[1:]
			if results[i].Outcome == Stored && packets[i].QoS == 0 {
				results[i].Outcome = Sent
			}
		}
	}
	return results
}

// maxTopicBytes leaves room for the prefix of any tenant.
const maxTopicBytes = topic.MaxLength - 256

// check returns an error if the broker would close the connection because of p. That would leave
// the outcome of the caller's other messages unknown.
func (l *link) check(p *mqtt.Publish) error {
	limits := &l.client.Connack().Properties
	has := limits.Has.Contains
	size := mqtt.PublishSize(mqtt.V5, mqtt.PublishHead{QoS: p.QoS, PacketID: 1, Expiry: 1}, len(p.Topic), len(p.Properties.AppendForward(nil)), len(p.Payload))
	switch {
	case has(mqtt.PropMaximumQoS) && p.QoS > limits.MaximumQoS:
		return fmt.Errorf("QoS %d exceeds mqtt.max_qos", p.QoS)
	case p.Retain && has(mqtt.PropRetainAvailable) && !limits.RetainAvailable:
		return errors.New("retained messages are disabled (mqtt.retain_available)")
	case has(mqtt.PropMaximumPacketSize) && size > int(limits.MaximumPacketSize):
		return fmt.Errorf("the message exceeds limits.max_packet_size (%d bytes)", limits.MaximumPacketSize)
	case p.Properties.PayloadFormat == 1 && !utf8.Valid(p.Payload):
		return errors.New("payload_format is utf-8, but the payload is not valid UTF-8")
	case max(len(p.Topic), len(p.Properties.ResponseTopic)) > maxTopicBytes:
		return fmt.Errorf("a topic is longer than %d bytes", maxTopicBytes)
	}
	if err := topic.ValidateName(p.Topic, l.g.o.MaxTopicLevels()); err != nil {
		return fmt.Errorf("invalid topic: %w", err)
	}
	return nil
}
