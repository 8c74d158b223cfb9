package sessionstore

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Freeing the space of dead records.
//
// A record is dead once it has been deleted or replaced. Pebble frees its space only in a
// compaction, and compacts only when new tables pile up. A deletion adds little to the tables,
// however much it deletes, so that may never happen. The store therefore counts the removals of
// each shard. When a large part of the shard may be dead, the store reads the shard to measure its
// live records, and compacts it if enough is dead. See docs/design/storage.md.

const (
	// A shard is measured once it has had one removal for this many records.
	recordsPerRemoval = 4
	// tightDivisor replaces recordsPerRemoval, and the divisor of Store.listWasteful, after
	// Store.SetFreeSpace has reported little space.
	tightDivisor = 8
	// maxMeasurementAge is the time after which a single removal is enough, even under load.
	maxMeasurementAge = 10 * time.Minute
	// maxMeasurementPause limits the pause between measurements, which doubles each time that they
	// lead to no compaction.
	maxMeasurementPause = 16 * time.Second
	// measurementRate limits the bytes that measurements read per second, unless the disk is full.
	measurementRate = 64 << 20
	// recordCost is the number of bytes that take as long to read as one record.
	recordCost = 64
	// fullFlushDivisor lowers the flush threshold on a full disk.
	fullFlushDivisor = 4
	// largeFlush is the size of a flush, in bytes of commands, that shows a burst of writes.
	largeFlush = 1 << 20
)

// recordChanges summarizes commands, to estimate their effect without reading a table.
type recordChanges struct {
	sessionBytes, retainedBytes int64 // added
	added, removed              int64 // numbers of records
	// storedRemovals counts the commands that may delete or replace a record that Pebble has.
	storedRemovals int64
}

// count adds the commands of a proposal. Pebble has no message with a number above highest.
func (r *recordChanges) count(proposal []byte, highest uint64) {
	commands, err := parse(proposal) // applyProposal reports errors
	var c command
	for ok := err == nil; ok; {
		var raw []byte
		if raw, ok, _ = commands.next(&c); !ok {
			break
		}
		switch c.op {
		case opMessage:
			r.sessionBytes += int64(len(raw))
		case opKeep, opSubscribe, opOutbox, opBlob, opCopyChunk:
			r.sessionBytes, r.added = r.sessionBytes+int64(len(raw)), r.added+1
		case opRetain, opRetainAs:
			r.retainedBytes, r.added, r.storedRemovals = r.retainedBytes+int64(len(raw)), r.added+1, r.storedRemovals+1
		case opDrop, opDropSent, opReceived:
			r.removed++
			if c.number <= highest {
				r.storedRemovals++
			}
		case opEnd, opUnsubscribe, opSent, opClear, opCleared, opReleaseCopy:
			n := int64(1 + len(c.list)) // a number in the list takes at least one byte
			r.removed, r.storedRemovals = r.removed+n, r.storedRemovals+n
		}
	}
}

func (r *recordChanges) add(o *recordChanges) {
	r.sessionBytes, r.retainedBytes = r.sessionBytes+o.sessionBytes, r.retainedBytes+o.retainedBytes
	r.added, r.removed, r.storedRemovals = r.added+o.added, r.removed+o.removed, r.storedRemovals+o.storedRemovals
}

// measurement describes the live records of a shard. Sizes are in bytes, before compression.
type measurement struct {
	at                          time.Time // zero if the shard was not measured since it was loaded
	sessionBytes, retainedBytes int64
	records                     int64
	splits                      [][]byte // keys that divide the shard into parts of partBytes
}

// shardUsage is what the store knows about the disk space of a shard.
type shardUsage struct {
	mu    sync.Mutex // a leaf lock
	last  measurement
	since recordChanges // since the last measurement
	// written is the size of the records, live or dead, that the tables may have, before
	// compression.
	written int64
	// tableBytes is the size of the shard's part of the tables, as of the last Reclaim.
	tableBytes int64
}

func (u *shardUsage) update(f func()) {
	u.mu.Lock()
	defer u.mu.Unlock()
	f()
}

