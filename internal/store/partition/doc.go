// Package partition implements one partition of a durable queue. Machine is the replicated state
// machine, and Dispatcher delivers its messages to consumers on the leader. The package does no
// I/O, starts no goroutines and reads no clock: times are arguments, in Unix milliseconds.
//
// Messages are stored only in the partition's log. A Machine tracks the log position of each
// offset, the offsets that each consumer group has settled, and the deduplication IDs. A group has
// settled a message when it no longer needs it: the message was acknowledged, expired, was
// dead-lettered, or did not match the group's filter. The formats are described in
// docs/internals/format-queue.md.
//
//	              commands                    Apply
//	Batch ------------------------+   log   +-------+ reads  +------------+
//	AppendCreateGroup, ... -------+-------->|Machine|<-------| Dispatcher |--> DispatchSink
//	Dispatcher.Proposal ----------+         +-------+        +------------+
//	                                                           ^ Join, Leave, Unblock, Ack,
//	                                                             Nack, Reject, Release, Fail
//
// # Driving a Machine
//
// The caller guards a Machine and its Dispatcher with one mutex, and connects them to the
// replicated log as follows:
//
//	command committed      result = Apply(index, n, data); return result to the proposer;
//	                       then Pump, if there is a Dispatcher
//	snapshot requested     Snapshot(dst)
//	startup, or snapshot   Restore(index, data); then Apply the entries after index
//	log compaction         entries below Floor may be deleted
//	leadership gained      NewDispatcher(machine, log, sink); Join each consumer; Pump
//	leadership lost        discard the Dispatcher and all lease tokens
//
// The first command of a queue is AppendConfigure, because a new Machine has no limits and retains
// every message. On every replica, settings take effect from the next command on.
//
// # Publishing
//
// The leader collects messages in a Batch (Begin, Add, Command) and proposes it. Add rejects a
// message that exceeds max_message_size. Machine.RejectsAll detects, before any write, that a full
// queue would reject the whole batch. The CommandResult of Apply is authoritative: for each
// message, CommandResult.Outcome returns Stored with its offset, Duplicate with the offset of the
// original, or Full.
//
// # Consuming
//
//	SUBSCRIBE                AppendCreateGroup; unless it fails with ErrFilter or
//	                         ErrTooManyGroups, Join and Pump
//	DispatchSink.Deliver     call session.Lease under the session's mutex; map the result:
//	                           Send at QoS 1 or 2: Leased; Send at QoS 0: Done;
//	                           NoRoom: NoRoom; TooLarge: Unfit;
//	                           Expired: Leased, then Ack after Pump
//	client has capacity      Unblock(member), Pump
//	PUBACK, PUBCOMP          Ack(token)
//	PUBACK, PUBREC >= 0x80   Payload format invalid (0x99) or Topic Name invalid (0x90):
//	                         Reject(token); other reason codes: Nack(token, now)
//	disconnect, unsubscribe  Release each token from session.TakeShared, then Leave(member).
//	                         If the session still holds a QoS 2 message: Resize(member, 0),
//	                         and Leave when the session ends
//	connection lost          as above, but Fail the client's oldest message, which it was
//	                         presumably processing
//	DispatchSink.Overdue     extend the lease if the client was busy with earlier messages,
//	                         or report whether it had started on this one
//	DispatchSink.DeadLetter  publish to <name>.dlq with a DedupID derived from the queue,
//	                         partition, offset and group. If stored: DeadLetterStored;
//	                         if rejected or unknown: DeadLetterFailed
//	after any of these       Pump(now) until more is false; then Proposal
//	timer at NextDue         Pump and Proposal
//
// Proposal returns the settlements since the previous call as one command. The Dispatcher already
// treats them as final, so the caller must retry the command until it is committed or leadership
// ends. Settlements may be batched for a while; batching only delays the decrease in queue depth
// and the compaction of the log. If the leader fails, the next leader redelivers the messages whose
// settlement was not committed.
//
// # Relocation
//
// If much of the log from Floor on is dead (see LiveBytes), the leader calls PlanRelocation, reads
// the planned messages with Relocation.Command, and proposes the result. Offsets, order, times and
// delivery state do not change, and Floor rises.
//
// # Delivery rules
//
// The files in testdata/scenarios demonstrate these rules step by step.
//
//   - Only the leader tracks leases: the member and the deadline. A new leader delivers every
//     unsettled message. It continues the delivery count and the backoff of the last failed
//     delivery that was committed.
//   - A message is redelivered to a group only after Nack, Release, Fail, Leave, lease expiry, a
//     leader change or a seek. A delivery does not count if the message was released or the member
//     had not started on it. After MaxDeliveries deliveries, the message is dead-lettered.
//   - A lost connection or an expired lease dead-letters a message only if it was the member's only
//     one. Messages that were in flight during two such failures are retried alone; see Isolation.
//   - A dead-letter queue drops no message that a member rejects or cannot receive. It offers the
//     message to the other members, and again when a member joins.
//   - Available messages are delivered in offset order, redeliveries first. A delayed message
//     becomes available at its NotBefore time. It never blocks other messages, even under
//     KeyOrdered.
//   - In a work queue, a member that acknowledges nothing gets only new messages; see SetSince.
//   - Under KeyOrdered, at most one message per key is in flight, in backoff or being
//     dead-lettered. Later messages with that key wait for it. A message without a key goes to any
//     member.
//   - A message that does not match a group's filter is settled for that group when it is stored,
//     so a slow group does not retain messages that it will never receive. Non-matching messages
//     that predate the group, and expired messages, are settled when the dispatcher reaches them.
//     In a work queue, expired messages are removed even if the dispatcher never
//     reaches them.
//   - A work queue keeps a message that every group excludes; see unmatched.go.
//   - A change of a group's filter removes its members. In a work queue, the group's backlog
//     outside the new filter stays as unmatched, or is dead-lettered if another group matches it.
//   - A stream cursor (GroupSpec.Stream) does not delay retention or log compaction. Its leases do
//     not expire, and any acknowledgement settles the message.
//   - A settle command affects only the offsets that it lists. A seek gives the group a new ID, so
//     settle commands from before the seek are ignored.
//
// # Limits
//
// At most MaxLeases messages of a partition are in flight at once. At most about one million
// messages per group can wait for a backoff or a delay; at the limit, deliveries to the group pause
// until one of them is due. Under KeyOrdered, each message that waits for its key takes 24 bytes
// of memory. A batch holds at most MaxBatch
// messages. The limits on groups and deduplication IDs are part of Settings.
//
// # Memory use
//
//   - Each stored message: 5 to 8 bytes in single-message batches, and well under 1 byte in batches
//     of 16 or more.
//   - Each group: about 200 bytes, plus one bit per message after its oldest unsettled message.
//   - Each unsettled message with a failed delivery: about 50 bytes per group.
//   - Each ID in the deduplication window: about 90 bytes.
//   - On the leader: 80 bytes per message in flight, and 40 bytes per message that waits for a
//     timer.
//
// Once the internal tables have grown, there are no per-message allocations.
//
// # Rejected
//
//   - A message store separate from the log: every message would be written twice.
//   - Replicating leases: every delivery would need a log entry. Instead, messages in flight are
//     redelivered after the leader fails.
//   - A single committed offset per group: one slow message would cause the redelivery of all
//     messages acknowledged after it.
//   - Settling non-matching messages only when the group reaches them: an offline group would
//     retain the messages of all other groups.
package partition
