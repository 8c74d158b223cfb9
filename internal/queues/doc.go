// Package queues runs the durable queues of a node. It opens the queues listed in the catalog,
// manages their partitions and consumers, and reads their messages. It connects the state machines
// of package partition to the replicated logs of package replicas. It has no client networking: the
// broker passes in messages to store and receives the messages to deliver.
//
//	              Create, Find                Propose                Outcome
//	broker ------------------------> Set      -------------> log ----------------+
//	   |                               |                      ^                  |
//	   | Propose, Settle, Attach       v      settles, groups |  Apply, Lead     v
//	   +---------------------------> Partition ---------------+<------- partition.Machine
//	   ^                               |                                partition.Dispatcher
//	   |  DeliverySink.Deliver         |
//	   +-------------------------------+  within Partition.Pump, which the broker calls
//	                                      after PumpScheduler.Wake
//
// # Publishing
//
// During each event loop turn, the broker collects the messages for a partition in one
// partition.Batch. It then proposes the batch to the partition's log. The queue's settings specify
// which replicas must write the batch to disk. Once they have done so, the log applies the batch to
// the state machine and notifies the proposer, which acknowledges the messages. No step waits for a
// timer.
//
// # Delivery
//
// Any event that may make a message deliverable wakes the partition: a message is stored, a
// consumer attaches or has room again, or a lease expires. Waking the partition calls
// PumpScheduler.Wake, unless a Pump is already scheduled. Pump runs the dispatcher, which reads
// messages and passes them to a DeliverySink. While the partition has consumers, recent batches are
// kept in the tail cache. Older messages come from chunks of the log that a background reader loads
// from disk. Pump never waits for the disk.
//
// A delivery is settled when the consumer acknowledges or rejects it; see Settlement.
//
// # Locks
//
//	Partition.mu > locks taken by DeliverySink.Deliver > ...
//
// The log calls Apply, Lead and Proposed without holding any lock that Propose takes, and Propose
// is never called with Partition.mu held. Set.mu and the locks of the timer and the cache budget
// are leaf locks: they are held briefly, and no callbacks run under them.
//
// # Rejected
//
//   - Independent read-ahead for each partition: ten partitions with a backlog used 900 MB.
//     Instead, all partitions share one memory budget.
//   - Letting consumers recreate a deleted queue: the deletion would have no effect. Instead,
//     consumers wait until a queue with that name exists again.
package queues
