package wal

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

// When the disk suddenly fills up, Admit rejects ordinary entries and accepts essential entries
// while space remains. Admitted appends never block.
func TestAdmit(t *testing.T) {
	fs := faultydisk.New(1)
	opt := small(fs)
	opt.Reserve = 1 // the disk fills up before Full can report it
	ballast := false
	opt.OnFull = func() error {
		ballast = true
		return nil
	}
	l := mustOpen(t, opt)
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 20, 1, 1000), State: &HardState{Term: 1, Commit: 20}})
	fs.SetCapacity(1)
	last := uint64(20)
	admitted := func(essential bool, size int) (n int) {
		for ; n < 1000; n++ {
			room, ok := l.Admit(1, 1, size, essential)
			if !ok {
				return n
			}
			last++
			check(t, l.Append(&GroupUpdate{Group: 1, Entries: entries(1, last, last, 1, size), State: &HardState{Term: 1, Commit: last}, Admitted: room}, nil))
			check(t, l.Flush())
		}
		t.Fatal("there is no end of room")
		return n
	}
	admitted(false, 1000)
	if !ballast || !l.Full() {
		t.Errorf("others were asked for room: %t, the log is full: %t", ballast, l.Full())
	}
	if n := admitted(false, 10); n > 0 {
		t.Errorf("%d more of those that can be refused", n)
	}
	if n := admitted(true, 10); n < 10 {
		t.Errorf("%d of those that make room", n)
	}
	wantEntries(t, l, 1, 1, 20, 1, 1000)
	// The remaining space is available for updates that free space.
	put(t, l, GroupUpdate{Group: 1, Base: &CompactionPoint{Index: last, Term: 1}})
	check(t, l.Flush())
	if _, ok := l.Admit(1, 1, 10, true); !ok {
		t.Error("there is no room when all was dropped")
	}
}

// An append that waits for disk space does not cause busy polling, and continues when space is
// available.
func TestWaitingForSpaceDoesNotSpin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := faultydisk.New(1)
		opt := small(fs)
		opt.Manual = false
		fs.SetCapacity(4 * opt.SegmentSize)
		l := mustOpen(t, opt)
		const limit = 1000
		done := make(chan error, 1)
		go func() {
			var err error
			for i := uint64(1); i <= limit && err == nil; i++ {
				err = l.Append(&GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 1000)}, nil)
			}
			done <- err
		}()
		synctest.Wait() // hangs if a goroutine busy-waits
		select {
		case err := <-done:
			t.Fatalf("nothing waits for room: %v", err)
		default:
		}
		fs.SetCapacity(1 << 30)
		time.Sleep(time.Minute)
		check(t, <-done)
		check(t, l.Close())
	})
}

// The log reaches its reserve before the chain is too long, and its first entry stays live.
func TestFullLogReclaimsShortChain(t *testing.T) {
	opt := small(memdisk.New())
	opt.HotSegments, opt.MaxBytes, opt.Reserve = 100, 12*opt.SegmentSize, 4*opt.SegmentSize
	l := mustOpen(t, opt)
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 1, 1, 100), State: &HardState{Term: 1, Commit: 1}})
	last := uint64(0)
	for !l.Full() && last < 1000 {
		last++
		put(t, l, GroupUpdate{Group: 2, Entries: entries(2, last, last, 1, 1000), State: &HardState{Term: 1, Commit: last}})
	}
	put(t, l, GroupUpdate{Group: 2, Base: &CompactionPoint{Index: last, Term: 1}})
	if check(t, l.Flush()); l.Full() {
		t.Errorf("the log is still full: %+v", l.Stats())
	}
	wantEntries(t, reopen(t, l), 1, 1, 1, 1, 100)
}
