package queues

import "github.com/millrace-mq/millrace/internal/partition"

// PumpScheduler arranges for Partition.Pump to be called.
type PumpScheduler interface {
	// Wake arranges that Pump of p is called soon, on a goroutine of the runner's choice. It does
	// not block.
	Wake(p *Partition)
	// Lost says that the queue of c was deleted, or its group: c gets nothing any more from some or
	// all partitions. It is called once for each partition or more rarely, without a lock, by any
	// goroutine, and must not block.
	Lost(c *Consumer)
	// Opened says that a queue can be used that was made, also when the Set is opened. As Lost.
	Opened(q *Queue)
}

// DeliverySink takes what a partition hands out. It is called under the partition's lock and must
// not call the partition.
type DeliverySink interface {
	// Deliver offers a message to a consumer. It and its bytes are valid during the call only. What
	// partition.OfferResult says applies; Lapsed in its place says that the message expired just
	// now: it counts as sent and settled.
	Deliver(p *Partition, c *Consumer, d *partition.Delivery) partition.OfferResult
	// Overdue is asked what becomes of a message of c whose lease runs out: see
	// partition.DispatchSink.
	Overdue(p *Partition, c *Consumer, o *partition.ExpiringLease, now int64) (until int64, begun bool)
}

// DeliveryHandler is the Owner of a consumer inside of this process. It gets the messages of
// partitions that this node leads, and no others: each node has such a consumer, and the next
// leader's gets what was not settled. Its leases do not run out.
type DeliveryHandler interface {
	// Deliver is as DeliverySink.Deliver, but for Lapsed.
	Deliver(p *Partition, d *partition.Delivery) partition.OfferResult
	// Lost is as PumpScheduler.Lost.
	Lost()
}

// Lapsed is a verdict of DeliverySink.Deliver.
const Lapsed partition.OfferResult = 255
