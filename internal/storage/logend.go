package storage

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/internal/wal"
)

// logEndText is what datadir.LogEnd says: the log's number, and the segment and offset that it had
// reached.
const logEndText = "log %016x reached segment %d, offset %d\n"

// knownOfLog gathers what the folder says of its log outside of it: how far it had reached, and
// what was applied from it.
func knownOfLog(d *datadir.Dir, applied func(shard int) uint64) (wal.ExpectedEnd, error) {
	known := wal.ExpectedEnd{Applied: make(map[uint64]uint64, sessionstore.Machines)}
	first := 0
	if _, err := d.Read(datadir.NodesFile); err == nil {
		first = sessionstore.Shards // their state can come from other nodes, before the log of it
	}
	for i := first; i < sessionstore.Machines; i++ {
		known.Applied[catalog.FirstShard+uint64(i)] = applied(i)
	}
	text, err := d.Read(datadir.LogEnd)
	if errors.Is(err, vfs.ErrNotExist) {
		return known, nil // a new folder, a restored one, or one of an earlier version
	}
	if err != nil {
		return known, err
	}
	end := &known.End
	if _, err := fmt.Sscanf(text, logEndText, &end.Log, &end.Epoch, &end.Offset); err != nil {
		return known, fmt.Errorf("%s is damaged: it says %q", datadir.LogEnd, text)
	}
	return known, nil
}

// noteLogEnd has the next start know how far the log has reached. On a full disk what was noted
// before stays, which is true too.
func noteLogEnd(d *datadir.Dir, end wal.Position) error {
	err := d.Write(datadir.LogEnd, fmt.Sprintf(logEndText, end.Log, end.Epoch, end.Offset))
	if errors.Is(err, vfs.ErrNoSpace) {
		return nil
	}
	return err
}

// Explained says what to do about an error of the data folder.
func Explained(err error) error {
	if errors.Is(err, wal.ErrCorrupt) {
		return fmt.Errorf("%w\nThe node does not start on damaged data, and has changed nothing. Keep the folder as it is; `millrace data check` lists all the damage. "+
			"Put the missing or older file back if you have it, or restore a backup to another folder", err)
	}
	return err
}
