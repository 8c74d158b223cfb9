package connect

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/retained"
)

// settleTime is how long another node may take to hear of a retained message.
const settleTime = 2 * time.Second

// Sync has a connector send all that is retained here and fits, once more, and gives the number of
// messages. They wait in its queue, as others do.
func (s *Connectors) Sync(ctx context.Context, name string) (int, error) {
	for _, c := range s.list() {
		if c.Name != name {
			continue
		}
		if q := s.o.Queues.Find([]byte(QueueOf(name))); q != nil && len(c.sources[0].out) > 0 {
			return c.sync(ctx, q)
		}
		return 0, ErrNothingOut
	}
	return 0, ErrNone
}

// ErrNothingOut: the connector sends nothing.
var ErrNothingOut = errors.New("the connector sends nothing, or has no queue yet")

// retainedToSync is a retained message that sync has found.
type retainedToSync struct {
	retained.WalkResult
	topic []byte
}

// sync appends what is retained to the queue. What changes meanwhile is captured, and may stand
// before what the walk has found: so each topic is looked at until nothing has changed, and an old
// state is never the last one.
func (c *connector) sync(ctx context.Context, q *queues.Queue) (count int, err error) {
	var all []retainedToSync
	for _, r := range c.sources[0].out {
		walk := c.set.o.Retained.Walk(r.Filter)
		for done := false; !done; {
			var found [64]retained.WalkResult
			var n int
			n, done = walk.Find(10_000, found[:])
			for i := range n {
				var m message.Message
				if found[i].Lend(c.set.o.Queues.Clock().Now(), &m) {
					all = append(all, retainedToSync{found[i], m.Topic})
				}
			}
		}
	}
	for i := range all {
		if err := c.append(ctx, q, &all[i]); err != nil {
			return i, err
		}
	}
	for again := len(all) > 0; again; {
		if c.set.o.Queues.Shared() && !rest(ctx, settleTime) {
			return len(all), ctx.Err()
		}
		again = false
		for i := range all {
			if !all[i].Refresh() {
				continue
			}
			again = true
			if err := c.append(ctx, q, &all[i]); err != nil {
				return len(all), err
			}
		}
	}
	return len(all), nil
}

// append has a state wait in the queue, as if it had been published now. One that is gone is an
// empty message, which clears the topic.
func (c *connector) append(ctx context.Context, q *queues.Queue, s *retainedToSync) error {
	w := partition.Message{Topic: s.topic, Captured: true, QoS: 1}
	var m message.Message
	if s.Lend(c.set.o.Queues.Clock().Now(), &m) {
		w.Props, w.Payload, w.Expires, w.QoS = slices.Clone(m.Props), m.Payload, m.Expires, m.QoS
	}
	w.Props = append(w.Props, queues.RetainedProperty...)
	_, _, err := q.Publish(ctx, &w)
	if errors.Is(err, partition.ErrTooLarge) {
		return nil // it is not captured either
	}
	return err
}
