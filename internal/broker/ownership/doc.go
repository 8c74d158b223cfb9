// Package ownership joins the shards of durable sessions to their replicated logs, and says which
// node serves which: the one that leads a shard's log is the owner of its sessions.
//
// A ShardMachine is one shard of the session store as the state machine of a raft group. A node
// that is alone has one for each shard, and leads them all. In a cluster Owners has the broker open
// and close shards as leaderships come and go, and tells it where the others are served.
package ownership
