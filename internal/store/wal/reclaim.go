package wal

import (
	"cmp"
	"errors"
	"slices"
	"time"
)

// The reclaimer.
//
// The hot segments form a chain, which recovery replays from the oldest segment. The reclaimer
// always removes the oldest segment of the chain, so the remainder is always a complete history
// from some point on. It frees a segment in three steps:
//
//   - Move the live data and sync it. Committed entries are copied to cold segments. If most of the
//     segment is live, the committed entries are not copied; the segment itself becomes a cold
//     segment instead. Uncommitted entries are appended again.
//   - Append again the current hard states, bases and horizons that are stored in the segment,
//     followed by a record that marks the next segment as the oldest.
//   - Free the segment once that record is on disk.
//
// A crash between any two steps leaves the chain unchanged. Recovery replays the segment, with the
// same result whether or not copies of its entries exist. The order of cold segments does not
// matter, because they hold only committed entries, which never change. Recovery uses a cold
// segment only for entries that are older than those in the chain.

// runReclaimer frees segments and writes index files. It is stopped by Close or by a disk error.
func (l *Log) runReclaimer() {
	var missed <-chan time.Time // triggers writing of missing index files, even on an idle node
	if l.findUnindexed() != nil {
		missed = time.After(indexPause)
	}
	for {
		select {
		case <-l.stop:
			return
		case <-l.failed:
			return
		case <-l.reclaimWanted:
		case <-missed:
		case task := <-l.tasks:
			task()
			continue
		}
		err := l.reclaimAndNotify()
		if err == nil {
			err = l.shrink()
		}
		if err != nil {
			l.mu.Lock()
			if !l.mu.closed {
				l.fail(err)
			}
			l.mu.Unlock()
		}
		l.indexAll()
	}
}

// reclaimSegments runs one reclaim pass: it shortens the chain, compacts cold segments and deletes
// excess free segments.
func (l *Log) reclaimSegments() error {
	// A new compaction point frees space only once it has been written, which normally happens with
	// the next write. While the disk is full there may be no next write, so force one.
	if l.Full() {
		if err := l.sync(); err != nil {
			return err
		}
	}
	l.reclaim.Lock()
	defer l.reclaim.Unlock()
	l.mu.Lock()
	limit := len(l.mu.hot)
	l.mu.Unlock()
	for range limit { // bounded, because the pass itself can add segments
		more, err := l.shortenChain()
		if err != nil && !l.IsRepairable(l.recordDamage(err)) {
			return err
		}
		if !more {
			break
		}
	}
	if err := l.compactCold(); err != nil && !l.IsRepairable(l.recordDamage(err)) {
		return err
	}
	return l.trimFree()
}

// groupSegmentUsage describes the live data that one Raft group has in a segment.
type groupSegmentUsage struct {
	g           *groupLog
	bytes       int64
	committed   bool // whether all of the group's entries in the segment are committed
	hasSnapshot bool
}

// segmentUsage returns the live data in a segment by group, and its total size in bytes.
func (l *Log) segmentUsage(s *segment) (hs []groupSegmentUsage, bytes int64) {
	for _, g := range l.allGroups() {
		h := groupSegmentUsage{g: g}
		g.mu.RLock()
		h.committed = true
		for i := range g.mu.runs {
			if r := &g.mu.runs[i]; r.seg == s {
				h.bytes += r.bytes
				h.committed = h.committed && r.end()-1 <= g.mu.commit
			}
		}
		for _, p := range g.mu.snap.parts {
			if p.seg == s {
				h.bytes += int64(padded(p.len))
			}
		}
		h.hasSnapshot = g.mu.snap.usesSegment(s)
		g.mu.RUnlock()
		if h.bytes > 0 || h.hasSnapshot {
			hs = append(hs, h)
			bytes += h.bytes
		}
	}
	slices.SortFunc(hs, func(a, b groupSegmentUsage) int { return cmp.Compare(a.g.id, b.g.id) })
	return hs, bytes
}

// shortenChain removes the oldest hot segment from the chain, and reports whether it did. It
// removes the segment if the segment has no live data, if the chain is too long, or if any segment
// in the chain must be evacuated.
func (l *Log) shortenChain() (more bool, err error) {
	l.mu.Lock()
	if len(l.mu.hot) < 2 || l.mu.err != nil || l.mu.closed {
		l.mu.Unlock()
		return false, nil
	}
	s := l.mu.hot[0]
	stuck, stale, may := l.mu.stuck, s.stale, int64(l.opt.HotSegments)*l.mu.size
	var length int64
	for _, h := range l.mu.hot {
		length += h.size
	}
	evacuating := slices.ContainsFunc(l.mu.hot, (*segment).isEvacuating)
	l.mu.Unlock()
	long := stuck || evacuating || length > may+2*l.uncommittedBytes() || (l.Full() || l.isTidying) && l.isWorthShortening()
	if s.end.Load() < s.off {
		return false, nil // the segment's last records are still being written
	}
	hs, needed := l.segmentUsage(s)
	if len(hs) > 0 && !long {
		return false, nil
	}
	if !l.canRelocate(hs) {
		return false, nil // wait until space has been freed elsewhere
	}
	inPlace := !stale && !s.isEvacuating() && (needed > s.size/2 || s.isAwaitingRepair())
	for _, h := range hs {
		if h.committed {
			continue
		}
		inPlace = false
		if ok, err := l.relocate(h.g, s); err != nil || !ok {
			return false, err // the Raft group is appending; retry when the next segment is full
		}
	}
	switch {
	case len(hs) == 0:
	case inPlace:
		err = s.stamp()
	default:
		var ok bool
		ok, err = l.copyToCold(s, hs)
		if err == nil && !ok {
			return false, nil // no space for the copies
		}
	}
	if err != nil {
		return false, err
	}
	return true, l.retire(s, inPlace && len(hs) > 0)
}

