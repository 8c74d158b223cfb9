package wal

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/vfs"
)

var errNoRoom = errors.New("wal: no free segment and no room for another")

// spaceInterval is how often the room on the disk is looked at: others fill it
// too, and make room again.
const spaceInterval = time.Second

// runPreparer keeps a segment ready for when the active one is full, so that
// going on costs the writer nothing. It appends nothing itself: the writer and
// the reclaimer may wait for it. It is stopped by Close.
func (l *Log) runPreparer() {
	defer l.done.Done()
	tick := time.NewTicker(spaceInterval)
	defer tick.Stop()
	for {
		select {
		case <-l.stop:
			return
		case <-l.failed:
			return
		case <-tick.C:
			if l.hasUseless() {
				notify(l.useless)
			}
		case <-l.prepare:
		}
		if err := l.prepareNext(); err != nil {
			l.mu.Lock()
			l.fail(err)
			l.mu.Unlock()
		}
	}
}

// hasUseless tells whether there may be segments to free: a base advanced since it was last asked,
// or there are more free ones than are kept now.
func (l *Log) hasUseless() bool {
	moved := l.takeMoved()
	l.mu.Lock()
	defer l.mu.Unlock()
	return moved || len(l.mu.free) > l.spares()
}

// takeMoved tells whether a base advanced since it was last asked.
func (l *Log) takeMoved() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := l.mu.moved
	l.mu.moved = false
	return m
}

// prepareNext makes the next segment if there is none, and looks at the room.
func (l *Log) prepareNext() error {
	l.mu.Lock()
	needed := l.mu.next == nil && l.mu.err == nil
	h := segmentHeader{class: classHot, prev: l.mu.active.epoch, oldest: l.mu.oldest, salt: l.seed}
	l.mu.Unlock()
	var cause error // why there is none
	if needed {
		var s *segment
		s, cause = l.nextSegment(h)
		if cause != nil && !errors.Is(cause, errNoRoom) {
			return cause
		}
		l.mu.Lock()
		l.mu.next = s
		l.mu.stuck = s == nil
		l.mu.Unlock()
	}
	if err := l.lookAtRoom(cause); err != nil {
		return err
	}
	return l.replaceSmall()
}

// nextSegment begins one for the log to go on in. It leaves the last free one, for which there is
// room only while the disk is not full: the reclaimer takes it for copies, which give back more
// than that. Error: errNoRoom.
func (l *Log) nextSegment(h segmentHeader) (*segment, error) { return l.useSegment(h, 1) }

// takeSegment begins a new use of a free segment, or of a new one.
// Error: errNoRoom.
func (l *Log) takeSegment(h segmentHeader) (*segment, error) { return l.useSegment(h, 0) }

// useSegment begins a new use of a free segment if there are more than spare, or else of a new one.
func (l *Log) useSegment(h segmentHeader, spare int) (*segment, error) {
	l.mu.Lock()
	l.mu.epoch++
	h.epoch = l.mu.epoch
	s := l.popFree(l.mu.size, spare)
	l.mu.Unlock()
	if s != nil {
		l.stats.recycled.Add(1)
	} else {
		var err error
		if s, err = l.newSegment(l.opt.SegmentSize); errors.Is(err, vfs.ErrNoSpace) && l.opt.OnFull != nil {
			if err := l.opt.OnFull(); err != nil {
				return nil, err
			}
			s, err = l.newSegment(shortSegment)
		}
		if errors.Is(err, errNoRoom) {
			s = l.popAny(spare) // better short than none
		}
		if s == nil {
			return nil, err
		}
	}
	if err := s.begin(h); err != nil {
		return nil, err
	}
	return s, nil
}

// popFree takes a free segment that no reader holds, and of a length at least, if there are more
// than spare. l.mu is held.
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

