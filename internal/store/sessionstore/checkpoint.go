package sessionstore

import (
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Checkpoint is a point-in-time copy of the tables in a separate directory. It consists of hard
// links, so it uses extra disk space only after the store replaces the original files.
type Checkpoint struct {
	fs    vfs.FS
	dir   string
	names []string
}

// Checkpoint creates a checkpoint in dir, which must be on the same file system and must not exist.
//
// It then calls the function passed as log. That function should capture the write-ahead log,
// including all entries that were appended before the call. Until the function returns, neither
// Store.Durable nor any snapshot advances past the checkpoint, so entries that are newer than the
// checkpoint cannot be deleted from the write-ahead log. The captured log therefore has every entry
// that the checkpoint lacks.
//
// No tables are written during the call. Applying entries blocks only if the buffer limit is
// reached; see StoreOptions.FlushThreshold.
func (s *Store) Checkpoint(dir string, log func() error) (*Checkpoint, error) {
	c := &Checkpoint{fs: s.fs, dir: dir}
	s.flush.lock()
	defer s.flush.unlock()
	if err := s.db.Checkpoint(dir); err != nil {
		return nil, fmt.Errorf("session store: failed to create a checkpoint: %w", err)
	}
	err := log()
	if err == nil {
		c.names, err = c.fs.List(dir)
	}
	if err != nil {
		return nil, errors.Join(err, c.Remove())
	}
	return c, nil
}

// RemoveCheckpoint removes the files that an interrupted checkpoint left in dir.
func RemoveCheckpoint(o StoreOptions, dir string) error {
	return (&Checkpoint{fs: o.pebbleOptions().FS, dir: dir}).Remove()
}

// Remove deletes the checkpoint directory. A missing directory is not an error.
func (c *Checkpoint) Remove() error { return c.fs.RemoveAll(c.dir) }

// CheckpointFile describes one file of a Checkpoint.
type CheckpointFile struct {
	Name string // base name
	Size int64  // in bytes
	Open func() (io.ReadCloser, error)
}

// Files returns the files of the checkpoint.
func (c *Checkpoint) Files() ([]CheckpointFile, error) {
	files := make([]CheckpointFile, 0, len(c.names))
	for _, name := range c.names {
		whole := c.fs.PathJoin(c.dir, name)
		info, err := c.fs.Stat(whole)
		if err != nil {
			return nil, fmt.Errorf("session store: %w", err)
		}
		open := func() (io.ReadCloser, error) { return c.fs.Open(whole, vfs.SequentialReadsOption) }
		files = append(files, CheckpointFile{Name: name, Size: info.Size(), Open: open})
	}
	return files, nil
}