// isWorthShortening reports whether moving the live data out of the filled hot segments would free
// more space than the copies need. On a full disk, shortenChain uses it to shorten a chain that is
// not too long yet.
//
// Without this rule, a full disk could stay full. The log does not grow on a full disk, so its
// chain would never become long enough to be shortened. A few live records in the oldest segment
// would then keep all later segments from being freed.
func (l *Log) isWorthShortening() bool {
	live, gain := l.liveBytes(), -2*l.uncommittedBytes()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.mu.hot {
		if s != l.mu.active && live[s] <= s.size/2 { // a fuller segment becomes cold in place
			gain += s.size - live[s]
		}
	}
	if l.mu.coldOpen == nil {
		gain -= l.mu.size // the copies need a new segment
	}
	return gain > 0
}

// uncommittedBytes returns the size of all entries that are not known to be committed.
//
// shortenChain lets the hot segments exceed their size limit by twice this amount. When the
// reclaimer frees a segment, it appends the segment's uncommitted entries to the hot segments
// again. Without the allowance, those entries would keep the hot segments above the limit, and the
// reclaimer would copy them over and over.
func (l *Log) uncommittedBytes() (bytes int64) {
	for _, g := range l.allGroups() {
		g.mu.RLock()
		commit := g.mu.commit
		for i := len(g.mu.runs) - 1; i >= 0 && g.mu.runs[i].end() > commit+1; i-- {
			r := &g.mu.runs[i]
			n := r.end() - max(r.first, commit+1)
			bytes += r.bytes * int64(n) / int64(len(r.offs))
		}
		g.mu.RUnlock()
	}
	return bytes
}

