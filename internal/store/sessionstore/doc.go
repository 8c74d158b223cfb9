// Package sessionstore stores the MQTT state that must survive a restart: sessions, their
// subscriptions, in-flight and queued messages, QoS 2 packet identifiers, and retained messages.
//
// The state is divided into shards by the hash of the client identifier or, for retained messages,
// of the topic. Each shard has a log of commands (the ShardLog interface, implemented with package
// replog) and a Machine that applies them. The Machine buffers the applied commands, and the Store
// periodically writes them to Pebble tables; see flushtables.go. The broker serves clients from its
// own memory. Pebble is read to load or export a shard; see StoredSessions.
//
//	broker          Shard                         log                 Machine
//	  | Keep, Drop,   |                            |                     |
//	  | Subscribe...  |                            |                     |
//	  |-------------->| open proposal              |                     |
//	  |   FlushDue    |                            |                     |
//	  |-------------->|----- Propose(commands) --->| append, fsync       |
//	  |               |                            |---- Add, Commit --->| buffer for Pebble
//	  |<-- Done ------|<-------- Proposed ---------|                     |
//
// # Guarantees
//
//   - A shard's commands appear in the log in the order of the method calls. Changes made under one
//     lock are therefore recovered in the same order.
//   - When CommitWaiter.Done is called with a nil error, all commands that the waiter was
//     registered for are on disk.
//   - Log entries up to Store.Durable are no longer needed. The index of a shard's last applied
//     entry is written to Pebble in the same batch as the entries' effects, and the Machine skips
//     entries that it has already applied.
//   - If the log rejects a proposal, for example because the disk is full, none of its new messages
//     are stored. Commands that free space or let a client connect and consume (Drop,
//     DeleteSession, Subscribe and others) are retried until they succeed. Messages that the broker
//     has already admitted (see ShardSet.Full) are retried too, within the limit of ShardSet.Grow.
//   - Any other failure of the log or of Pebble is fatal: the ShardSet.Failed channel is closed,
//     and nothing more is acknowledged.
//
// # Batching
//
// All commands that one event loop turn appends to a shard go into one proposal. While a proposal
// is in flight, new commands accumulate in the next one, so the cost per command falls as the load
// grows. Commands on which no acknowledgement depends are delayed briefly to share a proposal; see
// CommitWaiters.MayDelay. A message for several sessions of a shard is stored once in the proposal
// and once in Pebble. A large message, or a message for many shards, is written once for all shards
// as a MessageBlob; see messageblob.go. In a cluster it is written once per shard; see blobcopy.go.
// A standalone node coalesces retained QoS 0 messages; see coalesce.go.
//
// # Session and message numbers
//
// Each shard numbers its sessions and messages from one counter that never decreases, even across
// restarts. A client that starts a new session gets a new session number, so leftover records of
// its earlier session are never attributed to the new one.
//
// # Exactly once
//
// A QoS 2 message from a durable session is stored in several shards: the publisher's shard, which
// stores the packet identifier, and the shards of the subscribers. It is processed in three steps:
//
//   - Shard.Post stores the packet identifier and the message in the outbox of the publisher's
//     shard. The message gets a position there (OutboxOrigin), which consists of a lane (one per
//     event loop) and a sequence number. From then on, the node is responsible for delivering it.
//   - The message is routed. Each subscriber's shard records the position in the same proposal as
//     the message itself. Queues that capture the message also receive the position, and use it
//     together with Shard.Floor to detect duplicates.
//   - Shard.Sent removes the message from the outbox.
//
// After a crash, messages that are still in the outbox are routed again, but not to shards that
// have recorded their position. On a single node, a shard needs to record only the highest sequence
// number of each lane. That is enough because the messages of a lane arrive in sequence order. One
// event loop routes all of them, each when the publisher's shard reports that it is on disk, and
// the shard makes these reports in command order.
//
// In a cluster, the messages of one lane can arrive from two nodes at once: a failed or stalled
// node and its successor. The highest sequence number is then not enough. Each lane has a floor,
// the lowest sequence number that may be sent again, and a shard records every position that it has
// seen at or above the floor. When the first copy of a message arrives, the shard marks its
// position as seen, and keeps the current proposal open until that copy has been added to it.
//
// The stored format is described in docs/internals/format-state.md.
//
// # Rejected
//
//   - Writing each change to a Pebble memtable: the data is not read before a restart, and the log
//     already has it. Buffering commands and writing them in large batches uses half the memory.
//   - Writing every message, whatever its size, to the log of each shard that needs it: a 10 MB
//     message for 200 offline sessions caused 2.6 GB of writes. See messageblob.go.
//   - Spreading retained messages over all 64 shards: this needs four times as many proposals, and
//     the fixed cost of a proposal exceeds the cost of its contents.
package sessionstore