// estimate returns the live bytes, assuming that the records removed since the last measurement had
// the average size. Before the first measurement, it ignores removals if the shard has tables or
// isCautious is true.
func (u *shardUsage) estimate(isCautious bool) (sessions, retained int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	sessions, retained = u.last.sessionBytes+u.since.sessionBytes, u.last.retainedBytes+u.since.retainedBytes
	if u.last.at.IsZero() && (isCautious || u.tableBytes > 0) {
		return max(sessions, u.tableBytes-retained), retained
	}
	left := max(0, 1-float64(u.since.removed)/float64(max(1, u.last.records+u.since.added)))
	return int64(float64(sessions) * left), int64(float64(retained) * left)
}

// findDead divides the size of the shard's tables into the bytes that are known to be dead, and the
// bytes that may be live.
func (u *shardUsage) findDead() (dead, live int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.last.at.IsZero() {
		return 0, u.tableBytes
	}
	limit := u.last.sessionBytes + u.last.retainedBytes + u.since.sessionBytes + u.since.retainedBytes
	live = int64(float64(u.tableBytes) * min(1, float64(limit)/float64(max(1, u.written))))
	return u.tableBytes - live, live
}

// TableUsage is the disk space of a Store, in bytes.
type TableUsage struct {
	Files int64 // all tables
	// Sessions and Retained estimate the live data. They include what is only in the log so far.
	Sessions, Retained int64
}

// Usage returns the disk space of the store as of the last call to Reclaim. It does not block.
func (s *Store) Usage() TableUsage {
	u := TableUsage{Files: s.fileBytes.Load()}
	for _, m := range s.machines {
		sessions, retained := m.usage.estimate(false)
		u.Sessions, u.Retained = u.Sessions+sessions, u.Retained+retained
	}
	// The estimates are sizes before compression. Scale them down if they exceed the actual size.
	if live, limit := u.Sessions+u.Retained, u.Files+s.unflushed.Load(); live > limit {
		u.Sessions = int64(float64(u.Sessions) * float64(limit) / float64(live))
		u.Retained = min(u.Retained, limit-u.Sessions)
	}
	return u
}

// FileBytes returns TableUsage.Files at the cost of one atomic load.
func (s *Store) FileBytes() int64 { return s.fileBytes.Load() }

// StateBytes estimates the size of a shard's live records before compression. It does not block.
func (s *Store) StateBytes(shard int) int64 {
	sessions, retained := s.machines[shard].usage.estimate(true)
	return sessions + retained
}

// reclaimState is owned by the goroutine that runs Store.reclaim.
type reclaimState struct {
	readyAt  time.Time // when earlier measurements are within measurementRate again
	pause    time.Duration
	resumeAt time.Time // end of the pause

	isTight atomic.Bool // see Store.SetFreeSpace
}

// SetFreeSpace tells Reclaim how many bytes the tables may still grow. If that is less than their
// size, Reclaim frees dead records early, and also under load. Sessions at their share of the disk
// drop as much as is added, and would otherwise fill the rest of it with dead records.
func (s *Store) SetFreeSpace(bytes int64) { s.reclaiming.isTight.Store(bytes < s.fileBytes.Load()) }

// Reclaim does the next steps in freeing the space of dead records, and of the log entries that
// hold commands. Call it about once a second, but not concurrently. isQuiet tells it that the node
// writes little, and isFull that the disk is below its reserve.
//
// It blocks until it is done or ctx ends, and reports whether a later call may have work even
// without further commands. After an error, the next call tries again.
func (s *Store) Reclaim(ctx context.Context, isQuiet, isFull bool) (hasMore bool, err error) {
	type result struct {
		hasMore bool
		err     error
	}
	s.isDiskFull.Store(isFull)
	done := make(chan result, 1)
	s.writers.Go(func() { // exits after one pass, which blocks while the disk has no space at all
		hasMore, err := s.reclaim(ctx, isQuiet, isFull)
		done <- result{hasMore, err}
	})
	select {
	case r := <-done:
		return r.hasMore || r.err != nil, r.err
	case <-ctx.Done():
		return false, context.Cause(ctx)
	}
}

