// Package ownership connects the shards of durable sessions to their replicated logs, and tracks
// which node serves each shard. The leader of a shard's Raft group is the owner of its sessions.
//
// A ShardMachine is one shard of the session store, acting as the state machine of a Raft group. A
// standalone node has a ShardMachine for each shard and leads all of their Raft groups. In a
// cluster, Owners makes the broker open and close shards as leadership changes, and tells the
// broker which nodes serve the other shards.
package ownership
