package wal

import (
	"errors"
	"slices"
	"time"
)

// Segments grow with use: a node with little to do should not take hundreds of megabytes of a small
// disk, nor write them to it when it is made, and one with much to do should not begin a segment
// each moment. A log begins with segments of Options.FirstSegment. When one was filled sooner than
// fillTime, the next to be made are growth times as long, up to Options.SegmentSize.
const (
	growth   = 2
	fillTime = 10 * time.Second
	// smallWrite is the mean length of writes, in bytes, below which a new segment is written once
	// over before it is used: what the first write to a block costs more than later ones shows in
	// each of many small writes, and not in a few long ones.
	smallWrite = 4 << 10
	// shortZeroPiece takes a disk little longer than such a write, in bytes.
	shortZeroPiece = 32 << 10
	// littleWritten is the most bytes that the log may write during each short piece, for the next
	// segment and a spare to be ready before the active one is full.
	littleWritten = shortZeroPiece / (2 * growth)
	// mostSegments bounds how many files a large log has, whatever time it took to become large.
	mostSegments = 32
)

// beginSize sets the length of the next segments after a start: no shorter than those in use, which
// hold what may have to be copied. Whether they are written over first depends on how many writes
// the segments in use came by: the start waits for it.
func (l *Log) beginSize(writes int64) {
	l.mu.size = l.opt.FirstSegment
	for _, s := range slices.Concat(l.mu.hot, l.mu.cold) {
		l.mu.size = max(l.mu.size, s.size)
	}
	l.mu.size = min(l.mu.size, l.opt.SegmentSize)
	var bytes int64
	for _, s := range l.mu.hot {
		bytes += s.off
	}
	l.mu.began, l.mu.small = time.Now(), bytes <= smallWrite*writes
}

// growTo has the segments from now on be of a length at least. l.mu is held.
func (l *Log) growTo(size int64) {
	for l.mu.size < min(size, l.opt.SegmentSize) {
		l.mu.size = min(l.mu.size*growth, l.opt.SegmentSize)
	}
}

// filled notes that the active segment is full. l.mu is held.
func (l *Log) filled() {
	// a manual log has no time: it does the same again for the same seed
	soon := l.opt.Manual || time.Since(l.mu.began) < fillTime
	size := l.usedBytes() / mostSegments
	if soon && l.mu.active.size >= l.mu.size {
		size = max(size, l.mu.size+1)
	}
	l.growTo(min(size, l.mayGrowTo()))
	syncs := l.stats.syncs.Load()
	l.mu.small = l.mu.active.off < smallWrite*(syncs-l.mu.syncs)
	l.mu.began, l.mu.syncs = time.Now(), syncs
}

// zeroPieces gives the lengths, in bytes, of the pieces in which a new segment is written over; nil
// if it is not. A batch that is synced meanwhile waits for the piece, and these are the slowest of
// a lone publisher, so pieces are short while small writes go on. Otherwise they grow: a log that
// writes much needs the segment soon, and one that writes nothing may be waiting for it, as a start
// does. l.mu is held, but not for the function that is returned.
func (l *Log) zeroPieces() func() int {
	if !l.mu.small {
		return nil
	}
	piece, before := shortZeroPiece, l.stats.written.Load()
	if l.mu.syncs == 0 { // no segment was filled since the start
		piece = len(zeros)
	}
	return func() int {
		now := l.stats.written.Load()
		if piece = min(2*piece, len(zeros)); now > before && now-before <= littleWritten {
			piece = shortZeroPiece
		}
		before = now
		return piece
	}
}

// spares is how many free segments are kept. While one is filled after the other there are more:
// blocks that were written before cost half as much to write as new ones. l.mu is held.
func (l *Log) spares() int {
	if !l.opt.Manual && l.mu.size == l.opt.SegmentSize && time.Since(l.mu.began) < fillTime {
		return max(l.opt.SpareSegments, l.opt.HotSegments)
	}
	return l.opt.SpareSegments
}

// takes tells whether a segment is long enough for a payload: none has more than a quarter of it.
// If not, the next ones are. l.mu is held.
func (l *Log) takes(s *segment, payload int) bool {
	if int64(payload) <= s.size/4 {
		return true
	}
	l.growTo(4 * int64(payload))
	return false
}

// replaceSmall has the segments that are kept ready be as long as the log needs them by now: on a
// full disk they are all there is.
func (l *Log) replaceSmall() error {
	for {
		l.mu.Lock()
		i := slices.IndexFunc(l.mu.free, func(s *segment) bool { return s.size < l.mu.size && s.refs.Load() == 0 })
		l.mu.Unlock()
		if i < 0 {
			return nil
		}
		s, err := l.newSegment(l.opt.SegmentSize)
		if errors.Is(err, errNoRoom) {
			return nil
		}
		if err != nil {
			return err
		}
		l.mu.Lock()
		i = slices.IndexFunc(l.mu.free, func(s *segment) bool { return s.size < l.mu.size && s.refs.Load() == 0 })
		if i < 0 { // somebody took it
			l.mu.free = append(l.mu.free, s)
			l.mu.Unlock()
			return nil
		}
		small := l.mu.free[i]
		l.mu.free[i] = s
		l.mu.Unlock()
		if err := l.discard(small); err != nil {
			return err
		}
	}
}
