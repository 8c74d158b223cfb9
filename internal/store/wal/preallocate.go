package wal

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/platform/wake"
)

var errNoSegmentSpace = errors.New("wal: no free segment and no space to create one")

// spaceInterval is how often free disk space is polled, since other programs can also use and free
// it.
const spaceInterval = time.Second

// runPreparer keeps the next segment ready, so that the writer does not have to create one when the
// active segment is full. runPreparer must never append, because the writer and the reclaimer may
// be waiting for the next segment. It runs until Close or a disk error.
func (l *Log) runPreparer() {
	tick := time.NewTicker(spaceInterval)
	defer tick.Stop()
	defer l.opt.Clock.SlowWhenIdle(tick, spaceInterval)()
	for {
		select {
		case <-l.stop:
			return
		case <-l.failed:
			return
		case <-tick.C:
			if shrink := l.measureLoad(time.Now()); l.mayHaveReclaimable() || shrink {
				wake.Signal(l.reclaimWanted)
			}
		case <-l.prepare:
		}
		if err := l.prepareNext(); err != nil {
			l.mu.Lock()
			l.fail(err)
			l.mu.Unlock()
		}
		if l.Full() {
			l.opt.Clock.NoteActivity() // notice promptly when space is freed
		}
	}
}

// mayHaveReclaimable reports whether the reclaimer may have work: a compaction point has advanced
// since the last check, or there are more free segments than spareCount.
func (l *Log) mayHaveReclaimable() bool {
	moved := l.consumeBaseMoved()
	l.mu.Lock()
	defer l.mu.Unlock()
	return moved || len(l.mu.free) > l.spareCount()
}

// consumeBaseMoved reports whether any Raft group's compaction point has advanced since the
// previous call.
func (l *Log) consumeBaseMoved() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := l.mu.moved
	l.mu.moved = false
	return m
}

// prepareNext prepares the next hot segment if none is ready, and updates the free space.
func (l *Log) prepareNext() error {
	l.mu.Lock()
	needed := l.mu.next == nil && l.mu.err == nil
	h := segmentHeader{class: classHot, prev: l.mu.active.epoch, oldest: l.mu.oldest, salt: l.seed}
	record := l.mu.awaitedRecord
	l.mu.Unlock()
	var cause error // the reason why no segment could be prepared
	if needed {
		var s *segment
		s, cause = l.acquireHotSegment(h, record)
		if cause != nil && !errors.Is(cause, errNoSegmentSpace) {
			return cause
		}
		l.mu.Lock()
		l.mu.next = s
		l.mu.stuck = s == nil
		if s != nil && l.mu.awaitedRecord == record {
			l.mu.awaitedRecord = 0
		}
		l.mu.Unlock()
	}
	if err := l.updateFreeSpace(cause); err != nil {
		return err
	}
	return l.replaceOddSpares()
}

// acquireHotSegment returns a segment for the log to continue in, or errNoSegmentSpace. It never
// uses the last free segment, which is reserved for the reclaimer. The reclaimer copies live data
// into that segment, and can then free more space than the copies use. On a full disk, the
// reclaimer could not create a new segment for this purpose.
func (l *Log) acquireHotSegment(h segmentHeader, record int64) (*segment, error) {
	return l.acquireSegment(h, record, 1)
}

// acquireAnySegment returns a reused or new segment with the header h, and may use the last free
// segment. It returns errNoSegmentSpace if none is available.
func (l *Log) acquireAnySegment(h segmentHeader, record int64) (*segment, error) {
	return l.acquireSegment(h, record, 0)
}

// acquireSegment obtains a segment, assigns it a new epoch and writes the header h to it. It reuses
// a free segment if enough others would remain free, and otherwise creates a file. The parameter
// spare is the number of segments that must remain free. The segment has space for a record of the
// given size in bytes.
func (l *Log) acquireSegment(h segmentHeader, record int64, spare int) (*segment, error) {
	l.mu.Lock()
	l.mu.epoch++
	h.epoch = l.mu.epoch
	s := l.popFree(l.sizeFor(record), spare)
	l.mu.Unlock()
	if s != nil {
		l.stats.recycled.Add(1)
	} else {
		var err error
		s, err = l.newSegment(record, l.opt.SegmentSize)
		if errors.Is(err, vfs.ErrNoSpace) && l.opt.OnFull != nil {
			if err := l.opt.OnFull(); err != nil {
				return nil, err
			}
			s, err = l.newSegment(record, max(shortSegment, 2*record))
		}
		if errors.Is(err, errNoSegmentSpace) {
			s = l.popLargestFree(record, spare) // fall back to a smaller segment
		}
		if s == nil {
			return nil, err
		}
	}
	if err := s.startUse(h); err != nil {
		return nil, err
	}
	return s, nil
}

// popFree removes and returns a free segment of at least size bytes that no reader or backup is
// using. The parameter spare is the number of segments that must remain free. popFree returns nil
// if there is no suitable segment, or if too few would remain. l.mu must be held.
func (l *Log) popFree(size int64, spare int) *segment {
	if len(l.mu.free) <= spare {
		return nil
	}
	for i, s := range l.mu.free {
		if s.refs.Load() == 0 && s.size >= size {
			l.mu.free = append(l.mu.free[:i], l.mu.free[i+1:]...)
			return s
		}
	}
	return nil
}

