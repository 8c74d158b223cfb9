package storage

import (
	"context"
	"log/slog"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
)

const (
	// reclaimDelay is the time from the session store's last large flush until its obsolete data is
	// freed. Each large flush restarts the delay. While large flushes keep occurring, the store
	// frees space as part of its normal operation.
	reclaimDelay = 2 * time.Second
	// burstBytes is the volume of commands within reclaimDelay that shows that a burst continues.
	// Without this check, each reclaim would cause the next one under a steady load.
	burstBytes = 256 << 10
	// minReclaimedLog is the minimum size in bytes that a shard's log must have for its space to be
	// reclaimed.
	minReclaimedLog = 64 << 10
)

// keepReclaiming frees the disk space of replaced retained messages and delivered session messages
// after each burst of writes. It returns when the storage is closed or has failed.
func (s *Storage) keepReclaiming(log *slog.Logger) {
	ctx, tables := s.healer.ctx, s.Sessions.Tables
	var due <-chan time.Time
	var buffered int64 // when the delay began
	for tables.Err() == nil {
		select {
		case <-ctx.Done():
			return
		case <-tables.Flushed():
			due, buffered = time.After(reclaimDelay), tables.Buffered()
		case <-due:
			if now := tables.Buffered(); now-buffered >= burstBytes {
				due, buffered = time.After(reclaimDelay), now
			} else if err := s.reclaimSessions(ctx); err != nil && ctx.Err() == nil {
				log.Warn("failed to free the disk space of obsolete session data", "error", err)
			}
		}
	}
}

// reclaimSessions writes the session store's buffered commands to tables, discards those commands
// from the logs of the unreplicated shards, and compacts the tables. Replicated shards keep their
// logs, because lagging followers may need the entries.
func (s *Storage) reclaimSessions(ctx context.Context) error {
	tables := s.Sessions.Tables
	// The flush blocks while the disk is full. Run it on a separate goroutine, so that this
	// function can return when ctx is done.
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
