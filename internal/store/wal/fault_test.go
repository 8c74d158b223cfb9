package wal

import (
	"errors"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/test/support/faultydisk"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// After a failed sync, the log does not retry or acknowledge, but reads still work.
func TestSyncFailureIsPermanent(t *testing.T) {
	for _, manual := range []bool{true, false} {
		fs := faultydisk.New(1)
		opt := small(fs)
		opt.Manual = manual
		l := mustOpen(t, opt)
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 3, 1, 100)})
		fs.FailSync(1)
		w := make(chanWaiter, 1)
		check(t, l.Append(&GroupUpdate{Group: 1, Entries: entries(1, 4, 6, 1, 100)}, w))
		if manual {
			_ = l.Flush()
		}
		for name, err := range map[string]error{
			"waiter": <-w,
			"Append": l.Append(&GroupUpdate{Group: 1, Entries: entries(1, 7, 7, 1, 100)}, nil),
			"Sync":   l.Sync(),
			"Err":    l.Err(),
		} {
			if !errors.Is(err, ErrFailed) || !errors.Is(err, faultydisk.ErrSyncFailed) {
				t.Errorf("manual %t: %s after a failed sync: %v", manual, name, err)
			}
		}
		select {
		case <-l.Failed():
		default:
			t.Error("Failed is not closed")
		}
		wantEntries(t, l, 1, 1, 3, 1, 100)
		if _, err := l.Term(1, 4); !errors.Is(err, ErrUnavailable) {
			t.Errorf("an entry whose sync failed is there: %v", err)
		}
		if err := l.Close(); !errors.Is(err, ErrFailed) {
			t.Errorf("Close = %v", err)
		}
		opt.FS = fs.Crash()
		l = mustOpen(t, opt)
		wantEntries(t, l, 1, 1, 3, 1, 100)
		check(t, l.Close())
	}
}

// A failed sync can leave data only in the page cache, where the next process reads it and depends
// on it. That data must also survive a later power loss.
func TestSyncFailureBeforePowerLoss(t *testing.T) {
	for seed := range uint64(20) {
		fs := faultydisk.New(seed)
		opt := small(fs)
		l := mustOpen(t, opt)
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 3, 1, 100)})
		fs.FailSync(1)
		w := make(chanWaiter, 1)
		check(t, l.Append(&GroupUpdate{Group: 1, Entries: entries(1, 4, 6, 1, 100)}, w))
		_ = l.Flush()
		if err := <-w; !errors.Is(err, ErrFailed) {
			t.Fatalf("Append = %v", err)
		}
		_ = l.Close() // returns an error, because the log has failed

		l = mustOpen(t, opt)
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 7, 9, 1, 100)})
		opt.FS = fs.Crash()
		_ = l.Close()
		l = mustOpen(t, opt)
		wantEntries(t, l, 1, 1, 9, 1, 100)
		check(t, l.Close())
	}
}

// Recovered data survives a power loss whichever sync failed, including the sync that ends a
// segment.
func TestAnySyncFailsBeforePowerLoss(t *testing.T) {
	// write appends entries three at a time, and returns the last acknowledged index.
	write := func(l *Log, last, to uint64) uint64 {
		for ; last < to; last += 3 {
			w := make(chanWaiter, 1)
			if l.Append(&GroupUpdate{Group: 1, Entries: entries(1, last+1, last+3, 1, 3000)}, w) != nil || l.Flush() != nil || <-w != nil {
				break
			}
			l.Reclaim(t.Context())
		}
		return last
	}
	for i := range 300 {
		n, more := 1+i/2, uint64(1+i%2*40)
		fs := faultydisk.New(uint64(i))
		opt := small(fs)
		l := mustOpen(t, opt)
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 1, 1, 3000)})
		fs.FailSync(n)
		last := write(l, 1, 400)
		if err := l.Close(); !errors.Is(err, ErrFailed) {
			t.Fatalf("sync %d: Close = %v", n, err)
		}

		l = mustOpen(t, opt)
		last = write(l, last, last+more)
		opt.FS = fs.Crash()
		_ = l.Close()
		l, err := Open(opt)
		if err != nil {
			t.Errorf("sync %d: %v", n, err)
			continue
		}
		wantEntries(t, l, 1, 1, last, 1, 3000)
		check(t, l.Close())
	}
}

