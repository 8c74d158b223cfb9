package wal

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

// A new log uses little disk space. The segment size grows when a segment fills up, and is
// preserved across a restart.
func TestSegmentsGrowWithUse(t *testing.T) {
	opt := Options{FS: memdisk.New(), Dir: "wal", SegmentSize: 16 << 20, Reserve: 1, Manual: true}
	taken := func(l *Log) int64 {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.usedBytes()
	}
	l := mustOpen(t, opt)
	if got := taken(l); got > 1<<20 {
		t.Errorf("a new log takes %d bytes", got)
	}
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 2, 1, 100)})
	for i := uint64(3); i < 60; i++ { // 3.7 MiB
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 64<<10)})
	}
	if got := taken(l); got > 20<<20 || l.mu.active.size < 1<<20 {
		t.Errorf("with 4 MiB the log takes %d bytes, and is in a segment of %d", got, l.mu.active.size)
	}
	grown := l.mu.active.size
	put(t, l, GroupUpdate{Group: 2, Entries: entries(2, 1, 1, 1, l.MaxEntry())})
	for range 2 {
		wantEntries(t, l, 1, 1, 2, 1, 100)
		wantEntries(t, l, 1, 3, 59, 1, 64<<10)
		wantEntries(t, l, 2, 1, 1, 1, l.MaxEntry())
		l = reopen(t, l)
		if got := l.mu.active.size; got < grown || got == l.opt.SegmentSize {
			t.Errorf("the log goes on in a segment of %d bytes", got)
		}
	}
	check(t, l.Close())
}

// A little live data in the small initial segments must not prevent hundreds of large later
// segments from being freed.
func TestSmallFirstSegmentsDoNotPinChain(t *testing.T) {
	l := mustOpen(t, Options{FS: memdisk.New(), Dir: "wal", SegmentSize: 1 << 20, FirstSegment: 16 << 10, HotSegments: 4, Reserve: 1, Manual: true})
	put(t, l, GroupUpdate{Group: 2, Entries: entries(2, 1, 1, 1, 100), State: &HardState{Term: 1, Commit: 1}})
	const under = 8 // number of uncommitted entries, 512 KiB in total
	for i := uint64(1); i < 400; i++ {
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 64<<10), State: &HardState{Term: 1, Commit: max(i, under) - under}})
		if i > under {
			put(t, l, GroupUpdate{Group: 1, Base: &CompactionPoint{Index: i - under, Term: 1}})
		}
	}
	if got := l.Stats().HotSegments; got > 4+2 {
		t.Errorf("%d segments are in the chain", got)
	}
	wantEntries(t, l, 2, 1, 1, 1, 100)
	check(t, l.Close())
}

// A busy log reuses freed segments, and deletes the excess once it is idle.
func TestBusyLogKeepsSegments(t *testing.T) {
	l := mustOpen(t, Options{FS: memdisk.New(), Dir: "wal", SegmentSize: 64 << 10, HotSegments: 6, Reserve: 1})
	const last = 30 // enough entries for six segments
	for i := uint64(1); i <= last; i++ {
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 12<<10), State: &HardState{Term: 1, Commit: i}})
	}
	put(t, l, GroupUpdate{Group: 1, Base: &CompactionPoint{Index: last, Term: 1}})
	check(t, l.reclaimSegments())
	if got := l.Stats().FreeSegments; got <= l.opt.SpareSegments {
		t.Errorf("%d segments are kept under load", got)
	}
	l.mu.Lock()
	l.mu.began = l.mu.began.Add(-fillTime)
	l.mu.Unlock()
	if !l.mayHaveReclaimable() {
		t.Error("nobody is told that there are more segments than are needed")
	}
	check(t, l.reclaimSegments())
	if got := l.Stats().FreeSegments; got > l.opt.SpareSegments {
		t.Errorf("%d segments are kept at rest", got)
	}
	check(t, l.Close())
}

// Open does not zero new segments if the log's writes are large, because zeroing would dominate the
// startup time.
func TestOpenSkipsZeroingForLargeWrites(t *testing.T) {
	for _, c := range []struct {
		writes uint64
		size   int
		want   bool
	}{{20, 50, true}, {20, 3 * smallWrite / 2, false}, {1<<16 + 20, 50, true}} {
		o := small(memdisk.New())
		o.SegmentSize, o.FirstSegment = 16<<20, 16<<20
		l := mustOpen(t, o)
		for i := range c.writes {
			put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i+1, i+1, 1, c.size)})
		}
		if l = reopen(t, l); l.mu.small != c.want {
			t.Errorf("%d writes of %d bytes: most are small: %v", c.writes, c.size, l.mu.small)
		}
		check(t, l.Close())
	}
}

// Segments are zeroed in short pieces only while there are small writes, whose syncs must wait for
// each piece.
func TestSmallWritesWaitForShortPieces(t *testing.T) {
	disk := &meteredFS{FS: memdisk.New()}
	l := mustOpen(t, Options{FS: disk, Dir: "wal", SegmentSize: 4 << 20, FirstSegment: 1 << 20, Reserve: 1, Manual: true})
	if disk.longestWrite != len(zeros) {
		t.Errorf("the start wrote %d bytes at a time", disk.longestWrite)
	}
	var index uint64
	write := func(bytes int) {
		index++
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, index, index, 1, bytes)})
	}
	for range 1500 {
		write(1 << 10)
	}
	l.mu.Lock()
	next := l.zeroPieces()
	l.mu.Unlock()
	// Each step has the KiB that the log writes during one zeroing write, and the expected size in
	// KiB of the next zeroing write.
	for i, step := range [][2]int{{1, 32}, {1, 32}, {0, 64}, {16, 128}, {0, 256}, {0, 512}, {0, 1024}, {0, 1024}, {1, 32}} {
		if step[0] > 0 {
			write(step[0] << 10)
		}
		if got := next() >> 10; got != step[1] {
			t.Errorf("step %d: a piece of %d KiB behind a write of %d, want %d", i, got, step[0], step[1])
		}
	}
	check(t, l.Close())
}

// An entry that is larger than a segment takes little more than its own size, also when it is
// copied and after a restart. It is refused if the disk cannot hold it.
func TestLargeEntryKeepsSegmentsSmall(t *testing.T) {
	const large = 5 << 20
	fs := faultydisk.New(1)
	fs.SetCapacity(32 << 20)
	l := mustOpen(t, Options{FS: fs, Dir: "wal", BusySegment: 1 << 20, Reserve: 8 << 20, Manual: true})
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 1, 1, large), State: &HardState{Term: 1, Commit: 1}})
	for range 2 {
		check(t, l.Flush())
		if used := l.Usage().Files; used > large+8<<20 || l.Full() {
			t.Fatalf("the log takes %d KiB, and is full: %t", used>>10, l.Full())
		}
		l = reopen(t, l)
		wantEntries(t, l, 1, 1, 1, 1, large)
	}
	fs.SetCapacity(l.Usage().Files + 4<<20)
	check(t, l.Flush())
	if _, ok := l.Admit(1, 1, large, true); ok {
		t.Error("an entry that exceeds the free space is admitted")
	}
	if _, ok := l.Admit(1, 1, 2<<20, true); !ok {
		t.Error("an entry that fits in the reserve is refused")
	}
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 2, 2, 1, 2<<20), State: &HardState{Term: 1, Commit: 2}})
	wantEntries(t, reopen(t, l), 1, 2, 2, 1, 2<<20)
}
