// Package replog implements replicated logs. Each queue partition or session shard is one Raft
// group, and all groups on a node share one write-ahead log (WAL).
//
// # Overview
//
// A group is a log of entries that all its replicas agree on. An entry is a batch of commands, and
// a command is an opaque byte string passed to Group.Propose. Each replica applies committed
// entries to its StateMachine in index order. Commands are proposed on the leader, and the proposer
// receives an Outcome with the command's position (Index, Command) and the state machine's result.
//
// The log is also the message store. A state machine that holds messages does not copy them. It
// records their positions, reads them back with Group.Read, and reports through Floor which entries
// it no longer needs. Its own state (cursors, settled offsets, deduplication) is saved in periodic
// snapshots. After a restart it is restored from the newest snapshot, and all later entries are
// applied again.
//
//	                 Propose                                  Outcome
//	                    |                                        ^
//	              +-----v------+   entries   +-------+  synced   |
//	              | group:     |-----------> | wal   |-------+   |
//	peers <-----> | raft core  |             +-------+       |   |
//	 Transport    |            |<----------------------------+   |
//	              |            |  committed  +--------------+    |
//	              |            |-----------> | StateMachine |----+
//	              +------------+             +--------------+
//
// # Guarantees
//
//   - An Outcome without an error means that the command is on disk on as many replicas as the
//     group's AckMode requires. Every replica will apply the command, except that under ModeLeader
//     a failover can lose it.
//   - If Refused reports true for an Outcome's error, the command was not stored and never will be.
//   - ErrUnknown means that the command may be applied once or not at all.
//   - Between two calls to Restore, Apply receives each entry once, in order and without gaps.
//   - The term, the vote and entries are on disk before they are acknowledged to another replica or
//     a proposer.
//   - A replica never guesses or skips an entry that it cannot read. It stops, and fails the node's
//     WAL with an error that identifies the location. The exception is a leader that reads the
//     entry for a lagging follower from a repairable WAL: it retries the read until the entry is
//     repaired.
//
// # Concurrency
//
// A Host has a small, fixed number of workers. A group is in the host's run queue while it has
// input (proposals, messages, completed writes, ticks). A worker processes that input in one step,
// called a turn. Only one worker at a time runs a group, so neither Raft nor the state machine is
// called concurrently.
//
// An idle group is not ticked and costs only memory. Failures are detected between nodes, not per
// group: after NodeDown reports a dead node, the groups that it led elect new leaders (see
// election.go). A group with pending work, such as a proposal that is not committed everywhere, an
// election or a membership change, is ticked until that work is done. When many groups are busy,
// the healthy ones get fewer ticks and turns (see pace.go).
//
// At startup, all state machines are restored from their snapshots. The later entries are then
// applied in a single pass over the shared WAL (see replay.go).
//
// Raft runs with AsyncStorageWrites. A leader that is the only replica writes its entries directly
// and informs Raft afterwards (see singlereplica.go).
//
// # Rejected
//
//   - One WAL per group: each group would need its own sync, whereas a shared WAL needs one for the
//     whole node.
//   - One timer per group: thousands of idle groups would keep a node busy.
//   - Each group reading the shared WAL separately at startup: this takes minutes and reads
//     gigabytes for 300,000 small messages in 200 queues.
//   - Passing every entry through Raft: with 1000 single-replica partitions this uses a third of
//     the CPU time, although no consensus is needed.
//   - Limiting the entries in flight per node, so that waiting groups batch more commands: this
//     doubles the commands per entry but brings no clear gain. On a slow disk, a proposal would
//     also have to wait for several writes.
package replog
