package admin

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
)

// retainedAtTime collects the retained messages at a point in time, by topic. A nil entry means
// that the topic had no retained message then, or that the message is no longer in the history.
type retainedAtTime struct {
	topics map[string]*PastMessage
	bytes  int
}

// maxRetainedAtBytes limits the total size of the topics and payloads in a retainedAtTime.
const maxRetainedAtBytes = 16 << 20

var errRetainedAtTooLarge = Invalid("parameter filter: matches more than %d MiB of retained messages; use a narrower filter", maxRetainedAtBytes>>20)

// add records m as the retained message of its topic, unless the topic already has an entry.
func (t *retainedAtTime) add(m *history.PastMessage, at time.Time) error {
	if _, known := t.topics[m.Topic]; known {
		return nil
	}
	t.topics[m.Topic] = nil
	if len(m.Payload) > 0 { // an empty payload clears the retained message
		one := describeHistoryMessage(m, at)
		t.topics[m.Topic] = &one
	}
	if t.bytes += len(m.Topic) + len(m.Payload); t.bytes > maxRetainedAtBytes {
		return errRetainedAtTooLarge
	}
	return nil
}

// retainedMessagesAt returns the retained messages at a point in time, sorted by topic. For each
// topic, that is the last retained message published up to then. If the history has no retained
// publish for a topic, the current retained message is used. A zero time means now.
func (nc *NodeComponents) retainedMessagesAt(ctx context.Context, filter string, at time.Time) ([]PastMessage, error) {
	t := retainedAtTime{topics: map[string]*PastMessage{}}
	if !at.IsZero() {
		if err := nc.addFromHistory(ctx, &t, filter, at); err != nil {
			return nil, err
		}
	}
	err := nc.eachRetained(filter, func(m *message.Message) error {
		return t.add(&history.PastMessage{Topic: string(m.Topic), Props: m.Props, Payload: bytes.Clone(m.Payload), QoS: m.QoS, Retain: true}, time.Time{})
	})
	if err != nil {
		return nil, err
	}
	list := []PastMessage{}
	for _, name := range slices.Sorted(maps.Keys(t.topics)) {
		if m := t.topics[name]; m != nil {
			list = append(list, *m)
		}
	}
	return list, nil
}

// eachRetained calls visit for each current retained message that matches filter.
func (nc *NodeComponents) eachRetained(filter string, visit func(*message.Message) error) error {
	found, now := make([]retained.WalkResult, 256), nc.Clock.Now()
	for c, done := nc.Broker.RetainedStore().Walk(filter), false; !done; {
		var some int
		some, done = c.Find(maxScannedPerRequest, found)
		for i := range some {
			var m message.Message
			if !found[i].Lend(now, &m) {
				continue
			}
			if err := visit(&m); err != nil {
				return err
			}
		}
	}
	return nil
}

// addFromHistory adds to t the last retained message of each topic up to the given time. Topics
// that were first published later get a nil entry, so that their current message is not used.
//
// It first collects the candidate topics, so that the search can stop once all of them are found. A
// topic is a candidate if it has a retained message now, or if its message was cleared or may have
// expired. Finding the latter is cheap, because few history blocks contain such messages.
func (nc *NodeComponents) addFromHistory(ctx context.Context, t *retainedAtTime, filter string, at time.Time) error {
	if nc.Past == nil {
		return historyservice.ErrOff
	}
	open := map[string]bool{}
	note := func(name string) error {
		if open[name] = true; len(open) > maxRetainedAtBytes/16 {
			return errRetainedAtTooLarge
		}
		return nil
	}
	if err := nc.eachRetained(filter, func(m *message.Message) error { return note(string(m.Topic)) }); err != nil {
		return err
	}
	moment, now := nc.Clock.FromDate(at)+1, nc.Clock.Now()+1
	gone := history.Query{Filter: filter, Until: now, Retained: true, Fleeting: true, Limit: 1000}
	if err := nc.Past.Each(ctx, &gone, nil, func(m *history.PastMessage) error { return note(m.Topic) }); err != nil {
		return err
	}
	before := history.Query{Filter: filter, Until: moment, Retained: true, Newest: true, Limit: 1000}
	if err := nc.Past.Each(ctx, &before, open, func(m *history.PastMessage) error { return t.add(m, nc.Clock.Date(m.Time)) }); err != nil {
		return err
	}
	since := history.Query{Filter: filter, Since: moment, Until: now, Retained: true, Limit: 1000}
	return nc.Past.Each(ctx, &since, open, func(m *history.PastMessage) error {
		m.Payload = nil
		return t.add(m, at)
	})
}