// popAny is popFree for the longest one, however short.
func (l *Log) popAny(spare int) *segment {
	l.mu.Lock()
	defer l.mu.Unlock()
	slices.SortFunc(l.mu.free, func(a, b *segment) int { return cmp.Compare(b.size, a.size) })
	return l.popFree(0, spare)
}

// shortSegment is the length of segments in the room that others have given up.
const shortSegment = 4 << 20

// newSegment makes a file, no longer than most. Error: errNoRoom, also for want of descriptors: it
// is tried again as well.
func (l *Log) newSegment(most int64) (*segment, error) {
	l.mu.Lock()
	l.mu.num++
	num := l.mu.num
	used, size, zero := l.usedBytes(), min(l.mu.size, most), l.zeroPieces()
	l.mu.Unlock()
	if l.opt.MaxBytes > 0 && used+size > l.opt.MaxBytes {
		return nil, errNoRoom
	}
	s, err := createSegment(l.opt.FS, l.opt.Dir, num, size, zero)
	if errors.Is(err, vfs.ErrNoSpace) || errors.Is(err, vfs.ErrExhausted) {
		return nil, fmt.Errorf("%w: %w", errNoRoom, err)
	}
	return s, err
}

// usedBytes is the size of all segments. l.mu is held.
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

// lookAtRoom finds out whether the reserve is touched, tells appenders that
// wait for room and, when room came back, whoever asked with OnRoom. cause is why
// the next segment could not be made, or nil.
func (l *Log) lookAtRoom(cause error) error {
	space, err := l.opt.FS.Space(l.opt.Dir)
	if err != nil {
		return err
	}
	l.mu.Lock()
	room := space.Free
	if l.opt.MaxBytes > 0 {
		room = min(room, l.opt.MaxBytes-l.usedBytes())
	}
	for _, s := range l.mu.free {
		if s.refs.Load() == 0 { // no image holds it
			room += s.size
		}
	}
	least := l.opt.Reserve
	if l.full.Load() {
		least = l.opt.Resume
	}
	is := l.mu.stuck || room < least
	was := l.full.Swap(is)
	l.scarce.Store(l.mu.stuck || room < l.opt.Reserve/2)
	l.free.Store(room)
	l.room.Broadcast()
	l.mu.Unlock()
	switch {
	case is && !was:
		log := l.opt.Logger
		if cause != nil {
			log = log.With("err", cause)
		}
		log.Warn("the disk has reached its reserve: new data is refused", "free", room, "reserve", l.opt.Reserve, "until", l.opt.Resume)
		notify(l.useless)
	case was && !is:
		l.opt.Logger.Info("the disk has room again", "free", room)
		if f := l.onRoom.Load(); f != nil {
			(*f)()
		}
	}
	return nil
}

// OnRoom sets a function that is called when Full has become false. It must
// not block.
func (l *Log) OnRoom(f func()) { l.onRoom.Store(&f) }

// release makes a segment free, or removes it if enough are. The segment is in
// no list, and nothing in the index refers to it.
func (l *Log) release(s *segment) error {
	l.mu.Lock()
	keep := len(l.mu.free) < l.spares() && s.size == l.mu.size || s.refs.Load() > 0
	if keep {
		l.mu.free = append(l.mu.free, s)
	}
	l.mu.Unlock()
	notify(l.prepare)
	if keep {
		return nil
	}
	return l.discard(s)
}

// discard gives segments back to the file system. They are free, so it does no harm if one is there
// again after a power loss.
func (l *Log) discard(segs ...*segment) error {
	if len(segs) == 0 {
		return nil
	}
	var errs []error
	for _, s := range segs {
		errs = append(errs, s.file.Close(), l.opt.FS.Remove(path.Join(l.opt.Dir, s.name)))
		if s.size >= l.opt.indexFrom {
			_ = l.opt.FS.Remove(path.Join(l.opt.Dir, s.indexName())) // there may be none
		}
	}
	if err := l.opt.FS.SyncDir(l.opt.Dir); !errors.Is(err, vfs.ErrExhausted) {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
