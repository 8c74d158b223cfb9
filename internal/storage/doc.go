// Package storage is what a node keeps in its data folder, opened and closed in the right order:
// the folder, the applied state of sessions, the shared log, the node's place in its cluster, and
// the replicated logs of queues and sessions. Storage.Backup saves all of it while the node serves.
//
// Restore, Recover and Check are for the folder of a node that does not run.
package storage
