package wal

import (
	"math/rand/v2"
	"path"
	"testing"

	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

const (
	repairableEntries = 120
	repairableSize    = 200
)

// fillRepairable returns a log with hot segments, both kinds of cold segments, and dead records.
// Group 1 is committed, and group 2 is uncommitted, so that it has carry records.
func fillRepairable(t *testing.T, fs *faultydisk.Disk) *Log {
	opt := small(fs)
	opt.Repairable = true
	l := mustOpen(t, opt)
	put(t, l, GroupUpdate{Group: 4, Entries: entries(4, 1, 150, 1, repairableSize), State: &HardState{Term: 1, Commit: 150}})
	for i := uint64(1); i <= repairableEntries; i++ {
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, repairableSize), State: &HardState{Term: 1, Vote: 7, Commit: i}})
		put(t, l, GroupUpdate{Group: 2, Entries: entries(2, i, i, 1, repairableSize)})
		put(t, l, GroupUpdate{Group: 3, Entries: entries(3, i, i, 1, 1500), State: &HardState{Term: 1, Commit: i}})
		put(t, l, GroupUpdate{Group: 3, Base: &CompactionPoint{Index: i, Term: 1}})
	}
	return l
}

func scrubAll(t *testing.T, l *Log) {
	t.Helper()
	for c, n := new(ScrubCursor), int64(1); n > 0; {
		var err error
		n, err = l.Scrub(c)
		check(t, err)
	}
}

// repairAll repairs the log until it is intact or has failed.
func repairAll(l *Log) error {
	for range 5 {
		records, err := l.ResolveDamage()
		for i := 0; i < len(records) && err == nil; i++ {
			r := records[i]
			err = l.RepairEntry(r.Group, &entries(r.Group, r.Index, r.Index, r.Term, repairableSize)[0])
		}
		if err != nil || len(l.ListDamage()) == 0 {
			return err
		}
	}
	return l.ListDamage()[0]
}

// wantRepaired checks the contents of a log from fillRepairable after a power loss.
func wantRepaired(t *testing.T, l *Log, fs *faultydisk.Disk) {
	t.Helper()
	opt := l.opt
	opt.FS = fs.Crash()
	l = mustOpen(t, opt)
	wantEntries(t, l, 1, 1, repairableEntries, 1, repairableSize)
	wantEntries(t, l, 2, 1, repairableEntries, 1, repairableSize)
	wantEntries(t, l, 4, 1, 150, 1, repairableSize)
	scrubAll(t, l)
	if info, _ := l.Info(1); info.State.Vote != 7 || len(l.ListDamage()) > 0 {
		t.Fatalf("state: %+v; damage: %v", info.State, l.ListDamage())
	}
}

// A scrub finds an overwritten range anywhere in the log, and the repair loses nothing.
func TestDamageIsRepaired(t *testing.T) {
	for seed := range uint64(90) {
		fs, r := faultydisk.New(seed), rand.New(rand.NewPCG(seed, 1))
		l := fillRepairable(t, fs)
		if seed%2 == 0 {
			l = reopen(t, l)
			put(t, l, GroupUpdate{Group: 3, State: &HardState{Term: 2}})
		}
		used := l.listUsedSegments()
		s := used[r.IntN(len(used))]
		at := headerPage + r.Int64N(s.end.Load()-headerPage)&^(align-1)
		length := min([]int64{1, 64, 1024}[seed%3], s.end.Load()-at)
		if seed%10 == 0 {
			at, length = s.slot*slotSize+r.Int64N(headerLen), 1
		}
		for i := range length {
			check(t, fs.Flip(path.Join(l.opt.Dir, s.name), at+i, r.UintN(8)))
		}
		if scrubAll(t, l); len(l.ListDamage()) != 1 {
			t.Fatalf("seed %d: the scrub found %v", seed, l.ListDamage())
		}
		if err := repairAll(l); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		wantRepaired(t, l, fs)
	}
}

// The reclaimer finds damage halfway through a copy. The log keeps working, and accepts only the
// original entry as a repair.
func TestReclaimerWaitsForRepair(t *testing.T) {
	fs := faultydisk.New(1)
	l := fillRepairable(t, fs)
	put(t, l, GroupUpdate{Group: 5, Entries: entries(5, 1, 1, 1, repairableSize), State: &HardState{Term: 1, Commit: 1}})
	run, _ := l.lookup(5).findEntry(1)
	check(t, fs.Flip(path.Join(l.opt.Dir, run.seg.name), run.offset(1)+recordHeader, 0))
	for i := uint64(repairableEntries + 1); i < 3*repairableEntries; i++ {
		put(t, l, GroupUpdate{Group: 3, Entries: entries(3, i, i, 1, 1500), State: &HardState{Term: 1, Commit: i}})
		put(t, l, GroupUpdate{Group: 3, Base: &CompactionPoint{Index: i, Term: 1}})
	}
	if len(l.ListDamage()) != 1 {
		t.Fatalf("the reclaimer found %v", l.ListDamage())
	}
	for _, invalid := range [][]Entry{entries(5, 1, 1, 2, repairableSize), entries(6, 1, 1, 1, repairableSize)} {
		if l.RepairEntry(5, &invalid[0]) == nil {
			t.Errorf("accepted %.10q", invalid[0].Data)
		}
	}
	check(t, repairAll(l))
	wantEntries(t, l, 5, 1, 1, 1, repairableSize)
	wantRepaired(t, l, fs)
}
