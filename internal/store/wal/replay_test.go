package wal

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
)

// The reclaimer converts some old segments in place and copies from others, so a group's entries
// alternate between locations. Replay must still scan the log only once.
func TestReplayScansLogOnce(t *testing.T) {
	const groups, rounds, size, passing = 4, 600, 200, 99
	opt := small(memdisk.New())
	passes, before := 0, int64(1<<62)
	opt.Progress = func(done, _ int64) error {
		if done < before {
			passes++
		}
		before = done
		return nil
	}
	l := mustOpen(t, opt)
	defer l.Close()
	gone := uint64(0)
	for i := uint64(1); i <= rounds; i++ {
		for g := uint64(1); g <= groups; g++ {
			put(t, l, GroupUpdate{Group: g, Entries: entries(g, i, i, 1, size), State: &HardState{Term: 1, Commit: i}})
		}
		if i/50%2 == 0 { // make the requested entries sparse in these segments
			gone++
			put(t, l, GroupUpdate{Group: passing, Entries: entries(passing, gone, gone, 1, 10*size), State: &HardState{Term: 1, Commit: gone}})
			put(t, l, GroupUpdate{Group: passing, Base: &CompactionPoint{Index: gone, Term: 1}})
		}
	}
	var spans []EntryRange
	for g := uint64(1); g <= groups; g++ {
		spans = append(spans, EntryRange{g, 1, rounds + 1})
	}
	passes, before = 0, 1<<62
	had := map[uint64]uint64{}
	check(t, l.Replay(spans, func(g uint64, e *Entry) bool {
		if had[g]++; e.Index != had[g] || string(e.Data) != string(data(g, e.Index, 1, size)) {
			t.Fatalf("group %d: entry %d is number %d, %.20q", g, had[g], e.Index, e.Data)
		}
		return true
	}))
	if passes != 1 || len(had) != groups || had[1] != rounds {
		t.Errorf("%d passes gave %v entries, want one and %d of each group", passes, had, rounds)
	}
}

// A quiet group has a few entries spread across the log. This must not make Replay read the dense
// entries of busy groups one at a time.
func TestReplayScansDenseRanges(t *testing.T) {
	const groups, rounds, tail, size, quiet = 20, 200, 20, 6000, 99
	fs := &meteredFS{FS: memdisk.New()}
	opt := small(fs)
	opt.SegmentSize, opt.FirstSegment, opt.HotSegments = 1<<20, 1<<20, 100
	l := mustOpen(t, opt)
	spans := []EntryRange{{quiet, 1, rounds/4 + 1}}
	for i := uint64(1); i <= rounds; i++ {
		for g := range uint64(groups) {
			put(t, l, GroupUpdate{Group: g, Entries: entries(g, i, i, 1, size)})
			if i == rounds-tail+1 {
				spans = append(spans, EntryRange{g, i, rounds + 1})
			}
		}
		if i%4 == 0 {
			put(t, l, GroupUpdate{Group: quiet, Entries: entries(quiet, i/4, i/4, 1, size)})
		}
	}
	l = reopen(t, l)
	defer l.Close()
	fs.reads, fs.read = 0, 0
	last, handed := map[uint64]uint64{}, 0
	check(t, l.Replay(spans, func(g uint64, e *Entry) bool {
		if last[g] != 0 && e.Index != last[g]+1 || string(e.Data) != string(data(g, e.Index, 1, size)) {
			t.Fatalf("group %d: entry %d after %d, %.20q", g, e.Index, last[g], e.Data)
		}
		last[g] = e.Index
		handed++
		return true
	}))
	if handed != groups*tail+rounds/4 || fs.reads > handed/3 || fs.read > 2*handed*size {
		t.Errorf("%d entries took %d reads of %d bytes in all", handed, fs.reads, fs.read)
	}
}
