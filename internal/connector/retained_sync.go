package connector

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// retainedPropagationDelay is the time allowed for a change to a retained message to reach all
// nodes.
const retainedPropagationDelay = 2 * time.Second

// Sync adds all retained messages that match the named connector's outbound routes to the
// connector's queue, so that the messages are sent again. It skips those that the broker withholds.
// It returns the number of messages.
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

// sync appends the matching retained messages to q, and returns their number.
//
// If a retained message is updated concurrently, the queue captures the new value, and sync may
// then append the old value after it. sync therefore rechecks all topics until none has changed, so
// that the last queued message for a topic is never stale.
func (c *connector) sync(ctx context.Context, q *queues.Queue) (count int, err error) {
	var all []retainedToSync
	for _, r := range c.sources[0].out {
		walk := c.Retained.Walk(r.Filter)
		for done := false; !done; {
			var found [64]retained.WalkResult
			var n int
			n, done = walk.Find(10_000, found[:])
			for i := range n {
				var m message.Message
				if c.lendRetained(&found[i], &m) {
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
		if c.Queues.IsClustered() && !driver.SleepWithJitter(ctx, retainedPropagationDelay) {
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

// lendRetained fills in m, and reports whether a new subscriber would receive that message.
func (c *connector) lendRetained(r *retained.WalkResult, m *message.Message) bool {
	return r.Lend(c.Now(), m) && c.set.o.IsStillAuthorized(m)
}

// enqueueRetained publishes the retained message of a topic to q. If the message has been deleted,
// has expired or is withheld since sync found it, enqueueRetained publishes an empty message, which
// clears the topic on the remote broker.
func (c *connector) enqueueRetained(ctx context.Context, q *queues.Queue, s *retainedToSync) error {
	w := partition.Message{Topic: s.topic, Captured: true, QoS: 1}
	var m message.Message
	if c.lendRetained(&s.WalkResult, &m) {
		w.Props, w.Payload, w.Expires, w.QoS = slices.Clone(m.Props), m.Payload, m.Expires, m.QoS
	}
	w.Props = append(w.Props, partition.SyncMarker...)
	if q.Settings().RecordPublisher {
		w.Props = queues.AppendPublisher(nil, queues.Publisher{}, w.Props)
	}
	_, _, err := q.Publish(ctx, &w)
	if errors.Is(err, partition.ErrTooLarge) {
		c.ReportDrop(drop.TooLarge, s.topic, "the retained message is too large for the connector's queue")
		return nil
	}
	return err
}

// ResendRetained implements driver.Runner.
func (c *connector) ResendRetained() { wake.Signal(c.resync) }

// resyncLoop resends the retained messages whenever c.resync is signaled while this node leads the
// first partition of q, until ctx is done. It skips a request if the messages of the previous sync
// are still queued, so that frequent reconnects do not queue the same messages many times.
func (c *connector) resyncLoop(ctx context.Context, q *queues.Queue) {
	const leaderWait = 30 * time.Second // covers an election after a restart
	var sentEnough int64
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.resync:
		}
		for end := time.Now().Add(leaderWait); !q.Partitions()[0].Leads() && time.Now().Before(end); {
			if !driver.SleepWithJitter(ctx, leaderPollInterval) {
				return
			}
		}
		before := c.countSettled()
		if !q.Partitions()[0].Leads() || before < sentEnough && driver.HasBacklog(q.Partitions()[0]) {
			continue
		}
		count, err := c.sync(ctx, q)
		switch {
		case ctx.Err() != nil:
		case err != nil:
			c.Log.Warn("failed to resend retained messages, retrying", "connector", c.Name, "error", err)
			driver.SleepWithJitter(ctx, c.Settings.Timeout)
			wake.Signal(c.resync)
		case count > 0:
			sentEnough = before + int64(count)
			c.Log.Info("connector is resending retained messages", "connector", c.Name, "messages", count)
		}
	}
}

// isStale reports whether m must be dropped at the given node time. That is the case if m has
// expired, or if m matches live_only and was stored before the connection began. The live_only rule
// does not apply to a topic's current retained message.
func (c *connector) isStale(m *outgoingMessage, now, connectedAt int64) bool {
	if m.Expires != 0 && m.Expires <= now {
		return true
	}
	payload := m.Payload
	if m.original != nil {
		payload = m.original
	}
	return m.liveOnly && m.Time < connectedAt && !(m.Retain && c.IsRetainedValue(m.From, payload))
}
