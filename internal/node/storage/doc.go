// Package storage opens and closes a node's persistent state in the correct order: the data
// directory, the session store, the write-ahead log, cluster membership, and the replicated logs of
// queues and sessions. Storage.Backup backs up all of it while the node is running. Damaged data
// is repaired in place (damage.go) or by rebuilding the node from its peers (rebuild.go).
//
// Restore, Recover and Check operate on the data directory of a stopped node.
package storage