// filled creates a log with several segments, then closes it or simulates a crash.
func filled(t *testing.T, clean bool) (*faultydisk.Disk, Options) {
	t.Helper()
	fs := faultydisk.New(1)
	opt := small(fs)
	opt.HotSegments = 10
	l := mustOpen(t, opt)
	for i := uint64(1); i <= 100; i++ {
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 1000), State: &HardState{Term: 1, Commit: i}})
	}
	if clean {
		check(t, l.Close())
		return fs, opt
	}
	fs = fs.Crash()
	opt.FS = fs
	return fs, opt
}

// find returns the location of the record for entry i of group 1.
func find(t *testing.T, opt Options, i uint64) (name string, off int64) {
	t.Helper()
	r := &recovery{fs: opt.FS, dir: opt.Dir, groups: make(map[uint64]*groupLog), problem: func(err error) error { return err }}
	check(t, r.run(&ExpectedEnd{}))
	defer r.closeAll()
	d := &r.groups[1].mu.groupIndex
	run := d.runs[d.find(i)]
	return run.seg.name, run.offset(i)
}

// TestFlippedBitIsReportedWithLocation flips a bit in every part of a record. It covers old and
// newest segments, after both a clean close and a crash.
func TestFlippedBitIsReportedWithLocation(t *testing.T) {
	for _, clean := range []bool{true, false} {
		for _, entry := range []uint64{5, 95} {
			for _, at := range []int64{0, 4, 8, 12, 14, 15, 16, 24, 32, 40, 1000} {
				fs, opt := filled(t, clean)
				name, off := find(t, opt, entry)
				check(t, fs.Flip(path.Join(opt.Dir, name), off+at, 3))
				_, err := Open(opt)
				var c *CorruptError
				if !errors.As(err, &c) || c.File != name || c.Offset != off {
					t.Errorf("closed %t, entry %d, byte %d at %s %d: Open = %v", clean, entry, at, name, off, err)
				}
				rep, err := Check(fs, opt.Dir, ExpectedEnd{}, nil)
				if err != nil || len(rep.Problems) == 0 || !errors.As(rep.Problems[0], &c) || c.File != name || c.Offset != off {
					t.Errorf("closed %t, entry %d, byte %d: Check = %+v, %v", clean, entry, at, rep, err)
				}
			}
		}
	}
}

func TestFlippedHeaderIsNoticed(t *testing.T) {
	for _, clean := range []bool{true, false} {
		_, opt := filled(t, clean)
		var names []string
		r := &recovery{fs: opt.FS, dir: opt.Dir, groups: make(map[uint64]*groupLog), problem: func(err error) error { return err }}
		check(t, r.run(&ExpectedEnd{}))
		for _, s := range r.hot {
			names = append(names, s.name)
		}
		check(t, r.closeAll())
		for _, name := range names {
			fs, opt := filled(t, clean)
			for slot := range int64(2) {
				check(t, fs.Flip(path.Join(opt.Dir, name), slot*slotSize+20, 0))
			}
			if _, err := Open(opt); !errors.Is(err, ErrCorrupt) {
				t.Errorf("closed %t: Open with a damaged header of %s: %v", clean, name, err)
			}
		}
	}
}

