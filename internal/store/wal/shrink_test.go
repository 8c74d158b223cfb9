package wal

import (
	"errors"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
	"github.com/millrace-mq/millrace/test/support/tier"
)

const burstEntry = 100 << 10

// writeBurst appends 24 MiB to group 1 from the given index on, and drops all but the last ten
// entries. It returns the last index.
func writeBurst(t *testing.T, l *Log, first uint64) (last uint64) {
	t.Helper()
	for last = first; last < first+240; last++ {
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, last, last, 1, burstEntry), State: &HardState{Term: 1, Commit: last}})
	}
	last--
	put(t, l, GroupUpdate{Group: 1, Base: &CompactionPoint{Index: last - 10, Term: 1}})
	return last
}

// passTime lets a Manual log observe two quiet periods of the given length.
func passTime(l *Log, now *time.Time, d time.Duration) (err error) {
	for range 2 {
		if *now = now.Add(d); l.measureLoad(*now) {
			err = errors.Join(err, l.shrink(), l.Flush())
		}
	}
	return err
}

func totalSize(l *Log) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.usedBytes()
}

// After a burst, the log gives up its large segments. It waits longer before it does so again.
func TestLogShrinksAfterBurst(t *testing.T) {
	l := mustOpen(t, Options{FS: memdisk.New(), Dir: "wal", SegmentSize: 16 << 20, Reserve: 1, Manual: true})
	put(t, l, GroupUpdate{Group: 2, Entries: entries(2, 1, 3, 1, 100), State: &HardState{Term: 1, Commit: 2}})
	now, last := time.Now(), uint64(0)
	for round := range 2 {
		last = writeBurst(t, l, last+1)
		if check(t, passTime(l, &now, firstShrinkWindow)); round == 1 {
			if got := totalSize(l); got < toleratedWaste {
				t.Errorf("the log shrank to %d bytes without a longer wait", got)
			}
			check(t, passTime(l, &now, 2*firstShrinkWindow))
		}
		if got := totalSize(l); got > 16<<20 {
			t.Errorf("round %d: the log takes %d bytes for 1 MB of entries", round, got)
		}
		if got := l.Stats().FreeSegments; got < l.opt.SpareSegments {
			t.Errorf("round %d: only %d spare segments are left for a full disk", round, got)
		}
	}
	l = reopen(t, l)
	wantEntries(t, l, 1, last-9, last, 1, burstEntry)
	wantEntries(t, l, 2, 1, 3, 1, 100)
	check(t, l.Close())
}

// A power loss at any step of shrinking loses nothing.
func TestPowerLossWhileShrinking(t *testing.T) {
	disk := faultydisk.New(1)
	opt := Options{FS: disk, Dir: "wal", SegmentSize: 8 << 20, Reserve: 1, Manual: true}
	l := mustOpen(t, opt)
	put(t, l, GroupUpdate{Group: 2, Entries: entries(2, 1, 3, 1, 100), State: &HardState{Term: 1, Commit: 2}})
	last := writeBurst(t, l, 1)
	check(t, l.Close())
	for cut, err := 1, faultydisk.ErrPowerOff; err != nil; cut += tier.Choose(11, 1) {
		attempt, now := disk.Crash(), time.Now()
		opt.FS = attempt
		l = mustOpen(t, opt)
		attempt.CutPower(cut)
		if err = passTime(l, &now, firstShrinkWindow); err != nil && !errors.Is(err, faultydisk.ErrPowerOff) {
			t.Fatal(err)
		}
		if err == nil && totalSize(l) > 16<<20 {
			t.Errorf("the log takes %d bytes", totalSize(l))
		}
		opt.FS = attempt.Crash()
		l = mustOpen(t, opt)
		wantEntries(t, l, 1, last-9, last, 1, burstEntry)
		wantEntries(t, l, 2, 1, 3, 1, 100)
	}
}

// Load does not grow segments beyond Options.BusySegment, but a large entry still fits.
func TestBusySegmentLimitsGrowth(t *testing.T) {
	l := mustOpen(t, Options{FS: memdisk.New(), Dir: "wal", SegmentSize: 16 << 20, BusySegment: 1 << 20, Reserve: 1, Manual: true})
	writeBurst(t, l, 1)
	if _, ok := l.Admit(1, 100, 3<<20, false); !ok || l.mu.size != 1<<20 {
		t.Errorf("admitted: %t, with segments of %d bytes", ok, l.mu.size)
	}
	put(t, l, GroupUpdate{Group: 2, Entries: entries(2, 1, 1, 1, l.MaxEntry())})
	wantEntries(t, l, 2, 1, 1, 1, l.MaxEntry())
	check(t, l.Close())
}
