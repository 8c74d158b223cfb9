package storage

import (
	"errors"
	"iter"
	"path/filepath"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// ReadCatalog returns the catalog of a standalone node without modifying its data directory. It
// reads the whole log, and fails while a node uses the directory.
func ReadCatalog(dir string) (*catalog.Table, error) {
	folder, err := datadir.OpenReadOnly(vfs.OS{}, dir)
	if err != nil {
		return nil, err
	}
	table := catalog.Empty()
	machine := newCheckingCatalog(table)
	report, err := wal.Check(vfs.OS{}, filepath.Join(dir, datadir.Log), wal.ExpectedEnd{}, func(group uint64, s wal.Snapshot, after iter.Seq2[wal.Entry, error]) error {
		if group != catalog.Group {
			return nil
		}
		return errors.Join(replog.CheckSnapshot(s.Index, s.Data, machine.Restore), replog.CheckEntries(after, machine.Apply))
	})
	return table, errors.Join(append(report.Problems, err, folder.Close())...)
}
