package queueing

import (
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// admitToShares decides what happens in the capturing queues that are at their share of the disk.
// It returns a queue that rejects the message, or nil. It sets c.hasOtherReceiver.
func (c *capturedMessage) admitToShares() (rejecting *queues.Queue) {
	var needsOther *queues.Queue
	hasRoom, now := false, c.w.Turn().Now()
	for _, q := range c.to {
		state := c.partitionIn(q).Share(now)
		if state == queues.ShareOpen {
			hasRoom = true
			continue
		}
		switch policy := q.SharePolicy(); {
		case state == queues.ShareClosed || policy == queues.RejectAtShare:
			rejecting = q
		case policy == queues.DisplaceForOthers:
			needsOther = q
		}
	}
	c.hasOtherReceiver = needsOther != nil && (hasRoom || c.w.HasSubscribers(c.published.Topic, c.w.hasNoBacklog))
	if rejecting == nil && !c.hasOtherReceiver {
		return needsOther
	}
	return rejecting
}

func (w *worker) hasNoBacklog(group broker.SharedGroupKey) bool {
	return w.all.set.FindBacklog(group.Name()) == nil
}

// displaces reports whether a message takes the place of the oldest ones in p. hasOtherReceiver is
// false if that is not known.
func (w *worker) displaces(p *queues.Partition, hasOtherReceiver bool) bool {
	q := p.Queue()
	// Most queues are ruled out without a look at the disk.
	if !hasOtherReceiver && (q.IsBacklog() || q.Settings().Overflow != "drop_oldest") {
		return false
	}
	return q.SharePolicy() != queues.RejectAtShare && p.Share(w.Turn().Now()) == queues.ShareReached
}

// checkAtMostOnce returns the reason why p cannot store an admitted QoS 0 message, or nil. Its
// publisher is not rejected, so the message is no reason to drop one that was acknowledged. The
// exception is Sparkplug B, which sends everything at QoS 0.
func (w *worker) checkAtMostOnce(p *queues.Partition, m *partition.Message) (displaces bool, err error) {
	q, now := p.Queue(), w.Turn().Now()
	if err := p.CheckRoom(m, now); err != nil {
		return false, err
	}
	state := p.Share(now)
	if state == queues.ShareOpen {
		return false, nil
	}
	policy := q.SharePolicy()
	if state == queues.ShareClosed || policy == queues.RejectAtShare || policy == queues.DisplaceForOthers && !q.IndexesBirths() {
		return false, partition.ErrFull
	}
	return state == queues.ShareReached, nil
}

// fullError returns the error for a publisher whose message does not fit in q.
func fullError(q *queues.Queue) error {
	if t, _ := tenant.SplitQueue(q.Name); t != "" {
		return broker.ErrTenantQueueFull
	}
	return partition.ErrFull
}