// Every read verifies checksums, so corruption that occurs while the log is open is detected.
func TestBitFlippedWhileOpen(t *testing.T) {
	fs := faultydisk.New(1)
	l := mustOpen(t, small(fs))
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 3, 1, 100), Snapshot: &Snapshot{Index: 3, Data: []byte("abc")}})
	name := path.Join(l.opt.Dir, l.mu.active.name)
	run := l.lookup(1).mu.runs[0]
	check(t, fs.Flip(name, run.offset(2)+recordHeader+5, 1))
	part := l.lookup(1).mu.snap.parts[0]
	check(t, fs.Flip(name, part.off+recordHeader, 1))
	var r Reader
	if _, err := l.Read(&r, 1, 2, 3, 1); !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), run.seg.name) {
		t.Errorf("Read of a damaged entry: %v", err)
	}
	if es, err := l.Read(&r, 1, 1, 2, 1); err != nil || len(es) != 1 {
		t.Errorf("Read of the entry before: %v", err)
	}
	if _, err := l.Snapshot(1); !errors.Is(err, ErrCorrupt) {
		t.Errorf("Snapshot: %v", err)
	}
}

func TestMissingSegmentIsNoticed(t *testing.T) {
	fs, opt := filled(t, true)
	name, _ := find(t, opt, 40)
	check(t, fs.Remove(path.Join(opt.Dir, name)))
	if _, err := Open(opt); !errors.Is(err, ErrCorrupt) {
		t.Errorf("Open without %s: %v", name, err)
	}
}

func TestCheckAcceptsValidLog(t *testing.T) {
	fs, opt := filled(t, true)
	before := fs.Ops()
	rep, err := Check(fs, opt.Dir, ExpectedEnd{}, nil)
	if err != nil || len(rep.Problems) > 0 || rep.TornTail || rep.Records < 200 {
		t.Errorf("Check = %+v, %v", rep, err)
	}
	want := GroupCheckReport{ID: 1, First: 1, Last: 100, State: HardState{Term: 1, Commit: 100}}
	if len(rep.Groups) != 1 || rep.Groups[0] != want {
		t.Errorf("groups: %+v", rep.Groups)
	}
	if fs.Ops() != before {
		t.Error("Check changed the disk")
	}
	l := mustOpen(t, opt)
	if _, err := Check(fs, opt.Dir, ExpectedEnd{}, nil); !errors.Is(err, vfs.ErrLocked) {
		t.Errorf("Check of an open log: %v", err)
	}
	check(t, l.Close())
	fs, opt = filled(t, false)
	if rep, err := Check(fs, opt.Dir, ExpectedEnd{}, nil); err != nil || len(rep.Problems) > 0 || !rep.TornTail {
		t.Errorf("Check after a crash = %+v, %v", rep, err)
	}
}

func TestUnknownFormatIsRefused(t *testing.T) {
	fs, opt := filled(t, true)
	name, _ := find(t, opt, 1)
	f, err := fs.OpenWrite(path.Join(opt.Dir, name))
	check(t, err)
	h := segmentHeader{epoch: 100, size: opt.SegmentSize}
	b := h.append(nil)
	b[8] = formatVersion + 1
	b = fixHeader(b)
	_, err = f.WriteAt(b, 0)
	check(t, err)
	if _, err := Open(opt); !errors.Is(err, ErrFormat) {
		t.Errorf("Open of a newer format: %v", err)
	}
}

// TestFullDisk fills the disk. The log reports Full in advance, still accepts updates that free
// space, and resumes automatically.
func TestFullDisk(t *testing.T) {
	fs := faultydisk.New(1)
	opt := small(fs)
	opt.Reserve = 2 * opt.SegmentSize
	fs.SetCapacity(10 * opt.SegmentSize)
	l := mustOpen(t, opt)
	notified := 0
	l.OnSpaceAvailable(func() { notified++ })
	i := uint64(0)
	for !l.Full() {
		i++
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 1000), State: &HardState{Term: 1, Commit: i}})
		if i > 1000 {
			t.Fatal("never full")
		}
	}
	if s, _ := fs.Space("/"); s.Free > opt.Reserve {
		t.Errorf("full with %d bytes free", s.Free)
	}
	wantEntries(t, l, 1, 1, i, 1, 1000)
	// Use up the reserve too. Entries are eventually rejected with an error, because a log with
	// Options.Manual cannot wait for space.
	var err error
	for err == nil && i < 1000 {
		u := GroupUpdate{Group: 1, Entries: entries(1, i+1, i+1, 1, 1000), State: &HardState{Term: 1, Commit: i + 1}}
		if err = l.Append(&u, nil); err == nil {
			i++
			check(t, l.Flush())
		}
	}
	if !errors.Is(err, errNoSegmentSpace) {
		t.Fatalf("appending to a full disk: %v", err)
	}
	wantEntries(t, l, 1, 1, i, 1, 1000)
	// Compact the log. The record still fits, and frees space.
	put(t, l, GroupUpdate{Group: 1, Base: &CompactionPoint{Index: i, Term: 1}})
	check(t, l.Flush())
	if l.Full() || notified != 1 {
		t.Errorf("after dropping everything: full %t, told %d times", l.Full(), notified)
	}
	for range 200 {
		i++
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 1000), State: &HardState{Term: 1, Commit: i}})
		check(t, l.Append(&GroupUpdate{Group: 1, Base: &CompactionPoint{Index: i, Term: 1}}, nil))
	}
	l = reopen(t, l)
	if info, _ := l.Info(1); info.Last != i {
		t.Errorf("last is %d, want %d", info.Last, i)
	}
}

