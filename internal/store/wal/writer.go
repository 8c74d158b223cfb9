package wal

import "time"

// The writer.
//
// Appenders encode their records into the current batch while holding Log.mu, which also fixes the
// position of each record. The writer swaps the batch for an empty one, writes it with one call and
// syncs it with another. It then publishes the entry locations and passes the batch to the
// notifier, which calls the waiters. The next batch fills up during the sync, so a slower disk
// produces larger batches without any timer.
//
// A batch that crosses a segment boundary is written in parts, and each part is synced before the
// next is written. Any record in a segment therefore proves that the previous segment is complete,
// including its End record.
//
// The notifier is a separate goroutine because waking thousands of waiters takes longer than a
// sync. If a batch has few waiters, the writer calls them directly, which saves a goroutine switch
// for a single client.

// inlineWaiters is the maximum number of waiters that the writer notifies itself. Batches with more
// waiters go to the notifier goroutine.
const inlineWaiters = 16

// Limits for reusing batches and buffers. Four batches can be in use: one being filled, one being
// written and two being notified. A buffer is released as soon as it is written, so two buffers are
// enough. Buffers larger than spareBuf bytes are not reused.
const (
	spareBatches = 3
	spareBufs    = 2
	spareBuf     = 16 << 20
)

// runWriter writes and syncs batches. It is stopped by Close or by the first disk error.
func (l *Log) runWriter() {
	defer close(l.notify)
	for {
		l.mu.Lock()
		for !l.mu.urgent && !l.mu.closed && l.mu.err == nil {
			l.workCond.Wait()
		}
		if l.mu.closed && len(l.mu.cur.buf) == 0 && len(l.mu.dirty) == 0 && l.mu.deferred.seg == nil || l.mu.err != nil {
			b := l.abandonBatch()
			l.mu.Unlock()
			l.sendToNotifier(b)
			return
		}
		b := l.swap()
		l.mu.Unlock()
		began, size := time.Now(), len(b.buf)
		l.commit(b)
		if l.opt.CommitInterval > 0 && size < largeBatchBytes {
			time.Sleep(l.opt.CommitInterval - time.Since(began))
		} else if l.opt.Pacer != nil {
			l.opt.Pacer.pause(began, size)
		}
	}
}

// largeBatchBytes is the minimum size of a large batch. Such a batch is already efficient, so the
// writer starts the next one without waiting for Options.CommitInterval.
const largeBatchBytes = 1 << 20

// runNotifier calls the waiters of written batches. It exits when the writer closes the notify
// channel.
func (l *Log) runNotifier() {
	for b := range l.notify {
		l.notifyWaiters(b)
		l.inFlight.Add(-1)
	}
}

// sendToNotifier passes a batch to the notifier, and blocks if the notifier is behind. l.mu must
// not be held, because the notifier acquires it after each batch.
func (l *Log) sendToNotifier(b *writeBatch) {
	l.inFlight.Add(1)
	l.notify <- b
}

// abandonBatch removes the current batch without writing it, and sets its error. l.mu must be held.
func (l *Log) abandonBatch() *writeBatch {
	b := l.mu.cur
	l.mu.cur = &writeBatch{}
	b.err = l.mu.err
	if b.err == nil {
		b.err = ErrClosed
	}
	return b
}

// flush runs one iteration of the writer on the caller's goroutine.
func (l *Log) flush() {
	l.mu.Lock()
	if l.mu.next == nil && l.mu.err == nil {
		l.mu.Unlock()
		err := l.prepareNext()
		l.mu.Lock()
		if err != nil {
			l.fail(err)
		}
	}
	b := l.swap()
	if l.mu.err != nil {
		b.err = l.mu.err
		l.mu.Unlock()
		l.notifyWaiters(b)
		return
	}
	l.mu.Unlock()
	l.commit(b)
}

// swap adds the deferred hard states and compaction points to the current batch, returns that batch
// and installs an empty one. l.mu must be held.
func (l *Log) swap() *writeBatch {
	l.encodeDirty()
	b := l.mu.cur
	l.planSync(b)
	l.mu.cur = &writeBatch{}
	if n := len(l.mu.spare); n > 0 {
		l.mu.cur, l.mu.spare = l.mu.spare[n-1], l.mu.spare[:n-1]
	}
	if n := len(l.mu.bufs); n > 0 {
		l.mu.cur.buf, l.mu.bufs = l.mu.bufs[n-1], l.mu.bufs[:n-1]
	}
	l.mu.urgent = false
	l.spaceCond.Broadcast()
	return b
}

// encodeDirty encodes the deferred hard states and compaction points. The writer must not block, so
// any that do not fit in the active segment stay deferred until the next segment is ready.
func (l *Log) encodeDirty() {
	kept := l.mu.dirty[:0]
	for _, g := range l.mu.dirty {
		a := &g.app
		if s := l.mu.active; l.mu.next == nil && s.size-endSize-s.off < 2*stateSize {
			kept = append(kept, g)
			continue
		}
		// The check above ensures that there is space, so these calls cannot fail.
		if a.dirtyBase {
			_ = l.putBase(g)
		}
		if a.dirtyState {
			_ = l.putState(g)
		}
		a.dirty = false
	}
	clear(l.mu.dirty[len(kept):])
	l.mu.dirty = kept
}

