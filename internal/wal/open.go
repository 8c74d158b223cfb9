package wal

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"path"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/vfs"
)

const (
	lockName = "LOCK"
	// markName is a file that exists once the log has been made: a directory
	// without it is new, one with it must have segments.
	markName = "FORMAT"
	markText = "millrace write-ahead log, format 1\n"
)

// Open opens the log in a directory, or makes one. It reads everything that has no index, which is
// the newest segment as a rule, and verifies every checksum there. The end of a write that was
// interrupted is cut off; any other damage is a CorruptError, and then nothing was changed. Check
// reads all.
// Error: vfs.ErrLocked if another process has it open, ErrFormat.
func Open(opt Options) (*Log, error) {
	opt.setDefaults()
	l := &Log{opt: opt}
	l.work = sync.NewCond(&l.mu.Mutex)
	l.room = sync.NewCond(&l.mu.Mutex)
	l.notify = make(chan *writeBatch, 2)
	l.prepare = make(chan struct{}, 1)
	l.useless = make(chan struct{}, 1)
	l.rotated = make(chan struct{}, 1)
	l.stop = make(chan struct{})
	l.failed = make(chan struct{})
	l.tab.groups = make(map[uint64]*groupLog)
	l.mu.cur = &writeBatch{}

	if err := makeDir(opt.FS, opt.Dir); err != nil {
		return nil, err
	}
	var err error
	if l.lock, err = opt.FS.Lock(path.Join(opt.Dir, lockName)); err != nil {
		return nil, err
	}
	start := time.Now()
	r := &recovery{
		fs: opt.FS, dir: opt.Dir, write: true, groups: l.tab.groups,
		problem: func(err error) error { return err }, progress: opt.Progress,
	}
	if err = r.run(&opt.Known); err == nil {
		err = l.begin(r)
	}
	if err != nil {
		return nil, errors.Join(err, r.closeAll(), l.lock.Close())
	}
	if r.records > 0 {
		l.opt.Logger.Info("log recovered", "records", r.records, "bytes", r.bytes, "took", time.Since(start), "cut", !r.tail.sealed)
	}
	if !opt.Manual {
		l.done.Add(4)
		go l.runWriter()    // stopped by Close
		go l.runNotifier()  // stopped by the writer
		go l.runPreparer()  // stopped by Close
		go l.runReclaimer() // stopped by Close
	}
	return l, nil
}

// makeDir makes the directory and what leads to it, durably.
func makeDir(fs vfs.FS, dir string) error {
	if err := fs.MkdirAll(dir); err != nil {
		return err
	}
	for parent := path.Dir(dir); ; parent = path.Dir(parent) {
		if err := fs.SyncDir(parent); err != nil {
			return err
		}
		if parent == path.Dir(parent) || parent == "." {
			return nil
		}
	}
}

// begin starts a new segment after what was recovered, or goes on in the last
// one if the disk is full.
func (l *Log) begin(r *recovery) error {
	l.seed = r.seed
	if len(r.hot) == 0 {
		l.seed = l.opt.Salt
		if l.seed == 0 {
			l.seed = randomSalt()
		}
	}
	l.salt = saltOf(l.seed)
	l.mu.hot, l.mu.cold, l.mu.free = r.hot, r.cold, r.free
	l.mu.epoch, l.mu.oldest = r.epoch, r.oldest
	for _, s := range r.segs {
		l.mu.num = max(l.mu.num, s.num)
	}
	l.beginSize(r.writes)
	if err := l.dropOddSizes(); err != nil {
		return err
	}
	for _, s := range l.mu.hot {
		if s.stamped {
			if err := s.unstamp(); err != nil {
				return err
			}
		}
	}
	var prev *segment
	h := segmentHeader{class: classHot, oldest: l.mu.oldest, salt: l.seed}
	if n := len(l.mu.hot); n > 0 {
		prev = l.mu.hot[n-1]
		h.prev = prev.epoch
	}
	l.mu.end = Position{Log: l.seed}
	if prev != nil {
		if r.tail.sealed { // the End record that Close wrote is written anew
			prev.off -= endSize
			prev.batch--
		}
		l.mu.end.Epoch, l.mu.end.Offset = prev.epoch, prev.off
		// An End record that names a next segment may be of a write whose sync failed. Only
		// the last one can be: the writer begins none before the one before is on disk.
		if !r.tail.sealed || r.tail.next != 0 {
			if err := prev.rewrite(r.tail.written); err != nil {
				return err
			}
		}
	}
	if err := l.beginAfter(prev, h); err != nil {
		return err
	}
	for _, s := range l.mu.cold {
		if !r.coldEnd[s].sealed {
			if err := errors.Join(s.rewrite(0), l.seal(s, 0)); err != nil {
				return err
			}
		}
	}
	if !r.marked {
		if err := l.fillPool(); err != nil {
			return err
		}
		if err := mark(l.opt.FS, l.opt.Dir); err != nil {
			return err
		}
	}
	return l.prepareNext()
}

// beginAfter makes the segment in which the log goes on, and ends the last one of the past, nil for
// none, in favour of it. If there is no room for one the log goes on where it ended, and takes the
// one that is left to the reclaimer only if little is left there.
func (l *Log) beginAfter(prev *segment, h segmentHeader) error {
	s, err := l.nextSegment(h)
	if errors.Is(err, errNoRoom) && (prev == nil || prev.off > prev.size/2) {
		s, err = l.takeSegment(h)
	}
	if errors.Is(err, errNoRoom) && prev != nil {
		l.mu.active = prev
		return prev.wipe()
	}
	if err != nil {
		return err
	}
	l.mu.active, l.mu.hot = s, append(l.mu.hot, s)
	if prev == nil {
		l.mu.oldest = s.epoch
		return nil
	}
	return l.seal(prev, s.epoch)
}

// dropOddSizes removes free segments of a size that this log would not make now:
// unfinished ones, those that it has outgrown, and those of other options.
func (l *Log) dropOddSizes() error {
	var kept, odd []*segment
	for _, s := range l.mu.free {
		if s.size == l.mu.size {
			kept = append(kept, s)
		} else {
			odd = append(odd, s)
		}
	}
	l.mu.free = kept
	return l.discard(odd...)
}

// fillPool makes the spare segments of a new log.
func (l *Log) fillPool() error {
	for len(l.mu.free) < l.opt.SpareSegments {
		s, err := l.newSegment(l.opt.SegmentSize)
		if errors.Is(err, errNoRoom) {
			return nil
		}
		if err != nil {
			return err
		}
		l.mu.free = append(l.mu.free, s)
	}
	return nil
}

func isMarked(fs vfs.FS, dir string) (bool, error) {
	f, err := fs.Open(path.Join(dir, markName))
	if errors.Is(err, vfs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return true, f.Close()
}

// mark says that the log is complete. Only its presence counts.
func mark(fs vfs.FS, dir string) error {
	f, err := fs.Create(path.Join(dir, markName))
	if err != nil {
		return err
	}
	if _, err = f.WriteAt([]byte(markText), 0); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return fs.SyncDir(dir)
}

func randomSalt() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.LittleEndian.Uint64(b[:]) | 1 // 0 means none
}
