package millrace

import (
	"context"
	"io"
	"time"

	"github.com/millrace-mq/millrace/internal/node/storage"
)

// ErrBackupInProgress is returned by [Node.Backup] while another backup of the node is running.
var ErrBackupInProgress = storage.ErrBackupRunning

// ErrIncomplete is returned by [Restore] and [Recover] if some queues or sessions existed only on
// nodes whose data is not available.
var ErrIncomplete = storage.ErrIncomplete

// Backup writes a backup of the node's data to w, in the format that [Restore] reads. The backup is
// crash-consistent: it holds what a power loss would have left at one instant during the call. The
// node keeps serving clients during the backup, and a slow w never delays them. Backup returns
// early if ctx is done or w fails.
//
// In a cluster, the backup includes messages acknowledged by any node. If this node lacks a replica
// of some data, Backup fails unless partial is true. A partial backup must be restored together
// with backups of other nodes.
func (n *Node) Backup(ctx context.Context, w io.Writer, partial bool) error {
	return n.inner.Backup(ctx, w, partial)
}

// BackupInfo describes a backup.
type BackupInfo struct {
	Node     string    `json:"node"`     // name of the node that wrote the backup
	Millrace string    `json:"millrace"` // Millrace version that wrote the backup
	Time     time.Time `json:"time"`     // when the backup was made
	Files    int       `json:"files"`    // number of files
	Bytes    int64     `json:"bytes"`    // total size of the restored files
	// Lacks is the number of the cluster's Raft logs that are missing from this backup. The missing
	// logs must be restored from backups of other nodes.
	Lacks int `json:"lacks,omitempty"`
	// Unconfirmed is the number of Raft logs that had no quorum during the backup. The backup may
	// lack the latest writes to these logs.
	Unconfirmed int `json:"unconfirmed,omitempty"`
	// Emptied names the queues that a restore has left without messages, because a standby was
	// copying them during its partial backup.
	Emptied []string `json:"emptied,omitempty"`
}

// VerifyBackup reads and verifies an entire backup as [Restore] does, but writes nothing. If
// progress is not nil, it is called repeatedly with the bytes processed so far and the total.
func VerifyBackup(r io.Reader, progress func(done, total int64)) (*BackupInfo, error) {
	info, err := storage.VerifyBackup(r, progress)
	return (*BackupInfo)(info), err
}

// Restore restores the backup in r to dir, which can then be used as Config.Node.DataDir. The
// directory must be empty or not exist, and nothing is left in it after an error. The progress
// callback works as in [VerifyBackup].
//
// Restoring the backup of a cluster node creates the first node of a new cluster. Pass backups of
// other nodes as the final arguments to supply any data that is missing from r. Restore returns
// [ErrIncomplete] if some data is in none of the backups.
//
// The restored node continues the original: its inbound connectors take over their sessions and
// consumer groups. Stop the original first, or use [RestoreDrill].
func Restore(r io.Reader, dir string, progress func(done, total int64), others ...io.Reader) (*BackupInfo, error) {
	info, err := storage.Restore(r, dir, false, progress, others...)
	return (*BackupInfo)(info), err
}

// RestoreDrill is like [Restore], for a copy that runs next to the original. It runs no connectors.
func RestoreDrill(r io.Reader, dir string, progress func(done, total int64), others ...io.Reader) (*BackupInfo, error) {
	info, err := storage.Restore(r, dir, true, progress, others...)
	return (*BackupInfo)(info), err
}

// Recover converts the data directory of a stopped node so that the node becomes the first node of
// a new cluster. Use it when the node's peers are permanently lost. Acknowledged messages that had
// not been replicated to this node are lost. If the node lacks a replica of some data, Recover
// returns [ErrIncomplete] and changes nothing, unless the incomplete argument is true.
func Recover(dir string, incomplete bool) error { return storage.Recover(dir, incomplete) }

// A DataReport is the result of [CheckData].
type DataReport struct {
	Dir    string `json:"dir"`    // the data directory
	Format int    `json:"format"` // its format version
	// Log counts the contents of the write-ahead log.
	Log struct {
		Segments     int   `json:"segments"`
		FreeSegments int   `json:"free_segments"`
		Records      int   `json:"records"`
		Bytes        int64 `json:"bytes"`
		Groups       int   `json:"groups"`
		// Interrupted reports whether the last write is incomplete, as after a crash. The node
		// discards that write, which was never acknowledged.
		Interrupted bool `json:"interrupted"`
	} `json:"log"`
	State    *StateReport  `json:"state,omitempty"` // nil if there is no session store
	Problems []DataProblem `json:"problems"`        // empty if the directory is intact
}

// A StateReport counts the contents of the store for sessions and retained messages. It excludes
// changes that are only in the write-ahead log.
type StateReport struct {
	Tables        int64 `json:"tables"`
	Bytes         int64 `json:"bytes"`
	Sessions      int   `json:"sessions"`
	Subscriptions int   `json:"subscriptions"`
	Messages      int   `json:"messages"`
	Retained      int   `json:"retained"`
}

// A DataProblem describes damage that [CheckData] found.
type DataProblem struct {
	File string `json:"file"` // path relative to DataReport.Dir
	// Offset is the byte offset of the damage. It is nil if the whole file is affected, or if the
	// text in the What field already includes the position.
	Offset *int64 `json:"offset,omitempty"`
	What   string `json:"what"` // description of the damage
}

// CheckData verifies the data directory of a stopped node without modifying it. Damage is listed in
// the report. An error means that the check could not run, for example because the directory is
// missing or in use.
func CheckData(dir string) (*DataReport, error) {
	r, err := storage.Check(dir)
	if r == nil {
		return nil, err
	}
	report := &DataReport{Dir: r.Dir, Format: r.Format, Log: r.Log, State: (*StateReport)(r.State), Problems: []DataProblem{}}
	for _, p := range r.Problems {
		report.Problems = append(report.Problems, DataProblem(p))
	}
	return report, err
}