// commit writes and syncs a batch, makes it visible to readers and notifies its waiters.
func (l *Log) commit(b *writeBatch) {
	if err := l.writeOut(b); err != nil {
		l.mu.Lock()
		l.fail(err)
		b.err = l.mu.err
		l.mu.Unlock()
	} else {
		l.publish(b)
	}
	l.recycleBuf(b)
	if l.opt.Manual || len(b.waiters) <= inlineWaiters && l.inFlight.Load() == 0 {
		l.notifyWaiters(b)
		return
	}
	l.sendToNotifier(b)
}

// recycleBuf detaches the buffer of a written batch and saves it for reuse.
func (l *Log) recycleBuf(b *writeBatch) {
	buf := b.buf[:0]
	b.buf = nil
	if cap(buf) == 0 || cap(buf) > spareBuf {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.mu.bufs) < spareBufs {
		l.mu.bufs = append(l.mu.bufs, buf)
	}
}

func (l *Log) writeOut(b *writeBatch) error {
	l.writeTimer.startWrite()
	defer l.writeTimer.endWrite()
	if len(b.parts) == 0 && b.earlier != nil { // otherwise the first part is in the same segment
		return l.syncSegment(b.earlier)
	}
	for _, p := range b.parts {
		_, err := p.seg.file.WriteAt(b.buf[p.from:p.to], p.off)
		if err == nil && !b.unsynced {
			err = l.syncSegment(p.seg)
		}
		if err != nil {
			return err
		}
		l.stats.written.Add(int64(p.to - p.from))
	}
	return nil
}

// syncSegment syncs a hot segment and updates the statistics.
func (l *Log) syncSegment(s *segment) error {
	began := time.Now()
	if err := s.file.Sync(); err != nil {
		return err
	}
	l.stats.syncTimes.Record(time.Since(began), 1)
	l.stats.syncs.Add(1)
	return nil
}

// publish makes a batch that is on disk visible to readers.
func (l *Log) publish(b *writeBatch) {
	for _, p := range b.parts {
		p.seg.end.Store(p.off + int64(p.to-p.from))
	}
	var stale []*segment
	for i := 0; i < len(b.ops); {
		g := b.ops[i].g
		g.mu.Lock()
		for ; i < len(b.ops) && b.ops[i].g == g; i++ {
			stale = append(stale, g.mu.apply(&b.ops[i], b.offs)...)
		}
		g.mu.Unlock()
	}
	if len(stale) > 0 {
		l.mu.Lock()
		for _, s := range stale {
			s.stale = true
		}
		l.mu.Unlock()
	}
}

// apply applies one index update, and returns the segments that now hold replaced entries.
func (g *groupIndex) apply(o *groupIndexUpdate, offs []uint32) (stale []*segment) {
	switch o.kind {
	case kindEntry:
		return g.add(o.seg, o.index, o.term, offs[o.from:o.to], o.bytes)
	case kindCarry:
		o.seg.addCarry(offs[o.from:o.to]...)
		g.relocate([]entryRun{{seg: o.seg, first: o.index, term: o.term, offs: offs[o.from:o.to], bytes: o.bytes}})
	case kindState:
		g.exists = true
		g.commit = o.index
	case kindBase:
		stale = g.setBase(CompactionPoint{Index: o.index, Term: o.term, Reset: o.tag == resetTag})
		if o.tag == resetTag {
			stale = append(stale, o.seg)
			g.horizon = staleSegmentHorizon{hot: o.seg.epoch, cold: o.cold}
		}
	case kindChunk:
		g.addChunk(o.index, int(o.term), recordLocation{seg: o.seg, off: o.off, len: int(o.bytes)})
	case kindSnapshot:
		g.endSnapshot(o.seg, o.index, int(o.term), uint64(o.bytes))
	case kindRemove:
		stale = append(g.remove(), o.seg)
		g.horizon = staleSegmentHorizon{hot: o.seg.epoch, cold: o.cold}
	}
	return stale
}

// remove clears the index and returns the segments that held its entries, which the caller must
// mark as stale (see segment.stale). The caller must also mark the segment that holds the removal
// record. That segment may hold two entries with the same index: one from before the removal and
// one from after it.
func (g *groupIndex) remove() (stale []*segment) {
	stale = g.cut(0)
	*g = groupIndex{}
	return stale
}

// notifyWaiters calls the waiters of a batch, and saves the batch for reuse.
func (l *Log) notifyWaiters(b *writeBatch) {
	for _, w := range b.waiters {
		w.Durable(b.err)
	}
	b.reset()
	l.mu.Lock()
	if len(l.mu.spare) < spareBatches {
		l.mu.spare = append(l.mu.spare, b)
	}
	l.mu.Unlock()
}
