package sessionstore

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// newCorruptionHandler returns Pebble's callback for a table that is missing or has a bad checksum.
// The callback marks the store as failed. If the store has already failed, the callback sleeps
// briefly. This avoids a busy loop, because Pebble retries a failed compaction immediately.
func (s *Store) newCorruptionHandler(report func(*CorruptError)) func(pebble.DataCorruptionInfo) {
	var once sync.Once
	return func(info pebble.DataCorruptionInfo) {
		if s.Err() != nil {
			time.Sleep(firstPause)
		}
		err := &CorruptError{File: path.Base(info.Path), What: info.Details.Error()}
		if report != nil {
			once.Do(func() { report(err) })
		}
		s.fail(err)
	}
}

// classifyOpenError converts an error of pebble.Open to a CorruptError if a file is damaged,
// missing or truncated. Pebble has no error value for a truncated file, so that case is detected
// from the error text.
func classifyOpenError(err error) error {
	if pebble.IsCorruptionError(err) || errors.Is(err, fs.ErrNotExist) || strings.Contains(err.Error(), "object size mismatch") {
		return &CorruptError{What: err.Error()}
	}
	return err
}

// Scrub verifies the checksums of all tables, bypassing the block cache. It returns a CorruptError
// for the first damaged table, but does not fail the store. The callback pace receives the size in
// bytes of each read. It may block to slow the scrub down, or return an error to abort it. Scrub
// must return before Close is called.
func (s *Store) Scrub(pace func(bytes int64) error) error {
	levels, err := s.db.SSTables()
	if err != nil {
		return err
	}
	var names []string
	for _, table := range slices.Concat(levels...) {
		names = append(names, table.BackingSSTNum.String()+".sst")
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		switch err := s.verifyTable(name, pace); {
		case err == nil, errors.Is(err, fs.ErrNotExist): // a compaction has replaced the table
		case pebble.IsCorruptionError(err), errors.Is(err, syscall.EIO):
			return &CorruptError{File: name, What: err.Error()}
		default:
			return err
		}
	}
	return nil
}

func (s *Store) verifyTable(name string, pace func(int64) error) error {
	f, err := s.fs.Open(s.fs.PathJoin(s.dir, name))
	if err != nil {
		return err
	}
	var options pebble.Options
	options.EnsureDefaults()
	var r *sstable.Reader
	readable, err := sstable.NewSimpleReadable(pacedFile{f, pace})
	if err == nil {
		r, err = sstable.NewReader(context.Background(), readable, options.MakeReaderOptions())
	}
	if err != nil {
		_ = f.Close() // the file was only read
		return err
	}
	defer r.Close()
	return r.ValidateBlockChecksums()
}

// pacedFile limits the rate at which a file is read.
type pacedFile struct {
	vfs.File
	pace func(bytes int64) error
}

// ReadAt implements io.ReaderAt.
func (f pacedFile) ReadAt(b []byte, off int64) (int, error) {
	if err := f.pace(int64(len(b))); err != nil {
		return 0, err
	}
	return f.File.ReadAt(b, off)
}

// MoveStore durably renames the directory of a store that is not open. The new path must have the
// same parent. A missing store is not an error.
func MoveStore(o StoreOptions, to string) error {
	disk := o.pebbleOptions().FS
	if _, err := disk.Stat(o.Dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := disk.Rename(o.Dir, to); err != nil {
		return err
	}
	parent, err := disk.OpenDir(disk.PathDir(to))
	if err != nil {
		return err
	}
	return errors.Join(parent.Sync(), parent.Close())
}

// DeleteStore deletes the store in o.Dir in one step. It must not be open.
func DeleteStore(o StoreOptions) error {
	deleted, disk := o.Dir+".deleted", o.pebbleOptions().FS
	if err := disk.RemoveAll(deleted); err != nil {
		return err
	}
	if err := MoveStore(o, deleted); err != nil {
		return err
	}
	return disk.RemoveAll(deleted)
}

// IsEmpty reports whether the tables have no session and no retained message.
func (s *Store) IsEmpty() (bool, error) {
	errFound := errors.New("found")
	for shard := range s.machines {
		for _, kind := range []byte{kindSession, kindRetained} {
			if err := s.scan(shard, kind, func(_, _ []byte) error { return errFound }); errors.Is(err, errFound) {
				return false, nil
			} else if err != nil {
				return false, err
			}
		}
	}
	return true, nil
}
