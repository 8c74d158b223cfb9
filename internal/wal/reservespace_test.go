package wal

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/vfs/memdisk"
)

// On a disk that is full all at once, what can be refused is, before it is appended; what makes
// room goes on for as long as there is some, and nobody who was admitted waits.
func TestAdmit(t *testing.T) {
	fs := memdisk.NewFaulty(1)
	opt := small(fs)
	opt.Reserve = 1 // nobody has seen it coming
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
	// Housekeeping has what is left.
	put(t, l, GroupUpdate{Group: 1, Base: &CompactionPoint{Index: last, Term: 1}})
	check(t, l.Flush())
	if _, ok := l.Admit(1, 1, 10, true); !ok {
		t.Error("there is no room when all was dropped")
	}
}

// Whoever waits for room on a full disk keeps nobody busy meanwhile, and goes on when there is
// some.
func TestWaitingForRoomRests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := memdisk.NewFaulty(1)
		opt := small(fs)
		opt.Manual = false
		fs.SetCapacity(4 * opt.SegmentSize)
		l := mustOpen(t, opt)
		const most = 1000
		done := make(chan error, 1)
		go func() {
			var err error
			for i := uint64(1); i <= most && err == nil; i++ {
				err = l.Append(&GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 1000)}, nil)
			}
			done <- err
		}()
		synctest.Wait() // for ever, if somebody does not rest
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
