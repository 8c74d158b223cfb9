package wal

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"path"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

const (
	lockName = "LOCK"
	// formatFileName is the file that marks a log as fully created. A directory without it holds a
	// new log, and a directory with it must contain segments.
	formatFileName = "FORMAT"
	formatFileText = "millrace write-ahead log, format 1\n"
)

// Open opens the log in opt.Dir, or creates it. It scans every segment that has no index file,
// usually only the newest, and verifies all checksums in those segments. Use Check to verify the
// entire log.
//
// An interrupted final write is truncated. For any other damage, Open returns a CorruptError and
// leaves the files unchanged. It returns vfs.ErrLocked if another process has the log open, and
// ErrFormat if the format is not supported.
func Open(opt Options) (*Log, error) {
	opt.setDefaults()
	l := &Log{opt: opt}
	l.workCond = sync.NewCond(&l.mu.Mutex)
	l.spaceCond = sync.NewCond(&l.mu.Mutex)
	l.notify = make(chan *writeBatch, 2)
	l.prepare = make(chan struct{}, 1)
	l.reclaimWanted = make(chan struct{}, 1)
	l.rotated = make(chan struct{}, 1)
	l.damageFound = make(chan struct{}, 1)
	l.tasks = make(chan func())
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
	err = r.run(&opt.ExpectedEnd)
	if err == nil {
		err = l.initFromRecovery(r)
	}
	if err != nil {
		return nil, errors.Join(err, r.closeAll(), l.lock.Close())
	}
	l.droppedRecord = r.droppedRecord
	if r.records > 0 {
		l.opt.Logger.Info("write-ahead log recovered", "records", r.records, "bytes", r.bytes, "took", time.Since(start), "cut", !r.tail.sealed)
	}
	if !opt.Manual {
		l.done.Go(l.runWriter)    // stopped by Close
		l.done.Go(l.runNotifier)  // stopped by the writer
		l.done.Go(l.runPreparer)  // stopped by Close
		l.done.Go(l.runReclaimer) // stopped by Close
	}
	return l, nil
}

// makeDir creates the directory and its parents, and syncs the parents.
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

// initFromRecovery sets up the log from the recovered state and starts a new segment. If the disk
// is full, it continues in the last segment instead.
func (l *Log) initFromRecovery(r *recovery) error {
	l.seed = r.seed
	if len(r.hot) == 0 {
		l.seed = l.opt.Salt
		if l.seed == 0 {
			l.seed = randomSalt()
		}
	}
	l.salt = saltOf(l.seed)
	l.mu.hot = r.hot
	l.mu.cold = r.cold
	l.mu.free = r.free
	l.mu.epoch, l.mu.oldest = r.epoch, r.oldest
	for _, s := range r.segs {
		l.mu.num = max(l.mu.num, s.num)
	}
	l.initSegmentSize(r.writes)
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
		if r.tail.sealed { // the End record written by Close will be overwritten
			prev.off -= endSize
			prev.batch--
		}
		l.mu.end.Epoch, l.mu.end.Offset = prev.epoch, prev.off
		// Unless the log was closed cleanly, write the last batch again, because its sync may have
		// failed. Earlier batches are safe, because the writer starts a batch only after the
		// previous one is synced. An End record that points to a next segment does not indicate a
		// clean close, so the last batch is written again in that case too.
		if !r.tail.sealed || r.tail.next != 0 {
			if err := prev.rewrite(r.tail.written); err != nil {
				return err
			}
		}
	}
	if err := l.startActiveSegment(prev, h); err != nil {
		return err
	}
	for _, s := range l.mu.cold {
		if !r.coldEnd[s].sealed {
			if err := errors.Join(s.rewrite(0), l.seal(s, 0)); err != nil {
				return err
			}
		}
	}
	if !r.formatFileFound {
		if err := l.fillPool(); err != nil {
			return err
		}
		if err := writeFormatFile(l.opt.FS, l.opt.Dir); err != nil {
			return err
		}
	}
	return l.prepareNext()
}

// startActiveSegment starts a new active segment and seals prev, which is the last recovered
// segment or nil. If there is no space for a new segment, the log continues in prev. However, if
// prev is nil or more than half full, startActiveSegment first tries the spare segment that is
// reserved for the reclaimer.
func (l *Log) startActiveSegment(prev *segment, h segmentHeader) error {
	s, err := l.acquireHotSegment(h, 0)
	if errors.Is(err, errNoSegmentSpace) && (prev == nil || prev.off > prev.size/2) {
		s, err = l.acquireAnySegment(h, 0)
	}
	if errors.Is(err, errNoSegmentSpace) && prev != nil {
		l.mu.active = prev
		prev.end.Store(prev.off)
		return prev.zeroTail()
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

// dropOddSizes deletes free segments whose size differs from the current segment size. Such files
// are incomplete, predate a size increase, or were created with different options.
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

// fillPool creates the missing spare segments, as far as there is space.
func (l *Log) fillPool() error {
	for range l.opt.SpareSegments - l.Stats().FreeSegments {
		s, err := l.newSegment(0, l.opt.SegmentSize)
		if errors.Is(err, errNoSegmentSpace) {
			return nil
		}
		if err != nil {
			return err
		}
		l.mu.Lock()
		l.mu.free = append(l.mu.free, s)
		l.mu.Unlock()
	}
	return nil
}

func hasFormatFile(fs vfs.FS, dir string) (bool, error) {
	f, err := fs.Open(path.Join(dir, formatFileName))
	if errors.Is(err, vfs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return true, f.Close()
}

// writeFormatFile creates the FORMAT file, which marks the log as fully created. Its contents are
// never checked.
func writeFormatFile(fs vfs.FS, dir string) error {
	f, err := fs.Create(path.Join(dir, formatFileName))
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte(formatFileText), 0)
	if err == nil {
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
	return binary.LittleEndian.Uint64(b[:]) | 1 // never 0, which means no salt
}

// DroppedRecord reports whether Open truncated the log at an invalid record of the last write. The
// log cannot tell whether a crash interrupted that write, or whether it was damaged after its sync.
func (l *Log) DroppedRecord() bool { return l.droppedRecord }
