// Package queues runs the durable queues of a node: those in the catalog, their partitions, their
// consumers, and the reading of their messages. It joins package partition, which decides, to the
// logs of package replicas, which keep. It knows no network: the broker gives it messages to store,
// and takes messages out.
//
//	              Create, Find                Propose                Outcome
//	broker ------------------------> Set      -------------> log ----------------+
//	   |                               |                      ^                  |
//	   | Propose, Settle, Attach       v      settles, groups |  Apply, Lead     v
//	   +---------------------------> Partition ---------------+<------- partition.Machine
//	   ^                               |                                partition.Dispatcher
//	   |  DeliverySink.Deliver         |
//	   +-------------------------------+  within Partition.Pump, which the broker calls when
//	                                      PumpScheduler.Wake asks for it
//
// # A message's way in
//
// The broker gathers what one turn of a loop publishes to a partition into one partition.Batch, and
// proposes it. When it is on disk where the queue's settings want it, the log applies it to the
// machine and tells the proposer, who acknowledges. Nothing waits for a timer.
//
// # A message's way out
//
// Whatever may make a message deliverable (it was stored, a consumer came or has room, a lease ran
// out) wakes the partition: PumpScheduler.Wake, once until Pump is called. Pump asks the
// dispatcher, which reads messages and hands them to a DeliverySink. Messages are read from what
// was stored last, which stays in memory for a while if anybody consumes, or from pieces of the log
// that a reader fetched from the disk; no pump waits for the disk.
//
// # Locks
//
//	Partition.mu > whatever DeliverySink.Deliver takes > ...
//
// The log calls Apply, Lead and Proposed without holding a lock that Propose takes, and Propose is
// never called under Partition.mu. Set.mu and the locks of timer and cache are taken for the time
// of a few steps, and nothing is called under them.
//
// # Rejected
//
//   - Reading ahead for each partition by itself: ten partitions with a backlog held 900 MB. There
//     is one budget, of which each has a share.
//   - Consumers that make a deleted queue again: deleting would be in vain. They wait for a queue
//     of that name.
package queues
