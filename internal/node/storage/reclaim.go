package storage

import (
	"context"
	"log/slog"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
)

const (
	// reclaimDelay is how long the session store must go without a large flush before its obsolete
	// data is freed. Under a higher load, the stores free space by themselves.
	reclaimDelay = 2 * time.Second
	// minReclaimedLog is the size in bytes below which a shard's log is left as it is.
	minReclaimedLog = 64 << 10
)

// keepReclaiming frees the disk space of replaced retained messages and delivered session messages
// after each burst of writes. It returns when the storage is closed or has failed.
func (s *Storage) keepReclaiming(log *slog.Logger) {
	ctx, tables := s.healer.ctx, s.Sessions.Tables
	var due <-chan time.Time
	for tables.Err() == nil {
		select {
		case <-ctx.Done():
			return
		case <-tables.Flushed():
			due = time.After(reclaimDelay)
		case <-due:
			if err := s.reclaimSessions(ctx); err != nil && ctx.Err() == nil {
				log.Warn("failed to free the disk space of obsolete session data", "error", err)
			}
		}
	}
}

// reclaimSessions writes the session store's buffered commands to tables, discards them from the
// logs of the unreplicated shards, and compacts the tables. Replicated shards keep their logs for
// lagging followers.
func (s *Storage) reclaimSessions(ctx context.Context) error {
	tables := s.Sessions.Tables
	// Do not wait for the flush after ctx is done, because it blocks while the disk is full.
	flushed := make(chan error, 1)
	go func() { flushed <- tables.Sync() }() // exits when the flush completes or the store fails
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case err := <-flushed:
		if err != nil {
			return err
		}
	}
	for i, shard := range s.Sessions.shards {
		g := s.logs.Group(catalog.FirstShard + uint64(i))
		if shard != nil && g != nil && g.MeasureLog(0).Bytes >= minReclaimedLog {
			g.ForceCompaction()
			g.AwaitTurn()
		}
	}
	if err := s.WAL.Sync(); err != nil { // a compaction takes effect with the next write
		return err
	}
	return tables.Compact(ctx, s.WAL.FreeBytes()-s.minFree)
}
