package connector

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// retainedPropagationDelay is the time allowed for a change to a retained message to reach all
// nodes.
const retainedPropagationDelay = 2 * time.Second

// Sync adds all retained messages that match the named connector's outbound routes to its queue, so
// that they are sent again. It returns the number of messages.
func (con *Connectors) Sync(ctx context.Context, name string) (int, error) {
	for _, c := range con.list() {
		if c.Name != name {
			continue
		}
		if q := con.o.Queues.Find([]byte(QueueOf(name))); q != nil && len(c.sources[0].out) > 0 {
			return c.sync(ctx, q)
		}
		return 0, ErrNoOutboundRoutes
	}
	return 0, ErrNotFound
}

// ErrNoOutboundRoutes is returned by Sync if the connector captures no topics or its queue is not
// open yet.
var ErrNoOutboundRoutes = errors.New("the connector has no outbound topic filters, or its queue does not exist yet")

// retainedToSync is a retained message that sync has found.
type retainedToSync struct {
	retained.WalkResult
	topic []byte
}

// sync appends the matching retained messages to q. A concurrent update is captured by the queue
// and may be stored before the older value that the walk found. sync therefore rechecks all topics
// until none has changed, so that the last queued message for a topic is never stale.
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
		if err := c.enqueueRetained(ctx, q, &all[i]); err != nil {
			return i, err
		}
	}
	for again := len(all) > 0; again; {
		if c.set.o.Queues.IsClustered() && !sleepWithJitter(ctx, retainedPropagationDelay) {
			return len(all), ctx.Err()
		}
		again = false
		for i := range all {
			if !all[i].Refresh() {
				continue
			}
			again = true
			if err := c.enqueueRetained(ctx, q, &all[i]); err != nil {
				return len(all), err
			}
		}
	}
	return len(all), nil
}

// enqueueRetained publishes the retained message of a topic to q. If the message was deleted or has
// expired, it publishes an empty message, which clears the topic on the remote broker.
func (c *connector) enqueueRetained(ctx context.Context, q *queues.Queue, s *retainedToSync) error {
	w := partition.Message{Topic: s.topic, Captured: true, QoS: 1}
	var m message.Message
	if s.Lend(c.set.o.Queues.Clock().Now(), &m) {
		w.Props, w.Payload, w.Expires, w.QoS = slices.Clone(m.Props), m.Payload, m.Expires, m.QoS
	}
	w.Props = append(w.Props, queues.RetainMarker(w.Props, true)...)
	_, _, err := q.Publish(ctx, &w)
	if errors.Is(err, partition.ErrTooLarge) {
		c.reportDrop(drop.TooLarge, s.topic, "the retained message is too large for the connector's queue")
		return nil
	}
	return err
}