// popLargestFree is like popFree, but returns the largest free segment that has space for a record
// of the given size in bytes. It acquires l.mu.
func (l *Log) popLargestFree(record int64, spare int) *segment {
	l.mu.Lock()
	defer l.mu.Unlock()
	slices.SortFunc(l.mu.free, func(a, b *segment) int { return cmp.Compare(b.size, a.size) })
	return l.popFree(record+segmentOverhead, spare)
}

// shortSegment is the maximum size of a segment created in the space freed by Options.OnFull.
const shortSegment = 4 << 20

// newSegment creates a segment file for a record of the given size, but no larger than limit, both
// in bytes. It returns errNoSegmentSpace if disk space or file descriptors are exhausted, so
// that callers retry in both cases.
func (l *Log) newSegment(record, limit int64) (*segment, error) {
	l.mu.Lock()
	l.mu.num++
	num := l.mu.num
	used, size, zero := l.usedBytes(), min(l.sizeFor(record), limit), l.zeroPieces()
	l.mu.Unlock()
	if l.opt.MaxBytes > 0 && used+size > l.opt.MaxBytes {
		return nil, errNoSegmentSpace
	}
	s, err := createSegment(l.opt.FS, l.opt.Dir, num, size, zero)
	if errors.Is(err, vfs.ErrNoSpace) || errors.Is(err, vfs.ErrExhausted) {
		return nil, fmt.Errorf("%w: %w", errNoSegmentSpace, err)
	}
	return s, err
}

// usedBytes returns the total size of all segments. l.mu must be held.
func (l *Log) usedBytes() (n int64) {
	for _, list := range [][]*segment{l.mu.hot, l.mu.cold, l.mu.free, {l.mu.next}} {
		for _, s := range list {
			if s != nil {
				n += s.size
			}
		}
	}
	return n
}

// updateFreeSpace measures free space, updates Full and SpaceCritical, and wakes blocked appenders.
// When Full becomes false, it calls the OnSpaceAvailable callback. cause is the reason why the next
// segment could not be created, or nil.
func (l *Log) updateFreeSpace(cause error) error {
	space, err := l.opt.FS.Space(l.opt.Dir)
	if err != nil {
		return err
	}
	l.mu.Lock()
	room := space.Free
	if l.opt.MaxBytes > 0 {
		room = min(room, l.opt.MaxBytes-l.usedBytes())
	}
	l.capacity.Store(room + l.usedBytes())
	for _, s := range l.mu.free {
		if s.refs.Load() == 0 { // not pinned by a backup image
			room += s.size
		}
	}
	least := l.opt.Reserve
	if l.full.Load() {
		least = l.opt.Resume
	}
	is := l.mu.stuck || room < least
	was := l.full.Swap(is)
	l.spaceCritical.Store(l.mu.stuck || room < l.opt.Reserve/2)
	l.free.Store(room)
	l.spaceCond.Broadcast()
	l.mu.Unlock()
	switch {
	case is && !was:
		log := l.opt.Logger
		if cause != nil {
			log = log.With("err", cause)
		}
		log.Warn("free disk space is below storage.min_free, rejecting new data", "free", room, "reserve", l.opt.Reserve, "until", l.opt.Resume)
		wake.Signal(l.reclaimWanted)
	case was && !is:
		l.opt.Logger.Info("free disk space recovered, accepting new data", "free", room)
		if f := l.onSpaceAvailable.Load(); f != nil {
			(*f)()
		}
	}
	return nil
}

// OnSpaceAvailable sets a callback that is called when Full becomes false. The callback must not
// block.
func (l *Log) OnSpaceAvailable(f func()) { l.onSpaceAvailable.Store(&f) }

// release adds a segment to the free list, or deletes it if it is damaged or there are enough
// spares. The segment must not be in any list or referenced by any index.
func (l *Log) release(s *segment) error {
	// During an erasure, zero the segment now. Otherwise it could be reused with its old data after
	// the erasure has already visited it.
	s.wiped.Store(false)
	if l.erasing.Load() && s.refs.Load() == 0 && s.damage.Load() == nil {
		if err := s.wipe(headerPage); err != nil {
			return err
		}
	}
	l.mu.Lock()
	keep := len(l.mu.free) < l.spareCount() && s.size == l.mu.size && s.damage.Load() == nil || s.refs.Load() > 0
	if keep {
		l.mu.free = append(l.mu.free, s)
	}
	l.mu.Unlock()
	wake.Signal(l.prepare)
	if keep {
		return nil
	}
	return l.discard(s)
}

// discard deletes the files of free segments. It is harmless if such a file reappears after a power
// loss.
func (l *Log) discard(segs ...*segment) error {
	if len(segs) == 0 {
		return nil
	}
	var errs []error
	for _, s := range segs {
		errs = append(errs, s.file.Close(), l.opt.FS.Remove(path.Join(l.opt.Dir, s.name)))
		if s.size >= l.opt.indexFrom {
			_ = l.opt.FS.Remove(path.Join(l.opt.Dir, s.indexName())) // the index file may not exist
		}
	}
	if err := l.opt.FS.SyncDir(l.opt.Dir); !errors.Is(err, vfs.ErrExhausted) {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
