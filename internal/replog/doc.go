// Package replog keeps replicated logs: one Raft group per queue partition or
// state shard, all groups of a node over one shared write-ahead log.
//
// # What a user of the package sees
//
// A group is a log of entries that all its replicas agree on. An entry is a
// batch of commands: bytes that someone proposed. Each replica hands the
// entries, once committed, to its StateMachine in the order of their indexes.
// Whoever proposed a command on the leader gets an Outcome with its position,
// (Index, Command), and what the machine answered.
//
// The log is the store: a machine that holds messages does not copy them. It
// remembers positions, reads them back with Group.Read, and says with Floor
// which entries it no longer needs. Its own state (cursors, settled offsets,
// deduplication) it gives as a snapshot now and then; after a restart it gets
// the newest snapshot back and then every entry after it.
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
// # Promises
//
//   - An Outcome without error was committed: it is on disk on as many
//     replicas as the group's AckMode says, and will be applied by every replica.
//   - An Outcome whose error is Refused was not stored and never will be.
//   - ErrUnknown is neither: the command may turn up once, or never.
//   - Apply sees each index once between two Restores, in order, without holes.
//   - Term, vote and entries are on disk before anyone is told of them.
//   - A replica that must read an entry and cannot ends, and the log of its node
//     with an error that names the place: it neither guesses nor skips.
//
// # Who runs what
//
// A Host has a small fixed number of workers. A group is in the run queue of
// the host while it has input (proposals, messages, finished writes, ticks) and
// is run by one worker at a time, so neither raft nor the machine sees two
// goroutines. An idle group costs memory only: it is not ticked. Liveness is a
// matter between nodes, not groups: NodeDown tells a host that a node died, and
// the groups that node led elect another leader; see election.go. Groups that have
// unfinished business (a proposal not committed everywhere, an election, a change of
// members) are ticked until it is done. Where very many are busy, those in which all is well get
// fewer ticks and turns; see pace.go.
//
// A start restores all machines from their snapshots and then gives them the entries since, with
// one pass over the shared log; see replay.go.
//
// The raft core runs with AsyncStorageWrites. A leader that is the only replica writes its entries
// by itself and tells raft afterwards: see singlereplica.go.
//
// # Rejected
//
//   - A log for each group: a sync for each, where all groups of a node can share one.
//   - A clock for each group: thousands of idle groups would keep a node busy.
//   - Each group reading the shared log when it starts: minutes and gigabytes for 300,000 small
//     messages over 200 queues.
//   - Every entry through raft: with 1000 partitions and no other replica that was a third of the
//     processor time, and nothing to decide.
//   - A limit to the entries that a node has on their way, so that groups gather in a line: twice
//     the commands in an entry, no clear gain, and a slow disk would be waited for several times.
package replog