// canRelocate reports whether there is space to append a segment's uncommitted entries again. If
// they do not fit and no new segment can be created, the reclaimer would deadlock waiting for space
// that only it can free.
func (l *Log) canRelocate(hs []groupSegmentUsage) bool {
	var need int64
	for i := range hs {
		if !hs[i].committed {
			need += 2 * hs[i].bytes // allow for the padding of small entries
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if need > 2*l.mu.size && need/2 > l.maxEssentialBytes() {
		return false
	}
	last := l.mu.active
	return l.mu.next != nil || !l.mu.stuck || need <= last.size-endSize-last.off-l.mu.admitted
}

// relocate appends the group's uncommitted entries in s to the log again. Raft may still replace
// these entries, so they must not move to a cold segment. ok is false if the group appends
// concurrently.
//
// The copies are written as kindCarry records, because a kindEntry record replaces all later
// entries of the group. If a crash preserved only some kindEntry copies, recovery would drop the
// entries that follow them.
func (l *Log) relocate(g *groupLog, s *segment) (ok bool, err error) {
	l.mu.Lock()
	version, last := g.app.version, g.app.last
	l.mu.Unlock()
	lo, hi, lastOnDisk := g.uncommittedIn(s)
	if lastOnDisk != last {
		return false, nil
	}
	var r Reader
	var es []Entry
	for lo < hi {
		more, err := l.Read(&r, g.id, lo, hi, l.opt.MaxEntry)
		if err != nil {
			return false, ignoreMissing(err)
		}
		for _, e := range more {
			e.Data = slices.Clone(e.Data)
			l.Redact(g.id, &e)
			es = append(es, e)
		}
		lo = es[len(es)-1].Index + 1
	}
	l.mu.Lock()
	if g.app.version != version || l.checkOpen() != nil {
		l.mu.Unlock()
		return false, nil
	}
	s.stale = true // s can no longer become cold in place: the originals may be replaced unnoticed
	err = l.putEntries(g, kindCarry, es)
	l.mu.Unlock()
	if err != nil {
		return false, err
	}
	return true, l.sync()
}

// uncommittedIn returns the range [lo, hi) of the group's uncommitted entries in s, and the group's
// last index on disk.
func (g *groupLog) uncommittedIn(s *segment) (lo, hi, last uint64) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for i := range g.mu.runs {
		if r := &g.mu.runs[i]; r.seg == s {
			if hi == 0 {
				lo = r.first
			}
			hi = r.end()
		}
	}
	return max(lo, g.mu.commit+1), hi, g.mu.last()
}

// ignoreMissing returns nil if err means that entries are not on disk yet or have been dropped.
// Otherwise it returns err.
func ignoreMissing(err error) error {
	if errors.Is(err, ErrUnavailable) || errors.Is(err, ErrCompacted) || errors.Is(err, ErrNoGroup) {
		return nil
	}
	return err
}

// retire removes s, the oldest hot segment, from the hot list. It syncs a record that marks the
// next segment as the oldest. It then frees s or, if toCold is set, adds it to the cold segments.
func (l *Log) retire(s *segment, toCold bool) error {
	l.mu.Lock()
	next := l.mu.hot[1].epoch
	// Do not append to a closed log. The writer may have exited, and the unwritten record would
	// leave a gap before the End record that Close writes.
	err := l.checkOpen()
	if err == nil {
		err = l.rewriteMetadata(s)
	}
	if err == nil {
		_, _, err = l.put(&record{kind: kindOldest, index: next}, false)
	}
	if err == nil {
		// Update l.mu.oldest before the sync. Each new segment records this value, and recovery
		// reads it from the newest segment. A segment that is started during the sync must
		// therefore record the new value.
		l.mu.oldest = next
	}
	l.mu.Unlock()
	if err != nil {
		return err
	}
	if err := l.sync(); err != nil {
		return err
	}
	l.mu.Lock()
	l.mu.hot = slices.Delete(l.mu.hot, 0, 1)
	if toCold {
		s.class = classCold
		l.mu.cold = append(l.mu.cold, s)
	}
	l.mu.Unlock()
	if toCold {
		return nil
	}
	return l.release(s)
}

// rewriteMetadata appends a new copy of every current horizon, compaction point and hard state
// record that is stored in s. l.mu must be held, but may be released during the call. That is safe:
// if a Raft group changes while the lock is released, its newer records go to another segment and
// need no copy.
func (l *Log) rewriteMetadata(s *segment) error {
	for _, g := range l.allGroups() {
		if g.app.horizonSeg == s {
			if l.hidesAny(g.app.horizon) {
				if err := l.putHorizon(g); err != nil {
					return err
				}
			} else {
				g.app.horizon = staleSegmentHorizon{}
				g.app.snapHorizon = staleSegmentHorizon{}
				g.app.horizonSeg = nil
				g.mu.Lock()
				g.mu.horizon = staleSegmentHorizon{}
				g.mu.Unlock()
			}
		}
		// A Raft group needs at least one compaction point or hard state record in the hot
		// segments, or recovery would not find the group.
		mute := g.app.exists && g.app.baseSeg == nil && g.app.stateSeg == nil
		if g.app.baseSeg == s || mute {
			if err := l.putBase(g); err != nil {
				return err
			}
		}
		if g.app.stateSeg == s {
			if err := l.putState(g); err != nil {
				return err
			}
		}
	}
	return nil
}

// hidesAny reports whether the horizon h marks the data in any existing cold segment as obsolete.
// l.mu must be held.
func (l *Log) hidesAny(h staleSegmentHorizon) bool { return slices.ContainsFunc(l.mu.cold, h.hides) }

// sync writes all updates appended so far, and waits until they are on disk.
func (l *Log) sync() error {
	l.mu.Lock()
	if err := l.mu.err; err != nil {
		l.mu.Unlock()
		return err
	}
	if l.opt.Manual {
		l.mu.deferred.due = true
		l.mu.Unlock()
		l.flush()
		return l.Err()
	}
	w := make(chanWaiter, 1)
	if l.mu.closed {
		l.mu.Unlock()
		return ErrClosed
	}
	l.mu.cur.waiters = append(l.mu.cur.waiters, w)
	l.wakeWriter()
	l.mu.Unlock()
	return <-w
}

// chanWaiter is a SyncWaiter that sends the result on a channel. Its capacity must be 1.
type chanWaiter chan error

// Durable implements SyncWaiter.
func (w chanWaiter) Durable(err error) { w <- err }

// Sync writes and syncs everything appended so far.
func (l *Log) Sync() error { return l.sync() }

// HasWaiters reports whether a caller is waiting for the current batch. Without Options.Manual,
// this is the condition under which the writer writes the batch.
func (l *Log) HasWaiters() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.urgent
}

// Flush does all background work on the caller's goroutine: it writes and syncs pending updates,
// notifies their waiters, prepares segments and reclaims old segments. It is for logs opened with
// Options.Manual.
func (l *Log) Flush() error {
	l.flush()
	if err := l.Err(); err != nil {
		return err
	}
	if err := l.runMaintenance(); err != nil {
		l.mu.Lock()
		l.fail(err)
		l.mu.Unlock()
		return l.Err()
	}
	return nil
}

// runMaintenance runs one iteration of the work of runPreparer and runReclaimer.
func (l *Log) runMaintenance() error {
	if err := l.prepareNext(); err != nil {
		return err
	}
	tidy := l.consumeBaseMoved()
	select {
	case <-l.reclaimWanted:
		tidy = true
	default:
	}
	if tidy {
		if err := l.reclaimSegments(); err != nil {
			return err
		}
	}
	for l.indexNext() {
	}
	return nil
}
