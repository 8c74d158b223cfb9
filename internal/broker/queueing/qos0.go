package queueing

import (
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A message is settled when it is sent to a QoS 0 consumer, and no in-flight window limits such a
// consumer. From a work queue or backlog, it therefore gets only the messages that were stored
// since it subscribed or connected. It gets no dead letters, which need an acknowledgement.

// findSince returns the node time from which the consumer may receive messages. The caller must
// hold the client's mutex, as for isTooOld.
func (c *consumer) findSince() int64 {
	switch {
	case c.sub.QoS > 0 || c.stream:
		return 0
	case c.member.Queue.HoldsDeadLetters():
		return partition.Never
	}
	return c.presentSince
}

// isTooOld reports whether a QoS 0 consumer must not receive d. A leader offers such a message only
// if it has not learned of a change of the QoS yet, or is of feature level 0.
func (c *consumer) isTooOld(p *queues.Partition, d *partition.Delivery) bool {
	return c.sub.QoS == 0 && d.Time < c.findSince() && p.Queue().Settings().Retention != "log"
}
