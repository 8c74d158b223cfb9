package broker

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/broker/replay"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// historyState connects the broker to the message history.
type historyState struct {
	recorder *history.Recorder // nil if the message history is disabled
	node     uint16
	fetcher  *replay.Fetcher
	held     replay.Budget
}

// UseHistory enables the recording and replay of the message history. It must be called before any
// message is published. The node argument is the number that identifies this node in message
// timestamps.
func (b *Broker) UseHistory(r *history.Recorder, source replay.HistorySource, node uint16) {
	b.history.recorder, b.history.node = r, node
	b.history.fetcher.Use(source)
}

// setTimestamp sets the timestamp of a message published on this node, if the message history is
// enabled or the message is retained. It must be called before the message is delivered.
func (w *Worker) setTimestamp(m *message.Message) {
	if p := &w.b.history; p.recorder != nil || m.Retain {
		m.Stamp = message.StampOf(p.node, w.turn.Now())
	}
}

// recordMessage adds an accepted message on an ordinary (non-queue) topic to the message history.
// The username is empty if the client is anonymous. recordMessage must be called in the same turn
// as setTimestamp.
func (w *Worker) recordMessage(client, user string, m *message.Message, receivers int) {
	if r := w.b.history.recorder; r != nil {
		r.AddFrom(w.index, w.turn.Now(), client, user, m, receivers)
	}
}

// recordBurst is like recordMessage for a burst: it records m once for each payload.
func (w *Worker) recordBurst(client, user string, m *message.Message, payloads [][]byte, receivers int) {
	if r := w.b.history.recorder; r != nil {
		r.AddAll(w.index, w.turn.Now(), client, user, m, payloads, receivers)
	}
}

// TimeBarrier returns a time T on the node's clock that is later than the start of the call. It
// blocks until every event loop has finished the turns that began before T. When it returns, the
// history recorder therefore has all messages published on this node before T.
func (b *Broker) TimeBarrier(ctx context.Context) (int64, error) {
	moment := b.clock.Now() + 1
	for _, l := range b.loops {
		for began := int64(0); began < moment; {
			time.Sleep(time.Duration(moment-b.clock.Now()) * time.Millisecond)
			answer := make(chan int64, 1)
			l.Do(func(t *netpoll.Turn) { answer <- t.Now() })
			select {
			case began = <-answer:
			case <-ctx.Done():
				return 0, context.Cause(ctx)
			}
		}
	}
	return moment, nil
}

// routingFilter returns the filter to match topics against: the client's filter without any history
// prefix.
func routingFilter(filter string) string {
	_, rest, _ := history.CutSince(filter)
	return rest
}

// originalTopic returns the topic that a message was published to, by removing any history prefix
// from the topic that is sent to the client.
func originalTopic(topic []byte) []byte {
	if after, ok := bytes.CutPrefix(topic, []byte(history.FilterPrefix)); ok {
		_, topic, _ = bytes.Cut(after, []byte{'/'})
	}
	return topic
}

// parseReplayRequest attaches a historyRewind to s if the client asks for a replay from history,
// either in the filter of s or in the user properties of the SUBSCRIBE. If parseReplayRequest
// returns an error, the filter must be rejected.
func (w *Worker) parseReplayRequest(s *subscription, publishProps mqtt.UserProperties) error {
	text, rest, inFilter := history.CutSince(s.Filter)
	if !inFilter {
		value, ok := publishProps.Get(history.SinceProperty)
		if !ok && !strings.HasPrefix(rest, history.FilterPrefix) || rest == history.GapTopic {
			return nil
		}
		text = string(value)
	}
	since, ok := replay.ParseSince(w.b.clock, w.turn.Now(), text)
	switch {
	case !ok:
		return &mqtt.Error{Code: mqtt.TopicFilterInvalid, Reason: fmt.Sprintf(
			"invalid replay start time %q: use a duration (10m), a timestamp (2026-12-24T14:32:00Z) or Unix milliseconds. Set the time in the user property '%s', or subscribe to %s<since>/<filter>", insight.Truncate(text, insight.MaxTopic), history.SinceProperty, history.FilterPrefix)}
	case message.Reserved([]byte(owner(s).tenant().LocalFilter(rest))):
		return &mqtt.Error{Code: mqtt.TopicFilterInvalid, Reason: "replay from history is not available for reserved topics or shared subscriptions"}
	case w.b.history.recorder == nil:
		return &mqtt.Error{Code: mqtt.ImplementationSpecificError, Reason: "message history is not available on this node; check history.enabled and the node's log"}
	}
	r := newHistoryRewind(w.b, s)
	r.phase = awaitingBoundary
	r.Since = since
	r.holding = true
	return nil
}

// newHistoryRewind creates a replay in the isLive phase and sets it as the source of s.
func newHistoryRewind(b *Broker, s *subscription) *historyRewind {
	r := &historyRewind{b: b, s: s, prefix: strings.TrimSuffix(s.Filter, routingFilter(s.Filter)), phase: isLive, held: b.history.held.NewBuffer()}
	s.More = &session.RareSubOptions{Source: r}
	return r
}

// rewindOf returns the replay of s, or nil if s did not request one.
func rewindOf(s *subscription) *historyRewind {
	if s.More == nil {
		return nil
	}
	r, _ := s.More.Source.(*historyRewind)
	return r
}

// In addition to messages, the history records the events that explain why a client did or did not
// receive a message: subscription changes, disconnects and drops. Callers of these functions must
// hold the client's mutex.

// recordSubscription records that a subscription was added or removed. Queue subscriptions are not
// recorded.
func (w *Worker) recordSubscription(kind history.ClientEventKind, s *subscription) {
	w.b.recordSubscription(w.index, w.turn.Now(), kind, s)
}

// recordSubscription is Worker.recordSubscription for any goroutine. loop is -1 outside the event
// loops.
func (b *Broker) recordSubscription(loop int, now int64, kind history.ClientEventKind, s *subscription) {
	if r := b.history.recorder; r != nil && leaseSourceOf(s) == nil {
		r.RecordEvent(loop, now, owner(s).id(), &history.ClientEvent{Kind: kind, Filter: s.Filter, QoS: s.QoS, NoLocal: s.NoLocal})
	}
}

// recordDenial records that a client may not receive a message that its subscription matches.
func (w *Worker) recordDenial(c *Client, m *message.Message) {
	if r := w.b.history.recorder; r != nil {
		r.RecordDenial(w.index, w.turn.Now(), c.id(), m)
	}
}

// recordArrival notifies the recorder of a client's new connection. It must be called before any
// other event or message of that connection is recorded.
func (w *Worker) recordArrival(c *Client) {
	if r := w.b.history.recorder; r != nil {
		r.Connected(w.index, w.turn.Now(), c.id())
	}
}

// recordConnection records a disconnect or reconnect of a client that has subscriptions. isMove
// says that the session moves between nodes, while the client's socket may stay open.
func (w *Worker) recordConnection(kind history.ClientEventKind, c *Client, isMove bool) {
	w.b.recordConnection(w.index, w.turn.Now(), kind, c, isMove)
}

// recordConnection is Worker.recordConnection for any goroutine, like Broker.recordSubscription.
func (b *Broker) recordConnection(loop int, now int64, kind history.ClientEventKind, c *Client, isMove bool) {
	if r := b.history.recorder; r != nil && c.sess.Subscriptions() > 0 {
		e := history.ClientEvent{Kind: kind}
		if isMove {
			e.Why = history.SessionMoved
		}
		r.RecordEvent(loop, now, c.id(), &e)
	}
}
