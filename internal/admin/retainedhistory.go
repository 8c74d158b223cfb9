package admin

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/history/replicated"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/retained"
)

// retainedAtTime is what was retained at a time, by topic; nil: nothing, or nobody knows any more
// what.
type retainedAtTime struct {
	topics map[string]*PastMessage
	bytes  int
}

// maxTree bounds it, in bytes of topics and payloads.
const maxTree = 16 << 20

var errLargeTree = Invalid("parameter filter: it matches more than %d MiB of retained messages: write a narrower one", maxTree>>20)

// add notes what was retained for a topic, unless that is known.
func (t *retainedAtTime) add(m *history.PastMessage, at time.Time) error {
	if _, known := t.topics[m.Topic]; known {
		return nil
	}
	t.topics[m.Topic] = nil
	if len(m.Payload) > 0 { // else it was cleared
		one := describePast(m, at)
		t.topics[m.Topic] = &one
	}
	if t.bytes += len(m.Topic) + len(m.Payload); t.bytes > maxTree {
		return errLargeTree
	}
	return nil
}

// treeAt gives what was retained at a time, by topic: of each what was published last to be
// retained before, or what is retained now if nothing was for as long as the history goes back.
func (p *NodeComponents) treeAt(ctx context.Context, filter string, at time.Time) ([]PastMessage, error) {
	t := retainedAtTime{topics: map[string]*PastMessage{}}
	if !at.IsZero() {
		if err := p.addPast(ctx, &t, filter, at); err != nil {
			return nil, err
		}
	}
	err := p.eachRetained(filter, func(m *message.Message) error {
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

// eachRetained visits what is retained now.
func (p *NodeComponents) eachRetained(filter string, visit func(*message.Message) error) error {
	found, now := make([]retained.WalkResult, 256), p.Clock.Now()
	for c, done := p.Broker.RetainedStore().Walk(filter), false; !done; {
		var some int
		some, done = c.Find(mostWalked, found)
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

// addPast adds what the history says of a time: what was published before and, for topics that only
// have something since, that this does not count. A topic that has nothing now has been cleared or
// has expired, which few blocks tell of. So it is known what to look for, and the search ends when
// that is found.
func (p *NodeComponents) addPast(ctx context.Context, t *retainedAtTime, filter string, at time.Time) error {
	if p.Past == nil {
		return replicated.ErrOff
	}
	open := map[string]bool{}
	note := func(name string) error {
		if open[name] = true; len(open) > maxTree/16 {
			return errLargeTree
		}
		return nil
	}
	if err := p.eachRetained(filter, func(m *message.Message) error { return note(string(m.Topic)) }); err != nil {
		return err
	}
	moment, now := p.Clock.FromDate(at)+1, p.Clock.Now()+1
	gone := history.Query{Filter: filter, Until: now, Retained: true, Fleeting: true, Limit: 1000}
	if err := p.Past.Each(ctx, &gone, nil, func(m *history.PastMessage) error { return note(m.Topic) }); err != nil {
		return err
	}
	before := history.Query{Filter: filter, Until: moment, Retained: true, Newest: true, Limit: 1000}
	if err := p.Past.Each(ctx, &before, open, func(m *history.PastMessage) error { return t.add(m, p.Clock.Date(m.Time)) }); err != nil {
		return err
	}
	since := history.Query{Filter: filter, Since: moment, Until: now, Retained: true, Limit: 1000}
	return p.Past.Each(ctx, &since, open, func(m *history.PastMessage) error {
		m.Payload = nil
		return t.add(m, at)
	})
}