// Running out of file descriptors is treated like a full disk, not like a disk failure. The log
// resumes when descriptors are available.
func TestDescriptorExhaustionIsTemporary(t *testing.T) {
	fs := faultydisk.New(1)
	opt := small(fs)
	l := mustOpen(t, opt)
	fs.Exhaust(true)
	i := uint64(0)
	var err error
	for err == nil && i < 1000 {
		u := GroupUpdate{Group: 1, Entries: entries(1, i+1, i+1, 1, 1000), State: &HardState{Term: 1, Commit: i + 1}}
		if err = l.Append(&u, nil); err == nil {
			i++
			check(t, l.Flush())
		}
	}
	if !errors.Is(err, errNoSegmentSpace) || !l.Full() || l.Err() != nil {
		t.Fatalf("without descriptors, after %d entries: %v, full %t, failed: %v", i, err, l.Full(), l.Err())
	}
	// Free one more segment than the log keeps as spares.
	put(t, l, GroupUpdate{Group: 1, Base: &CompactionPoint{Index: i, Term: 1}})
	check(t, l.Flush())
	fs.Exhaust(false)
	check(t, l.Flush())
	if l.Full() {
		t.Error("descriptors are there again, and the log is still full")
	}
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i+1, i+50, 1, 1000)})
	wantEntries(t, l, 1, i+1, i+50, 1, 1000)
}

func TestQuota(t *testing.T) {
	opt := small(memdisk.New())
	opt.MaxBytes = 6 * opt.SegmentSize
	l := mustOpen(t, opt)
	for i := uint64(1); !l.Full(); i++ {
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 1000), State: &HardState{Term: 1, Commit: i}})
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if used := l.usedBytes(); used > opt.MaxBytes {
		t.Errorf("the segments take %d bytes of %d", used, opt.MaxBytes)
	}
}

// After a power loss during the reuse of a segment, either the old or the new header must be found.
// If the epoch were lost, it could be assigned to the same segment again, and the old records would
// become valid.
func TestInterruptedReuseKeepsTheEpoch(t *testing.T) {
	found := make(map[uint64]int)
	for seed := range uint64(200) {
		fs := faultydisk.New(seed)
		check(t, fs.MkdirAll("wal"))
		check(t, fs.SyncDir("/"))
		s, err := createSegment(fs, "wal", 1, 16<<10, nil)
		check(t, err)
		for epoch := uint64(1); epoch < 4; epoch++ {
			check(t, s.startUse(segmentHeader{epoch: epoch}))
		}
		fs.CutPower(1 + int(seed%2)) // lose power during the write or the sync
		if err := s.startUse(segmentHeader{epoch: 4}); !errors.Is(err, faultydisk.ErrPowerOff) {
			t.Fatal(err)
		}
		disk := fs.Crash()
		f, err := disk.Open("wal/" + s.name)
		check(t, err)
		again := &segment{file: f, name: s.name}
		if ok, err := again.readHeader(); err != nil || !ok {
			t.Fatalf("seed %d: no header is found: %v", seed, err)
		}
		found[again.epoch]++
	}
	if len(found) != 2 || found[3] == 0 || found[4] == 0 {
		t.Errorf("epochs found, and how often: %v", found)
	}
}

