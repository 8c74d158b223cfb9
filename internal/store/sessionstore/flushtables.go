package sessionstore

import (
	"fmt"
	"math"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// Writing tables.
//
// An applied command is already durable in the log, so it does not have to reach Pebble promptly.
// Machines buffer their commands. Once StoreOptions.FlushThreshold bytes are buffered, a goroutine
// writes the commands of all shards to tables, one shard at a time. The batches are large enough
// that Pebble sorts and writes each one as a table, without inserting its keys into a memtable. A
// shard's commands and its applied index go into the same batch, so a crash between two batches is
// safe.

const (
	// memTable is the size of Pebble's memtable in bytes. Batches of at least half this size bypass
	// the memtable.
	memTable = 4 << 20
	// batchSize is the size in bytes at which a batch is committed to Pebble.
	batchSize = memTable / 2
	// maxBufferFactor limits the buffered commands: Machine.Commit blocks while they take
	// maxBufferFactor*StoreOptions.FlushThreshold bytes or more.
	maxBufferFactor = 6
	// congestedFactor is the equivalent for Store.IsCongested. The difference leaves room for one
	// proposal in flight per shard.
	congestedFactor = 4
)

// addBuffered accounts for size bytes of newly applied commands. It starts writing tables when the
// flush threshold is reached, and blocks while the buffer is full. It does not block while writes
// fail, because the caller also runs the groups that could free space. IsCongested then limits the
// buffer to the entries that the logs already have.
func (s *Store) addBuffered(size int64) error {
	g := &s.buffer
	g.Lock()
	defer g.Unlock()
	g.size += size
	s.unflushed.Add(size)
	s.updateCongestion()
	if g.size >= s.flushThreshold && !g.writing && s.Err() == nil {
		g.writing = true
		// The goroutine exits when the buffer is below the threshold or the store fails.
		s.writers.Go(s.writeTables)
	}
	for g.size >= maxBufferFactor*s.flushThreshold && s.Err() == nil && !s.writeFailure.isStopped() && !s.writeFailure.isFailing() {
		g.less.Wait()
	}
	return s.Err()
}

// wakeBlocked makes the blocked callers of addBuffered check again.
func (s *Store) wakeBlocked() {
	s.buffer.Lock()
	defer s.buffer.Unlock()
	s.buffer.less.Broadcast()
}

// updateCongestion must be called with the buffer's mutex held.
func (s *Store) updateCongestion() { s.buffered.Store(s.buffer.size) }

// Room returns the bytes of commands that the store can take before it is congested. It does not
// block.
func (s *Store) Room() int64 {
	if s.Err() != nil || s.writeFailure.isStopped() {
		return math.MaxInt64
	}
	used := s.buffered.Load()
	// While flushes fail, count all commands that are not in tables. The size of the buffer is too
	// low then, because WriteShard empties the buffer without a flush.
	if s.writeFailure.lastErr[flushes].Load() != nil {
		used = max(used, s.unflushed.Load())
	}
	return congestedFactor*s.flushThreshold - used
}

// IsCongested reports whether the logs must stop accepting commands until tables have been written.
func (s *Store) IsCongested() bool { return s.Room() <= 0 }

// isCongested reports whether table writes are failing and the buffer is at least half full. New
// messages should then be rejected.
func (s *Store) isCongested() bool { return s.writeFailure.isFailing() && s.isHalfFull() }

// isHalfFull reports whether the store is running, and at least half of its buffer is in use.
func (s *Store) isHalfFull() bool {
	if s.Err() != nil || s.writeFailure.isStopped() {
		return false
	}
	s.buffer.Lock()
	defer s.buffer.Unlock()
	return s.buffer.size >= congestedFactor/2*s.flushThreshold
}

// writeTables calls Sync until the buffer is below the flush threshold or the store fails. It must
// not return earlier, because Machine.Commit may be blocked on a full buffer.
func (s *Store) writeTables() {
	for enough := false; !enough; {
		err := s.Sync()
		s.buffer.Lock()
		enough = err != nil || s.buffer.size < s.flushThreshold
		s.buffer.writing = !enough
		s.buffer.Unlock()
	}
}

// batchCapacity returns the number of bytes to preallocate for the next batch.
func (s *Store) batchCapacity() int { return int(min(s.buffered.Load(), batchSize)) * 5 / 4 }

// releaseBuffered subtracts size bytes of written commands from the buffer size and wakes blocked
// callers of addBuffered.
func (s *Store) releaseBuffered(size int64) {
	s.buffer.Lock()
	defer s.buffer.Unlock()
	s.buffer.size -= size
	s.updateCongestion()
	s.buffer.less.Broadcast()
}

// Durable returns the index of the shard's last log entry whose effects are in tables on disk.
// Entries up to that index may be deleted from the log.
func (s *Store) Durable(shard int) uint64 { return s.flushed[shard].Load() }

// Sync writes all applied commands to tables. When it returns nil, Durable covers at least the
// entries applied before the call. An error is fatal for the store.
func (s *Store) Sync() error {
	s.awaitCompaction()
	s.flush.lock()
	defer s.flush.unlock()
	if err := s.Err(); err != nil {
		return err
	}
	w := tableWriter{store: s, preallocates: true}
	s.collectUnreferenced()
	defer s.unflushed.Add(-s.unflushed.Load())
	// s.machines lists the state machine for blobs after those of the shards, so the blobs are
	// written after the shards. A blob is always applied before any reference to it. By the time
	// the blobs are written, they therefore include every blob that the written shards refer to.
	if err := w.writeAll(s.machines[:]); err != nil || !w.any {
		return err
	}
	if err := s.db.Flush(); err != nil {
		return w.abort(fmt.Errorf("session store: failed to flush tables: %w", err))
	}
	s.write.lock()
	for i, index := range w.written {
		// Discard may have lowered the machine's written index during the flush.
		s.flushed[i].Store(min(index, s.machines[i].written))
	}
	s.write.unlock()
	s.flushes.Add(1)
	if w.total >= min(largeFlush, s.flushThreshold) {
		s.hadBurst.Store(true)
	}
	return nil
}

// Flushes returns how often Durable has advanced.
func (s *Store) Flushes() int64 { return s.flushes.Load() }

// collectUnreferenced makes the next write of the blobs delete those without a reference. The
// caller must hold Store.flush until that write.
func (s *Store) collectUnreferenced() {
	s.write.lock()
	defer s.write.unlock()
	m := s.machines[blobShard]
	m.unreferenced = s.blobs.drainUnreferenced()
	n := int64(len(m.unreferenced))
	m.usage.update(func() { m.usage.since.add(&recordChanges{removed: n, storedRemovals: n}) })
}

// awaitCompaction blocks while compactions are far behind, and making progress. Pebble's own write
// stall would also block WriteShard, and so keep a shard from opening.
func (s *Store) awaitCompaction() {
	const maxSublevels = 48
	for s.Err() == nil && !s.writeFailure.isStopped() && !s.writeFailure.isFailing() {
		// Do not wait unless a compaction is running. Pebble may never start one if the tables of
		// the sublevels hardly overlap.
		if m := s.db.Metrics(); m.Levels[0].Sublevels < maxSublevels || m.Compact.NumInProgress == 0 {
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// WriteShard makes the applied commands of one shard visible to reads, such as Export. Unlike Sync,
// it writes no table. An error is fatal for the store.
func (s *Store) WriteShard(shard int) error { return s.writeShards([]int{shard}) }

// writeShards is like WriteShard for several shards, which share their syncs of the log.
func (s *Store) writeShards(shards []int) error {
	if err := s.Err(); err != nil {
		return err
	}
	machines := make([]*Machine, len(shards))
	for i, shard := range shards {
		machines[i] = s.machines[shard]
	}
	w := tableWriter{store: s}
	return w.writeAll(machines)
}

// tableWriter holds the state of one Sync call, which writes the machines' buffered commands to
// tables.
type tableWriter struct {
	store        *Store
	batch        *pebble.Batch    // nil if there is nothing to commit
	size         int64            // bytes of buffered commands that batch covers
	total        int64            // bytes of buffered commands in all batches
	any          bool             // Pebble has data that is not in tables yet
	preallocates bool             // batches are sized for the commands of all shards
	written      [Machines]uint64 // log index that each machine's data in Pebble has reached
}

// writeAll passes the buffered commands of the machines to Pebble, where reads find them. It holds
// Store.write for one batch at a time, so a shard that opens does not wait for a whole Sync.
func (w *tableWriter) writeAll(machines []*Machine) (err error) {
	for len(machines) > 0 && err == nil {
		w.store.write.lock()
		for len(machines) > 0 && err == nil && (w.batch == nil || w.batch.Len() < batchSize) {
			m := machines[0]
			machines, err = machines[1:], w.add(m)
			w.written[m.shard] = m.written
			w.any = w.any || m.written > w.store.Durable(m.shard)
		}
		if err == nil {
			err = w.commit()
		}
		if err != nil {
			err = w.abort(err)
		}
		w.store.write.unlock()
	}
	return err
}

// add writes the buffered commands of m to the batch.
func (w *tableWriter) add(m *Machine) error {
	commands, size, index := m.drainApplied()
	if index <= m.written && len(m.unreferenced) == 0 {
		w.store.releaseBuffered(size) // an imported snapshot already covers these commands
		return nil
	}
	if w.batch == nil && w.preallocates {
		w.batch = w.store.db.NewBatchWithSize(w.store.batchCapacity())
	} else if w.batch == nil {
		w.batch = w.store.db.NewBatch()
	}
	w.any = true
	w.size, w.total = w.size+size, w.total+size
	return m.write(w.batch, commands, index)
}

// commit commits the current batch to Pebble.
func (w *tableWriter) commit() error {
	if w.batch == nil {
		return nil
	}
	if sync := w.store.syncLog; sync != nil {
		if err := sync(); err != nil {
			return fmt.Errorf("session store: failed to sync the log: %w", err)
		}
	}
	err := w.batch.Commit(pebble.NoSync)
	if e := w.batch.Close(); err == nil {
		err = e
	}
	w.batch = nil
	w.store.releaseBuffered(w.size)
	w.size = 0
	if err != nil {
		return fmt.Errorf("session store: failed to commit a batch: %w", err)
	}
	return nil
}

// abort discards the current batch, marks the store as failed, and returns err.
func (w *tableWriter) abort(err error) error {
	if w.batch != nil {
		_ = w.batch.Close() // the batch is being discarded
	}
	w.store.fail(err)
	return err
}
