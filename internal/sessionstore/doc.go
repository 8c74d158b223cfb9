// Package sessionstore keeps what clients find again after a restart: sessions with their
// subscriptions, the messages in flight and waiting, packet identifiers of QoS 2, and retained
// messages.
//
// It is divided into Shards, by the hash of the client identifier or, for retained messages, of the
// topic. A shard is a log of commands (port ShardLog; in a node a replicated log of package replog)
// and the state that they lead to, which a Machine gathers and the Store writes to tables of Pebble
// now and then (flushtables.go). The memory of the broker is what is served from; Pebble is read
// when the node starts, and by nobody else.
//
//	broker          Shard                         log                 Machine
//	  | Keep, Drop,   |                            |                     |
//	  | Subscribe...  |                            |                     |
//	  |-------------->| open proposal              |                     |
//	  |   FlushDue    |                            |                     |
//	  |-------------->|----- Propose(commands) --->| append, fsync       |
//	  |               |                            |---- Add, Commit --->| gathered, for Pebble
//	  |<-- Done ------|<-------- Proposed ---------|                     |
//
// # Promises
//
//   - Commands of a shard are in the log in the order in which its methods were called, so what is
//     decided under one lock is found again in that order.
//   - CommitWaiter.Done without an error means that everything the waiter was given to is on disk.
//   - The log is needed only from the entry after Store.Durable on: the index of the last entry of
//     a shard is in Pebble, in the same batch as what the entries did. Machine skips what it has.
//   - A proposal that was refused (disk full) has stored nothing that somebody waits for; what
//     takes away, or lets a client come (Drop, End, Subscribe, ...) is proposed again until it
//     succeeds.
//   - Any other failure of the log or of Pebble is final: ShardSet.Failed says so, and nothing is
//     acknowledged any more.
//
// # Batches
//
// What one turn of a loop appends to a shard goes into one proposal, and while some are under way
// what comes is gathered into the next, so that the cost per command falls as load grows. What
// nobody is promised rests for a moment before that (CommitWaiters.Rests). A message for several
// sessions of a shard is in a proposal once, and in Pebble once if there is more than one. A large
// message, or one for many shards, is a MessageBlob: written once for all of them (messageblob.go).
//
// # Numbers
//
// Each shard counts sessions and messages with one counter that never goes back, also across
// restarts. A session has a new number each time it begins anew, so that what is left of an earlier
// one is never taken for its own.
//
// # Exactly once
//
// A message of QoS 2 from a durable session concerns two shards and more: that of the publisher,
// which must know the packet identifier, and those of the receivers. First the publisher's shard
// takes the identifier and the message (Take, which gives it a place in a lane of the shard's
// outbox). From then on it is the node's. Then it is routed: every receiver's shard writes, in one
// proposal with all that the message does to the shard, that this place of this lane has been here
// (OutboxOrigin). Queues that are to have it are given its place too, and keep repeats out by
// themselves, with the help of Floor. At last the outbox forgets it (Sent). After a crash whatever
// is still in the outbox is routed again, but not into shards that have seen it. One number per
// lane suffices for that, since a lane belongs to one loop, which routes its messages in the order
// of their places: the waiters of a shard are told in the order of its commands.
//
// A member of a group has a place of its own for what it gets for the group (OutboxOrigin.OfGroup).
// So the shards of all members can be asked whether one of them has a message (Delivered) before
// another one is given it.
//
// In a cluster messages come from other nodes too, and from several at once: from one that died or
// stood still, and from its successor. So a shard remembers each place down to the floor of the
// lane, below which nothing comes again. Whoever takes a place first holds the proposal open until
// the message is in it.
//
// The bytes are drawn in docs/format-state.md.
//
// # Rejected
//
//   - A key in a memtable of Pebble for each change: nobody reads it before a restart, and the log
//     has it. Commands are gathered and written in large batches, with half the memory.
//   - The message in the log of each shard that needs it, whatever its size: 10 MB for 200 sleeping
//     sessions wrote 2.6 GB. See messageblob.go.
//   - Retained messages in all 64 shards: four times as many proposals, which cost more than what
//     is in them.
package sessionstore
