package storage

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// unacknowledgedSyncDelay is how long a standalone node may leave writes unsynced that no
// acknowledgement waits for.
const unacknowledgedSyncDelay = 10 * time.Second

// journalInterval is how often a typical file system commits its journal while a file is written.
// Syncs that are further apart each cause a commit, whether or not their blocks were zeroed.
const journalInterval = 5 * time.Second

// chooseSyncPolicy returns the file system of the write-ahead log and its wal.Options.SyncDelay.
//
// A cluster node syncs every write, because even a group with one replica can gain a second one
// that would then have entries which the first has lost.
func (s *Storage) chooseSyncPolicy(c *config.Storage) (vfs.FS, time.Duration) {
	switch {
	case s.clustered:
		return s.fs, 0
	case c.SyncInterval > 0:
		return vfs.BufferWrites(s.fs), c.SyncInterval
	}
	return s.fs, unacknowledgedSyncDelay
}

// storeHeldTimeout limits how long storeHeld waits for a slow disk.
const storeHeldTimeout = 3 * time.Second

// storeHeld writes the retained messages that the session store is coalescing or retrying to the
// log. These have no guarantee, so a timeout is not an error.
func (s *Storage) storeHeld(ctx context.Context) error {
	if s.Sessions == nil || s.Sessions.Set == nil || s.Err() != nil || s.WAL.Full() {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, storeHeldTimeout)
	defer cancel()
	err := s.Sessions.Set.StoreHeld(limited)
	if local := s.Sessions.Local; err == nil && local != nil {
		err = local.StoreHeld(limited)
	}
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}
