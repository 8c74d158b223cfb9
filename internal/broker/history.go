package broker

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// historyState is the broker's access to the history of published messages.
type historyState struct {
	recorder *history.Recorder // nil: nothing is remembered
	source   history.Source
	node     uint16
	readers  chan struct{}   // one for each page that is being read
	ctx      context.Context // of their reading; it ends with the broker
	end      context.CancelFunc
	held     atomic.Int64 // bytes that all rewinds hold
}

// maxReaders is how many pages are read for subscribers at a time. Others wait.
const maxReaders = 16

// UseHistory has messages remembered, before there are any, and lets subscriptions begin in the
// past. node is this one, as message.NodeTimestamp has it.
func (b *Broker) UseHistory(r *history.Recorder, all history.Source, node uint16) {
	b.past.recorder, b.past.source, b.past.node, b.past.readers = r, all, node, make(chan struct{}, maxReaders)
}

// stamp is for each message that somebody publishes here, before anybody has it.
func (w *Worker) stamp(m *message.Message) {
	if p := &w.b.past; p.recorder != nil {
		m.Stamp = message.StampOf(p.node, w.turn.Now())
	}
}

// remember follows in the same turn, for those to ordinary topics that were not refused.
func (w *Worker) remember(client string, m *message.Message, receivers int) {
	if r := w.b.past.recorder; r != nil {
		r.Add(w.index, w.turn.Now(), client, m, receivers)
	}
}

// rememberAll is remember of the message with each of the payloads.
func (w *Worker) rememberAll(client string, m *message.Message, payloads [][]byte, receivers int) {
	if r := w.b.past.recorder; r != nil {
		r.AddAll(w.index, w.turn.Now(), client, m, payloads, receivers)
	}
}

// NextMoment gives a node time after that of the call, and returns when no loop is in a turn that
// began before it: the recorder has all that is older.
func (b *Broker) NextMoment(ctx context.Context) (int64, error) {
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

// routed is the filter that topics are matched against, for one that a client has sent.
func routed(filter string) string {
	_, rest, _ := history.CutSince(filter)
	return rest
}

// published is the topic that a message was published to, for one that a client is sent.
func published(topic []byte) []byte {
	if after, ok := bytes.CutPrefix(topic, []byte(history.FilterPrefix)); ok {
		_, topic, _ = bytes.Cut(after, []byte{'/'})
	}
	return topic
}

// askedSince gives a subscription its rewind, if its filter or the SUBSCRIBE asks for the past. The
// error refuses the filter.
func (w *Worker) askedSince(s *subscription, wishes mqtt.UserProperties) error {
	text, rest, inFilter := history.CutSince(s.Filter)
	if !inFilter {
		value, ok := wishes.Get(history.SinceProperty)
		if !ok && !strings.HasPrefix(rest, history.FilterPrefix) || rest == history.GapTopic {
			return nil
		}
		text = string(value)
	}
	since, ok := w.parseSince(text)
	switch {
	case !ok:
		return &mqtt.Error{Code: mqtt.TopicFilterInvalid, Reason: fmt.Sprintf(
			"%q is no time in the past: write 10m, 2026-12-24T14:32:00Z or Unix milliseconds, as %s or in %s<since>/<filter>", clip(text, longestNote), history.SinceProperty, history.FilterPrefix)}
	case message.Reserved([]byte(rest)):
		return &mqtt.Error{Code: mqtt.TopicFilterInvalid, Reason: "only ordinary topics have a past, and no shared subscription begins there"}
	case w.b.past.recorder == nil:
		return &mqtt.Error{Code: mqtt.ImplementationSpecificError, Reason: "the node remembers nothing: history.enabled is false"}
	}
	newHistoryRewind(w.b, s).rewindTo(since)
	return nil
}

// parseSince gives the node time of how long ago, of a date, or of Unix milliseconds. One that is
// still to come is now.
func (w *Worker) parseSince(text string) (since int64, ok bool) {
	now := w.turn.Now()
	if ms, err := strconv.ParseUint(text, 10, 47); err == nil {
		since = w.b.clock.FromDate(time.UnixMilli(int64(ms)))
	} else if d, err := config.ParseDuration(text); err == nil {
		since = now - d.Milliseconds()
	} else if date, err := time.Parse(time.RFC3339, text); err == nil {
		since = w.b.clock.FromDate(date)
	} else {
		return 0, false
	}
	return max(0, min(since, now)), true
}

// bookmarkPrefix begins what a durable session stores, in place of a consumer group, with a
// subscription that has not caught up. Unix milliseconds follow.
const bookmarkPrefix = "history/"

// bookmark says where the subscription goes on if its node is lost; "": live. r may be nil.
func (r *historyRewind) bookmark() string {
	if r == nil || r.phase >= isLive {
		return ""
	}
	return bookmarkPrefix + strconv.FormatInt(max(0, r.b.clock.Date(r.position).UnixMilli()), 10)
}

// restoreRewind gives a stored subscription its rewind, if it had one that still matters.
func (b *Broker) restoreRewind(s *subscription) bool {
	name, _ := sourceName(s.More)
	date, behind := strings.CutPrefix(name, bookmarkPrefix)
	behind = behind && !message.Reserved([]byte(routed(s.Filter))) // else it is of a queue
	if !behind && routed(s.Filter) == s.Filter {
		return false
	}
	r := newHistoryRewind(b, s)
	if ms, err := strconv.ParseInt(date, 10, 64); behind && err == nil {
		r.rewindTo(max(0, b.clock.FromDate(time.UnixMilli(ms))))
	}
	r.begin(s)
	return true
}

// newHistoryRewind gives a subscription one that is live.
func newHistoryRewind(b *Broker, s *subscription) *historyRewind {
	r := &historyRewind{b: b, s: s, prefix: strings.TrimSuffix(s.Filter, routed(s.Filter)), phase: isLive}
	s.More = &session.RareSubOptions{Source: r}
	return r
}

// rewindOf gives that of a subscription that began in the past, nil for others.
func rewindOf(s *subscription) *historyRewind {
	if s.More == nil {
		return nil
	}
	r, _ := s.More.Source.(*historyRewind)
	return r
}
