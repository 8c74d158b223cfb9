package storage

import (
	"context"
	"log/slog"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/queues"
)

const (
	// reclaimInterval is the time between two checks for disk space that can be freed.
	reclaimInterval = time.Second
	// quietRate is the rate of log writes, in bytes per second, below which a node is quiet. Data
	// that is still needed on a quiet node is likely to stay so. It is then worth copying that data
	// in order to free the dead data around it.
	quietRate = 128 << 10
	// reclaimLogInterval is the time between two warnings about a step that keeps failing.
	reclaimLogInterval = time.Minute
	// maxRelocatedBytes and relocationTimeout limit the relocations of one step.
	maxRelocatedBytes, relocationTimeout = 64 << 20, 5 * time.Second
)

// reclaimer frees the disk space of dead data, which is data that is stored but not needed any
// more. Its decisions depend only on the amount of dead data, so it works without further writes,
// with any number of replicas, and after a failure. See docs/design/storage.md.
type reclaimer struct {
	*Storage
	log   *slog.Logger
	clock *clock.Clock
	// discardDead discards the dead entries of all Raft groups; see replog.Host.DiscardDead.
	discardDead func() (hasMore bool)
	// discarded is signaled when a step has made log entries dead.
	discarded chan struct{}
	flushes   int64 // of the session store, as last seen by freeTables
}

// startReclaimer starts one goroutine for each step, because each can wait for the space that
// another one frees. They run until the storage is closed.
func (s *Storage) startReclaimer(log *slog.Logger, c *clock.Clock, discardDead func() bool) {
	r := &reclaimer{Storage: s, log: log, clock: c, discardDead: discardDead, discarded: make(chan struct{}, 1)}
	s.healer.running.Go(func() { r.repeat("log", r.discarded, r.freeLog) })
	if s.Queues != nil {
		s.healer.running.Go(func() { r.repeat("queues", s.Queues.Wasteful(), r.relocate) })
	}
	if s.Sessions != nil {
		s.healer.running.Go(func() { r.repeat("sessions", nil, r.freeTables) })
	}
}

// reclaimStep frees what it can, and reports whether it may have more work without further writes.
type reclaimStep func(ctx context.Context, isQuiet bool) (hasMore bool, err error)

// repeat runs a step at each reclaimInterval, unless nothing can have changed, and on each signal.
func (r *reclaimer) repeat(store string, signals <-chan struct{}, step reclaimStep) {
	ctx, tick := r.healer.ctx, time.NewTicker(reclaimInterval)
	defer tick.Stop()
	defer r.clock.SlowWhenIdle(tick, reclaimInterval)()
	var appended int64
	var warnedAt time.Time
	tickedAt, isQuiet, hasMore := time.Now(), false, true
	for r.Err() == nil {
		select {
		case <-ctx.Done():
			return
		case <-signals:
		case <-tick.C:
			stats := r.WAL.Stats()
			bytes := stats.Written - stats.Copied - appended
			wasQuiet := isQuiet
			isQuiet = float64(bytes) < quietRate*time.Since(tickedAt).Seconds()
			appended, tickedAt = appended+bytes, time.Now()
			if bytes == 0 && wasQuiet && !hasMore && !r.WAL.Full() {
				continue
			}
		}
		var err error
		if hasMore, err = step(ctx, isQuiet); err != nil && ctx.Err() == nil && r.Err() == nil && time.Since(warnedAt) >= reclaimLogInterval {
			warnedAt = time.Now()
			r.log.Warn("failed to free disk space, retrying", "store", store, "error", err.Error())
		}
		hasMore = hasMore || err != nil
	}
}

// freeLog discards the dead entries and snapshots of all Raft groups, and frees their segments.
func (r *reclaimer) freeLog(_ context.Context, isQuiet bool) (hasMore bool, err error) {
	hasEntries := r.discardDead()
	hasSegments, err := r.WAL.FreeDead(isQuiet)
	return hasEntries || hasSegments, err
}

// freeTables frees the space of deleted sessions and their messages, and of old retained messages.
func (r *reclaimer) freeTables(ctx context.Context, isQuiet bool) (hasMore bool, err error) {
	tables := r.Sessions.Tables
	before := tables.Usage()
	tables.SetFreeSpace(r.WAL.FreeBytes() - r.minFree)
	hasMore, err = tables.Reclaim(ctx, isQuiet, r.WAL.Full())
	if flushes := tables.Flushes(); flushes != r.flushes || tables.Usage() != before {
		r.flushes = flushes
		wake.Signal(r.discarded)
	}
	return hasMore, err
}

// relocate copies old pending queue messages to the end of the log, so that the settled messages
// around them can be discarded. The copies take space before they free any, so relocate leaves half
// of the disk reserve to acknowledgements and deletions.
func (r *reclaimer) relocate(ctx context.Context, _ bool) (hasMore bool, err error) {
	free := r.WAL.FreeBytes()
	budget := queues.RelocationBudget{Bytes: min(max(0, free-r.minFree/2)/2, maxRelocatedBytes), LowBytes: r.minFree / 8}
	budget.FinalBytes = min(free/4, r.minFree/8)
	ctx, cancel := context.WithTimeout(ctx, relocationTimeout)
	defer cancel()
	hasCopied, hasMore, err := r.Queues.Relocate(ctx, r.WAL, budget)
	if hasCopied {
		wake.Signal(r.discarded)
	}
	return hasMore, err
}
