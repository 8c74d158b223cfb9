package storage

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// unacknowledgedSyncDelay is how long a standalone node may delay syncing a write if no
// acknowledgement depends on that write.
const unacknowledgedSyncDelay = 10 * time.Second

// journalInterval is how often a typical file system commits its journal while a file is being
// written. If syncs are further apart than this, every sync causes a journal commit, even if the
// file's blocks were zeroed in advance.
const journalInterval = 5 * time.Second

// chooseSyncPolicy returns the file system and the wal.Options.SyncDelay to use for the write-ahead
// log.
//
// A cluster node syncs every write, even for a Raft group with only one replica. Such a group can
// gain a second replica later. If the first replica then lost unsynced entries that it had already
// sent to the second, the two replicas would diverge.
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

// storeHeld writes pending retained messages to the log. The session store holds such messages in
// memory in order to coalesce updates or to retry a write. They have no durability guarantee, so a
// timeout is not an error.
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