// The log can be reopened repeatedly on a full disk, after a clean close or a crash. No data is
// lost, and the remains of an interrupted write do not reappear after new records.
func TestStartsOnAFullDisk(t *testing.T) {
	for seed := range uint64(20) {
		fs := faultydisk.New(seed)
		opt := small(fs)
		fs.SetCapacity(opt.SegmentSize + 4<<10) // space for only one segment
		l := mustOpen(t, opt)
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 10, 1, 600)})
		last := uint64(10)
		for round := range uint64(6) {
			if (seed+round)%3 == 0 {
				check(t, l.Close())
				opt.ExpectedEnd.End = l.End()
			} else {
				check(t, l.Append(&GroupUpdate{Group: 1, Entries: entries(1, last+1, last+5, 1, 600)}, nil))
				// Lose power after the free space check, during the write or later.
				fs.CutPower(3 + int(round%5))
				_ = l.Flush()
			}
			fs = fs.Crash()
			opt.FS = fs
			l = mustOpen(t, opt)
			if info, err := l.Info(1); err != nil || info.Last < last {
				t.Fatalf("seed %d, round %d: the log ends at %d of %d: %v", seed, round, info.Last, last, err)
			}
			last++
			put(t, l, GroupUpdate{Group: 1, Entries: entries(1, last, last, 1, 600)})
			fs = fs.Crash()
			opt.FS = fs
			l = mustOpen(t, opt)
			if info, err := l.Info(1); err != nil || info.Last != last {
				t.Fatalf("seed %d, round %d: the log ends at %d, and %d was written last: %v", seed, round, info.Last, last, err)
			}
			wantEntries(t, l, 1, 1, last, 1, 600)
		}
	}
}

// The reclaimer must not append after Close, even if it is in the middle of a step.
func TestReclaimerDoesNotAppendAfterClose(t *testing.T) {
	l := mustOpen(t, small(faultydisk.New(1)))
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 40, 1, 1000), State: &HardState{Term: 1, Commit: 40}})
	l.mu.Lock()
	oldest, before := l.mu.hot[0], l.mu.active.off
	l.mu.closed = true
	l.mu.Unlock()
	if err := l.retire(oldest, false); !errors.Is(err, ErrClosed) || l.mu.active.off != before {
		t.Errorf("retiring a segment of a closed log: %v, and its end moves from %d to %d", err, before, l.mu.active.off)
	}
}

// The disk fails while the notifier's queue is full. The writer then blocks sending its last batch,
// and must not hold the log's mutex, which the notifier needs.
func TestFailureWhileTheNotifierIsBehind(t *testing.T) {
	opt := small(faultydisk.New(1))
	opt.Manual = false
	l := mustOpen(t, opt)
	await := func(what string, so func() bool) {
		t.Helper()
		for end := time.Now().Add(30 * time.Second); !so(); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("waited in vain until", what)
			}
		}
	}
	slow, last := make(chanWaiter), make(chanWaiter, 1)
	for range cap(l.notify) + 1 {
		l.inFlight.Add(1)
		l.notify <- &writeBatch{waiters: []SyncWaiter{slow}}
	}
	behind := l.inFlight.Load()
	l.mu.Lock()
	l.mu.cur.waiters = append(l.mu.cur.waiters, last)
	l.fail(errors.New("no power"))
	l.mu.Unlock()
	await("the writer gives up", func() bool { return l.inFlight.Load() > behind })
	go func() {
		for range behind {
			<-slow
		}
	}()
	await("the last waiter is told", func() bool { return len(last) > 0 })
	if err := <-last; !errors.Is(err, ErrFailed) {
		t.Errorf("the last waiter was told %v", err)
	}
	if err := l.Close(); !errors.Is(err, ErrFailed) {
		t.Errorf("Close: %v", err)
	}
}