func (s *Store) reclaim(ctx context.Context, isQuiet, isFull bool) (hasMore bool, err error) {
	// The Raft logs must keep every command that is not in a table yet, so a flush lets them
	// shrink.
	if n := s.unflushed.Load(); n >= 2*s.flushThreshold || isFull && n >= s.flushThreshold/fullFlushDivisor || isQuiet && n > 0 && s.hadBurst.Load() {
		if err := s.Sync(); err != nil {
			return false, err
		}
		s.hadBurst.Store(s.hadBurst.Load() && !isQuiet)
	}
	if err := s.measureTables(); err != nil {
		return false, err
	}
	due, hasMore := s.listUnmeasured(isQuiet, isFull)
	for _, shard := range due {
		if err := cmp.Or(context.Cause(ctx), s.measure(shard)); err != nil {
			return false, err
		}
	}
	r := &s.reclaiming
	if shards := s.listWasteful(isFull); len(shards) > 0 {
		r.pause = 0
		if err := s.compact(ctx, shards); err != nil {
			return false, fmt.Errorf("session store: failed to compact tables: %w", err)
		}
		return true, s.measureTables()
	} else if len(due) > 0 && !hasMore {
		r.pause = min(max(2*r.pause, time.Second), maxMeasurementPause)
		if r.isTight.Load() {
			r.pause = time.Second
		}
		r.resumeAt = time.Now().Add(r.pause)
	}
	if s.WriteError() != nil && s.db.Metrics().Compact.NumInProgress == 0 {
		s.writeFailure.clear(compactions) // nothing needs the compaction that has failed
	}
	return hasMore || s.WriteError() != nil || s.unflushed.Load() > 0 && s.hadBurst.Load(), nil
}

// measureTables updates the sizes of the tables, if Pebble has changed any.
func (s *Store) measureTables() error {
	if !s.hasNewTables.Swap(false) {
		return nil
	}
	var total int64
	for _, level := range s.db.Metrics().Levels {
		total += level.TablesSize
	}
	s.fileBytes.Store(total)
	for _, m := range s.machines {
		bytes, err := s.db.EstimateDiskUsage([]byte{byte(m.shard)}, []byte{byte(m.shard), 0xff})
		if err != nil {
			s.hasNewTables.Store(true)
			return fmt.Errorf("session store: failed to measure the tables: %w", err)
		}
		m.usage.update(func() { m.usage.tableBytes = int64(bytes) })
	}
	return nil
}

// listUnmeasured returns the shards to measure now, and whether others need that later.
func (s *Store) listUnmeasured(isQuiet, isFull bool) (due []int, hasMore bool) {
	r := &s.reclaiming
	now, cost := time.Now(), int64(0)
	// A measurement syncs the log, which small tables do not justify.
	isWorthwhile := s.fileBytes.Load() >= s.flushThreshold/16
	// A compaction frees nothing while sessions are loading, because their views keep the old
	// tables on disk.
	isConvenient := isQuiet && !now.Before(r.resumeAt) && len(s.views.list()) == 0
	perRemoval := int64(recordsPerRemoval)
	if r.isTight.Load() {
		isConvenient, perRemoval = !now.Before(r.resumeAt) && len(s.views.list()) == 0, tightDivisor
	}
	for _, m := range s.machines {
		var last measurement
		var since recordChanges
		var tableBytes int64
		m.usage.update(func() { last, since, tableBytes = m.usage.last, m.usage.since, m.usage.tableBytes })
		isNew := last.at.IsZero() && tableBytes > 0
		mayHaveShrunk := isNew || isWorthwhile && perRemoval*since.storedRemovals >= max(1, last.records+since.added)
		// A blob becomes dead when the last reference to it is removed from another shard, so the
		// blob shard's own removals are not a sufficient signal.
		if m.shard == blobShard {
			since.storedRemovals += min(tableBytes, int64(len(due)+s.blobs.countUnreferenced()))
			mayHaveShrunk = isNew || since.storedRemovals > 0
		}
		isOld := now.Sub(last.at) >= maxMeasurementAge && now.Sub(s.openedAt) >= maxMeasurementAge
		switch {
		case !isNew && since.storedRemovals == 0:
		case isFull || cost < measurementRate && !now.Before(r.readyAt) && (isOld || mayHaveShrunk && isConvenient):
			due = append(due, m.shard)
			cost += tableBytes + recordCost*last.records
		default:
			hasMore = true
		}
	}
	if len(due) > 0 {
		r.readyAt = now.Add(time.Duration(cost/measurementRate) * time.Second)
	}
	return due, hasMore
}

// partBytes is the amount of live data that one compaction covers. That bounds the disk space that
// it needs.
func (s *Store) partBytes() int64 { return 2 * s.flushThreshold }

