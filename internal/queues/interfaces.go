package queues

import (
	"time"

	"github.com/millrace-mq/millrace/internal/store/partition"
)

// PumpScheduler arranges for Partition.Pump to be called.
type PumpScheduler interface {
	// Wake schedules a call to p.Pump on a goroutine of the scheduler's choice. It must not block.
	Wake(p *Partition)
	// ConsumerLost is called when the queue or the consumer group of c has been deleted, so that
	// some or all partitions no longer deliver to c. It is called at most once per partition, on
	// any goroutine and with no lock held. It must not block.
	ConsumerLost(c *Consumer)
	// QueueOpened is called when a queue becomes usable, including for existing queues during Open.
	// It is called on any goroutine with no lock held, and must not block.
	QueueOpened(q *Queue)
	// Lag returns how long work has recently waited inside the cluster. It must not block.
	Lag() time.Duration
}

// DeliverySink receives the messages that a partition delivers. Its methods are called with the
// partition's lock held and must not call back into the partition.
type DeliverySink interface {
	// Deliver offers a message to consumer c. d and its bytes are valid only during the call.
	// Deliver returns one of the partition.OfferResult values, or MessageExpired if the message has
	// just expired.
	Deliver(p *Partition, c *Consumer, d *partition.Delivery) partition.OfferResult
	// DeliverTransient sends a QoS 0 message that is not stored; see Partition.DispatchTransient.
	DeliverTransient(c *Consumer, m *partition.Message)
	// Overdue is called when the lease of a message delivered to c is about to expire. It can
	// extend the lease by returning a deadline later than the current time. Otherwise the lease
	// ends, and the second result reports whether c had started processing the message. See
	// partition.DispatchSink for details.
	Overdue(p *Partition, c *Consumer, o *partition.ExpiringLease, now int64) (until int64, begun bool)
	// LastSettledAt returns the time on the lease clock at which the client of c last settled its
	// oldest message, of any queue. It returns 0 if the client has not done so, or is offline.
	LastSettledAt(c *Consumer) int64
}

// DeliveryHandler is implemented by the Owner of an in-process consumer, such as a connector. Such
// a consumer receives messages only from partitions that this node leads, and its leases never
// expire. Every node runs its own instance of the consumer. After a failover, the instance on the
// new leader receives the unsettled messages.
type DeliveryHandler interface {
	// Deliver is like DeliverySink.Deliver, but must not return MessageExpired.
	Deliver(p *Partition, d *partition.Delivery) partition.OfferResult
	// Lost is called when the consumer's queue or consumer group has been deleted. The rules for
	// PumpScheduler.ConsumerLost apply.
	Lost()
}

// MessageExpired is returned by DeliverySink.Deliver for a message that has just expired. The
// partition treats the message as delivered and acknowledged.
const MessageExpired partition.OfferResult = 255
