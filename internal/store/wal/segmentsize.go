package wal

import (
	"errors"
	"slices"
	"time"
)

// The segment size grows with the load. An idle node should not allocate or write hundreds of
// megabytes on a small disk, and a busy node should not have to switch segments constantly. A log
// starts with segments of Options.FirstSegment bytes. Whenever a segment fills up in less than
// fillTime, the size of new segments is multiplied by growthFactor, up to Options.BusySegment. See
// shrink.go for how segments shrink again.
//
// A record that is too large for a segment gets one that is sized for it; see sizeFor. The size of
// the other segments stays as it is, because the log keeps several of them, even when it is empty.
const (
	growthFactor = 2
	fillTime     = 10 * time.Second
	// smallWrite is a threshold in bytes: new segments are zeroed before use if the mean size of
	// the log's writes is below it. Zeroing avoids the extra cost of the first write to each disk
	// block; see createSegment. That cost is significant for many small writes, but not for a few
	// large ones.
	smallWrite = 4 << 10
	// shortZeroPiece is the size in bytes of each write that zeroes a new segment under light load.
	// A write of this size takes only slightly longer than a small append.
	shortZeroPiece = 32 << 10
	// lightLoadBytes is the threshold for light load. The load is light if the log writes at most
	// this many bytes in the time that it takes to zero shortZeroPiece bytes of a new segment.
	// Under a higher load, zeroing in such short writes would be too slow: the next segment and a
	// spare would not be ready before the active segment is full.
	lightLoadBytes = shortZeroPiece / (2 * growthFactor)
	// targetMaxSegments limits the number of files in a large log. However slowly the log fills,
	// the segment size grows to at least usedBytes()/targetMaxSegments.
	targetMaxSegments = 32
)

// initSegmentSize sets the size of new segments after recovery. New segments are as large as the
// segments in use, up to Options.BusySegment.
// Zeroing delays startup, so new segments are zeroed only if the recovered writes were small on
// average.
func (l *Log) initSegmentSize(writes int64) {
	l.mu.size = l.opt.FirstSegment
	for _, s := range slices.Concat(l.mu.hot, l.mu.cold) {
		// Consider only regular sizes: BusySegment, or FirstSegment times a power of two. A segment
		// of any other size was created for a large record.
		if n := s.size / l.opt.FirstSegment; s.size == l.opt.BusySegment || s.size%l.opt.FirstSegment == 0 && n&(n-1) == 0 {
			l.mu.size = max(l.mu.size, s.size)
		}
	}
	l.mu.size = min(l.mu.size, l.opt.BusySegment)
	var bytes int64
	for _, s := range l.mu.hot {
		bytes += s.off
	}
	l.mu.began, l.mu.small = time.Now(), bytes <= smallWrite*writes
	l.mu.shrink.since = l.mu.began
}

// growTo raises the size of new segments to at least size, up to Options.BusySegment. l.mu must be
// held.
func (l *Log) growTo(size int64) {
	for l.mu.size < min(size, l.opt.BusySegment) {
		l.mu.size = min(l.mu.size*growthFactor, l.opt.BusySegment)
		if s := &l.mu.shrink; s.shrunk {
			s.shrunk, s.backoff = false, s.backoff+1
		}
	}
}

// recordSegmentFilled adjusts the segment size and the write statistics when the active segment is
// full. l.mu must be held.
func (l *Log) recordSegmentFilled() {
	// A Manual log ignores the clock, so that the same seed gives the same behavior.
	soon := l.opt.Manual || time.Since(l.mu.began) < fillTime
	size := l.usedBytes() / targetMaxSegments
	if soon && l.mu.active.size >= l.mu.size {
		size = max(size, l.mu.size+1)
	}
	if !l.mu.shrink.running {
		l.growTo(min(size, l.maxSegmentSize()))
	}
	syncs := l.stats.syncs.Load()
	l.mu.small = l.mu.active.off < smallWrite*(syncs-l.mu.syncs)
	l.mu.began, l.mu.syncs, l.mu.slow = time.Now(), syncs, !soon
}

// zeroPieces returns a function that yields the size, in bytes, of each write used to zero a new
// segment. It returns nil if new segments should not be zeroed.
//
// A concurrent batch sync has to wait for the zeroing write in progress, and that wait determines
// the tail latency of a single publisher. So zeroing writes are short while the log is under light
// load. If the log is busy or completely idle, the zeroing writes become longer, so that the
// segment is ready sooner. A busy log needs the segment soon. A log that writes nothing may be
// waiting for the segment, as it does during startup.
//
// l.mu must be held, but the returned function does not need it.
func (l *Log) zeroPieces() func() int {
	if !l.mu.small || l.opt.SkipZeroing {
		return nil
	}
	if l.mu.slow && l.mu.size <= int64(len(zeros)) { // each piece would cost a journal commit
		return func() int { return len(zeros) }
	}
	piece, before := shortZeroPiece, l.stats.written.Load()
	if l.mu.syncs == 0 { // no segment has been filled since Open
		piece = len(zeros)
	}
	return func() int {
		now := l.stats.written.Load()
		piece = min(2*piece, len(zeros))
		if now > before && now-before <= lightLoadBytes {
			piece = shortZeroPiece
		}
		before = now
		return piece
	}
}

// spareCount returns the number of free segments to keep. It is higher while segments fill up
// quickly, because overwriting used blocks costs half as much as writing new ones. l.mu must be
// held.
func (l *Log) spareCount() int {
	if !l.opt.Manual && l.mu.size == l.opt.SegmentSize && time.Since(l.mu.began) < fillTime {
		return max(l.opt.SpareSegments, l.opt.HotSegments)
	}
	return l.opt.SpareSegments
}

// segmentOverhead is an upper limit for the bytes of a segment that hold no record of a group.
const segmentOverhead = 2 * headerPage

// sizeFor returns the size of a new segment that must hold a record of the given size in bytes. A
// segment for a large record has the usual amount of space in addition. l.mu must be held.
func (l *Log) sizeFor(record int64) int64 {
	if record <= l.mu.size-segmentOverhead {
		return l.mu.size
	}
	return min((record+l.mu.size+headerPage-1)&^(headerPage-1), l.opt.SegmentSize)
}

// usualSize returns the size of s, without the space that was added for a large record. l.mu must
// be held.
func (l *Log) usualSize(s *segment) int64 { return min(s.size, l.mu.size) }

// replaceOddSpares replaces free segments that do not have the current segment size. This must be
// done before the segments are needed: once the disk is full, no segment can be created, and the
// log can use only the free segments that it already has.
func (l *Log) replaceOddSpares() error {
	isOdd := func(s *segment) bool { return s.size != l.mu.size && s.refs.Load() == 0 }
	for {
		l.mu.Lock()
		i := slices.IndexFunc(l.mu.free, isOdd)
		l.mu.Unlock()
		if i < 0 {
			return nil
		}
		s, err := l.newSegment(0, l.opt.SegmentSize)
		if errors.Is(err, errNoSegmentSpace) {
			return nil
		}
		if err != nil {
			return err
		}
		l.mu.Lock()
		i = slices.IndexFunc(l.mu.free, isOdd)
		if i < 0 { // the segment was reused in the meantime
			l.mu.free = append(l.mu.free, s)
			l.mu.Unlock()
			return nil
		}
		odd := l.mu.free[i]
		l.mu.free[i] = s
		l.mu.Unlock()
		if err := l.discard(odd); err != nil {
			return err
		}
	}
}
