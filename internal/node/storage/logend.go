package storage

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// logEndText is the on-disk format of the datadir.LogEnd file: the log's ID, and the segment and
// offset of its end.
const logEndText = "log %016x reached segment %d, offset %d\n"

// expectedLogEnd returns how far the write-ahead log must extend, so that a truncated log can be
// detected. The log must reach the position saved in the LOG-END file. It must also contain the
// last entry that each session shard has applied, whose index the function applied returns.
func expectedLogEnd(d *datadir.Dir, applied func(shard int) uint64) (wal.ExpectedEnd, error) {
	known := wal.ExpectedEnd{Applied: make(map[uint64]uint64, sessionstore.Machines)}
	first := 0
	if _, err := d.Read(datadir.NodesFile); err == nil {
		// In a cluster, do not check the replicated session shards. Such a shard may legitimately
		// be ahead of the local log if its state was copied from a peer.
		first = sessionstore.Shards
	}
	for i := first; i < sessionstore.Machines; i++ {
		known.Applied[catalog.FirstShard+uint64(i)] = applied(i)
	}
	text, err := d.Read(datadir.LogEnd)
	if errors.Is(err, vfs.ErrNotExist) {
		return known, nil // the directory is new or restored
	}
	if err != nil {
		return known, err
	}
	end := &known.End
	if _, err := fmt.Sscanf(text, logEndText, &end.Log, &end.Epoch, &end.Offset); err != nil {
		return known, fmt.Errorf("%s is damaged: unexpected contents %q", datadir.LogEnd, text)
	}
	return known, nil
}

// saveLogEnd records the end of the log for the next start. A full disk is not an error, because
// the previously saved position is still a valid lower bound.
func saveLogEnd(d *datadir.Dir, end wal.Position) error {
	err := d.Write(datadir.LogEnd, fmt.Sprintf(logEndText, end.Log, end.Epoch, end.Offset))
	if errors.Is(err, vfs.ErrNoSpace) {
		return nil
	}
	return err
}

// WithRecoveryHint appends recovery instructions to a wal.ErrCorrupt. It returns other errors
// unchanged.
func WithRecoveryHint(err error) error {
	if errors.Is(err, wal.ErrCorrupt) {
		return fmt.Errorf("%w\nThe node cannot start because its data is damaged. No data has been changed. Do not modify the data directory; run `millrace data check` to list all damage. "+
			"If you have an intact copy of the missing or outdated file, put that copy back. Otherwise, restore a backup to a new directory", err)
	}
	return err
}