// measure reads all records of a shard.
func (s *Store) measure(shard int) error {
	u := &s.machines[shard].usage
	var counted recordChanges
	u.update(func() { counted = u.since })
	if err := s.writeForMeasurement(shard); err != nil {
		return err
	}
	it, err := s.db.NewIter(nil)
	if err != nil {
		return err
	}
	m, part := measurement{at: time.Now()}, int64(0)
	err = scanRange(it, []byte{byte(shard)}, []byte{byte(shard + 1)}, func(key, value []byte) error {
		if part >= s.partBytes() {
			m.splits, part = append(m.splits, slices.Clone(key)), 0
		}
		size := int64(len(key) + len(value))
		if len(key) > 1 && key[1] == kindRetained {
			m.retainedBytes += size
		} else {
			m.sessionBytes += size
		}
		m.records, part = m.records+1, part+size
		return nil
	})
	if err := cmp.Or(err, it.Close()); err != nil {
		return fmt.Errorf("session store: failed to measure shard %d: %w", shard, err)
	}
	u.update(func() {
		// The uncompressed size of the tables from before the first measurement is unknown, so use
		// a lower bound.
		if u.last.at.IsZero() {
			u.written = max(u.written, u.tableBytes, m.sessionBytes+m.retainedBytes)
		}
		u.last = m
		u.since.add(&recordChanges{-counted.sessionBytes, -counted.retainedBytes, -counted.added, -counted.removed, -counted.storedRemovals})
	})
	return nil
}

// writeForMeasurement is like WriteShard, and also deletes the unreferenced blobs.
func (s *Store) writeForMeasurement(shard int) error {
	if shard == blobShard {
		s.flush.lock()
		defer s.flush.unlock()
		s.collectUnreferenced()
	}
	return s.WriteShard(shard)
}

// listWasteful returns the shards to compact. While the disk has room, it returns none until their
// dead bytes reach three quarters of all live bytes, so that compactions write little more than
// they free.
func (s *Store) listWasteful(isFull bool) (shards []int) {
	var allDead, allLive int64
	divisor := int64(2)
	if isFull {
		divisor = 16
	} else if s.reclaiming.isTight.Load() {
		divisor = tightDivisor
	}
	for _, m := range s.machines {
		dead, live := m.usage.findDead()
		allLive += live
		if dead > live/divisor {
			shards, allDead = append(shards, m.shard), allDead+dead
		}
	}
	if allDead < s.flushThreshold/4 || allDead < 2*allLive/divisor*3/4 {
		return nil
	}
	return shards
}

// compact writes all commands to tables, and then rewrites the tables of the given shards, which
// are in ascending order. It frees the space of each part before it begins the next one.
func (s *Store) compact(ctx context.Context, shards []int) error {
	if err := s.Sync(); err != nil {
		return err
	}
	var errs []error // a later part may free the space that a failed one needs
	for len(shards) > 0 && ctx.Err() == nil {
		// Small shards share their tables, so compact neighbors together.
		n, live := 1, s.StateBytes(shards[0])
		for ; n < len(shards); n++ {
			for between := shards[n-1] + 1; between <= shards[n]; between++ {
				live += s.StateBytes(between)
			}
			if live > s.partBytes() {
				break
			}
		}
		errs = append(errs, s.compactShards(ctx, shards[0], shards[n-1]))
		shards = shards[n:]
	}
	return cmp.Or(append(errs, context.Cause(ctx))...)
}

// compactShards compacts the shards from first to last.
func (s *Store) compactShards(ctx context.Context, first, last int) error {
	bounds := [][]byte{{byte(first)}}
	if u := &s.machines[first].usage; first == last {
		u.update(func() { bounds = append(bounds, u.last.splits...) })
	}
	bounds = append(bounds, []byte{byte(last), 0xff})
	var errs []error
	for i := range len(bounds) - 1 {
		errs = append(errs, s.db.Compact(ctx, bounds[i], bounds[i+1], false))
	}
	if err := cmp.Or(errs...); err != nil {
		return err
	}
	for _, m := range s.machines[first : last+1] {
		u := &m.usage
		u.update(func() {
			u.written = min(u.written, u.last.sessionBytes+u.last.retainedBytes+u.since.sessionBytes+u.since.retainedBytes)
		})
	}
	return nil
}
