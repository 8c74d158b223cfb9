package wal

import (
	"errors"
	"fmt"
)

var (
	// ErrClosed is returned after Close.
	ErrClosed = errors.New("wal: the log is closed")
	// ErrFailed wraps the disk error that stopped the log permanently. The log accepts no more
	// updates, and the node must shut down.
	ErrFailed = errors.New("wal: stopped by a disk error")
	// ErrCompacted is returned for an entry that compaction has dropped; see CompactionPoint.
	ErrCompacted = errors.New("wal: entry was compacted")
	// ErrUnavailable is returned for an index after the last entry on disk.
	ErrUnavailable = errors.New("wal: the requested entry is not on disk yet")
	// ErrNoSnapshot is returned if the Raft group has no snapshot.
	ErrNoSnapshot = errors.New("wal: the Raft group has no snapshot")
	// ErrNoGroup is returned for a Raft group that was never appended to or was removed.
	ErrNoGroup = errors.New("wal: no such Raft group")
	// ErrGap is returned for an update that is not contiguous with its group's log. It indicates a
	// bug in the caller.
	ErrGap = errors.New("wal: the update would leave a gap in the log")
	// ErrTooLarge is returned for an entry that exceeds Options.MaxEntry.
	ErrTooLarge = errors.New("wal: entry too large")
	// ErrFormat is returned if the files have a format that this version does not support.
	ErrFormat = errors.New("wal: unsupported file format")
	// ErrCorrupt matches every CorruptError in errors.Is.
	ErrCorrupt = errors.New("wal: corrupt")
)

// CorruptError describes damaged or unreadable log data, and its location.
type CorruptError struct {
	File   string
	Offset int64
	What   string
	Cause  error // the I/O error, if the data could not be read
}

func (e *CorruptError) Error() string {
	if e.File == "" {
		return "wal: corrupt: " + e.What
	}
	return fmt.Sprintf("wal: corrupt: %s at offset %d: %s", e.File, e.Offset, e.What)
}

// Unwrap returns the underlying I/O error, if any.
func (e *CorruptError) Unwrap() error { return e.Cause }

// Is reports whether target is ErrCorrupt.
func (e *CorruptError) Is(target error) bool { return target == ErrCorrupt }
