package wal

import (
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

// Recovery reads the index files of full segments instead of the segments. A damaged index file
// only makes recovery slower.
func TestStartReadsNoFullSegments(t *testing.T) {
	fs := faultydisk.New(1)
	opt := small(fs)
	opt.indexFrom = 1
	l := mustOpen(t, opt)
	const last = 2000
	for i := uint64(1); i <= last; i += 10 {
		for _, g := range []uint64{1, 70000} {
			put(t, l, GroupUpdate{Group: g, Entries: entries(g, i, i+9, i/500, 100), State: &HardState{Term: 4, Vote: g, Commit: i + 8}})
		}
	}
	put(t, l, GroupUpdate{Group: 1, Snapshot: &Snapshot{Index: 1500, Data: data(1, 1500, 0, 3000)}})
	look := func(what string, most float64) {
		t.Helper()
		check(t, l.Close())
		done, all := int64(0), int64(0)
		opt.Progress = func(d, total int64) error {
			done, all = d, total
			return nil
		}
		l = mustOpen(t, opt)
		if part := float64(done) / float64(all); part > most {
			t.Errorf("%s: a start has read %.2f of the log", what, part)
		}
		for _, g := range []uint64{1, 70000} {
			for i := uint64(1); i <= last; i += 500 {
				wantEntries(t, l, g, i, i+8, i/500, 100)
			}
		}
		if s, err := l.Snapshot(1); err != nil || s.Index != 1500 || len(s.Data) != 3000 {
			t.Errorf("%s: the snapshot is %d, %v", what, s.Index, err)
		}
	}
	look("all indexes", 0.3)
	names, err := fs.List(opt.Dir)
	check(t, err)
	for i, name := range names {
		if path.Ext(name) != indexSuffix {
			continue
		}
		file := path.Join(opt.Dir, name)
		f, err := fs.OpenWrite(file)
		check(t, err)
		switch i % 3 {
		case 0:
			check(t, fs.Remove(file))
		case 1:
			_, err = f.WriteAt([]byte("wrong"), 60)
			check(t, err)
		}
		check(t, f.Close())
	}
	look("two thirds of them are gone or wrong", 1)
	check(t, l.Flush())
	look("they are there again", 0.3)

	run := l.lookup(1).mu.runs[0]
	check(t, fs.Flip(path.Join(opt.Dir, run.seg.name), run.offset(run.first)+recordHeader+5, 1))
	check(t, l.Close())
	l = mustOpen(t, opt)
	if _, err := l.Read(&Reader{}, 1, run.first, run.first+1, 1); !errors.Is(err, ErrCorrupt) {
		t.Errorf("Read of a damaged entry: %v", err)
	}
	check(t, l.Close())
	if _, err := Open(opt); !errors.Is(err, ErrCorrupt) {
		t.Errorf("a start after damage was found: %v", err)
	}
}

// An index file is ignored if its segment has since been reused or appended to.
func TestOldIndexesAreIgnored(t *testing.T) {
	fs := memdisk.New()
	opt := small(fs)
	opt.indexFrom = 1
	l := mustOpen(t, opt)
	next := uint64(1)
	write := func(n int) { // produces segments with identical layouts
		for range n {
			put(t, l, GroupUpdate{Group: 1, Entries: entries(1, next, next, 1, 500), State: &HardState{Term: 1, Vote: 1, Commit: next}})
			check(t, l.Append(&GroupUpdate{Group: 1, Base: &CompactionPoint{Index: max(next, 100) - 99, Term: 1}}, nil))
			next++
		}
	}
	write(300)
	old := map[string][]byte{}
	names, err := fs.List(opt.Dir)
	check(t, err)
	for _, name := range names {
		if file := path.Join(opt.Dir, name); path.Ext(name) == indexSuffix {
			f, err := fs.Open(file)
			check(t, err)
			size, err := f.Size()
			check(t, err)
			old[file] = make([]byte, size)
			_, err = f.ReadAt(old[file], 0)
			check(t, err)
		}
	}
	if len(old) < 3 {
		t.Fatalf("there are %d indexes", len(old))
	}
	write(600)
	check(t, l.Close())
	for file, b := range old {
		_ = fs.Remove(file) // the file may not exist
		f, err := fs.Create(file)
		check(t, err)
		_, err = f.WriteAt(b, 0)
		check(t, err)
	}
	l = mustOpen(t, opt)
	wantEntries(t, l, 1, next-50, next-1, 1, 500)
}

func TestIndexIgnoredAfterSegmentIsExtended(t *testing.T) {
	fs := faultydisk.New(1)
	opt := small(fs)
	opt.indexFrom = 1
	// Space for only one segment, so the log must continue in it.
	fs.SetCapacity(opt.SegmentSize + 8<<10)
	l := mustOpen(t, opt)
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 10, 1, 600)})
	check(t, l.Close())
	f, err := fs.Open(path.Join(opt.Dir, segmentName(1)))
	check(t, err)
	s := &segment{file: f, name: segmentName(1)}
	_, err = s.readHeader()
	check(t, err)
	check(t, l.writeIndex(s))
	check(t, f.Close())
	for i := uint64(11); i < 14; i++ {
		l = mustOpen(t, opt)
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 600)})
		check(t, l.Close())
	}
	wantEntries(t, mustOpen(t, opt), 1, 1, 13, 1, 600)
}

// recovered runs recovery on the log in opt, with or without using index files.
func recovered(t *testing.T, opt Options, indexes bool) *recovery {
	t.Helper()
	r := &recovery{fs: opt.FS, dir: opt.Dir, write: indexes, groups: map[uint64]*groupLog{}, problem: func(err error) error { return err }}
	check(t, r.run(&ExpectedEnd{}))
	t.Cleanup(func() { check(t, r.closeAll()) })
	return r
}

// findings describes the recovered state as text, with segments identified by name.
func (r *recovery) findings() (lines []string) {
	say := func(what ...any) {
		for i := range what {
			if s, ok := what[i].(*segment); ok && s != nil {
				what[i] = s.name
			}
		}
		lines = append(lines, fmt.Sprintln(what...))
	}
	say(r.epoch, r.oldest, r.records, r.bytes, r.writes)
	for _, s := range r.segs {
		say(s, s.class, s.stale, s.off, s.batch)
	}
	for _, id := range slices.Sorted(maps.Keys(r.groups)) {
		d, a := &r.groups[id].mu.groupIndex, &r.groups[id].app
		say(id, a.exists, a.last, a.base, a.state, a.horizon, a.snapHorizon, a.stateSeg, a.baseSeg, a.horizonSeg)
		say(id, d.commit, d.snap.index, d.snap.size, d.snap.end)
		for _, p := range d.snap.parts {
			say(id, p.seg, p.off, p.len)
		}
		for _, run := range d.runs {
			for i := run.first; i < run.end(); i++ {
				say(id, i, run.termAt(i), run.seg, run.offset(i))
			}
		}
	}
	return lines
}

// Index files omit and merge records. Recovery must produce the same state with and without them,
// after any replacement, reset, removal or copy.
func TestIndexRecoveryMatchesSegmentScan(t *testing.T) {
	for seed := range uint64(20) {
		r := newRig(seed, func(r *rig) { r.opt.indexFrom = 1 })
		check(t, r.open())
		indexes := 0
		for range 40 {
			for range 25 {
				check(t, r.step())
			}
			with := recovered(t, r.opt, true)
			got, want := with.findings(), recovered(t, r.opt, false).findings()
			if !slices.Equal(got, want) {
				t.Fatalf("seed %d: by the indexes\n%v\nwithout\n%v", seed, got, want)
			}
			for _, s := range with.segs {
				if s.indexed {
					indexes++
				}
			}
		}
		if indexes < 40 {
			t.Errorf("seed %d: %d indexes were read", seed, indexes)
		}
	}
}

// Entries are not merged across a reset, even if their indexes are consecutive.
func TestIndexKeepsAResetBetweenEntries(t *testing.T) {
	opt := small(memdisk.New())
	opt.indexFrom = 1
	l := mustOpen(t, opt)
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 5, 1, 100)})
	put(t, l, GroupUpdate{Group: 1, Base: &CompactionPoint{Index: 5, Term: 1, Reset: true}})
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 6, 400, 1, 100)})
	wantEntries(t, reopen(t, l), 1, 6, 400, 1, 100)
}

// Recovery of a full segment takes a few steps per group and four bytes per entry, even if the
// groups were interleaved and each entry had a hard state.
func TestIndexSpanCountIsIndependentOfEntries(t *testing.T) {
	const groups, rounds = 10, 4000
	opt := small(memdisk.New())
	opt.SegmentSize, opt.FirstSegment, opt.indexFrom = 256<<10, 256<<10, 1
	l := mustOpen(t, opt)
	for i := uint64(1); i <= rounds; i++ {
		for g := range uint64(groups) {
			check(t, l.Append(&GroupUpdate{Group: g, Entries: entries(g, i, i, 1, 40), State: &HardState{Term: 1, Commit: i}}, nil))
		}
		check(t, l.Flush())
	}
	r, total := recovered(t, opt, true), 0
	for _, s := range slices.Concat(r.cold, r.hot) {
		if !s.indexed {
			continue
		}
		steps, held := 0, 0
		_, err := r.eachSpan(s, func(p *recordSpan) error {
			if steps++; p.isEntry() {
				held += len(p.offs)
			}
			return nil
		})
		check(t, err)
		spans, _ := r.readIndex(s)
		// Expect one span for entries and one for the hard state, and both again after the records
		// that the reclaimer inserted.
		if steps > 5*groups || len(spans) > 4*held+100*groups {
			t.Errorf("%s, with %d entries: %d steps over %d bytes", s.name, held, steps, len(spans))
		}
		total += held
	}
	if total < groups*rounds*9/10 {
		t.Errorf("indexes have %d entries of %d", total, groups*rounds)
	}
}

// Index files that were missing at startup are written even if the log stays idle.
func TestQuietLogWritesIndexes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opt := small(memdisk.New())
		l := mustOpen(t, opt)
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 100, 1, 600)})
		check(t, l.Close())
		opt.Manual, opt.indexFrom, opt.HotSegments = false, 1, 8
		l = mustOpen(t, opt)
		time.Sleep(2 * indexPause)
		check(t, l.Close())
		hot := recovered(t, opt, true).hot
		for _, s := range hot[:len(hot)-1] {
			if !s.indexed {
				t.Errorf("%s has no index", s.name)
			}
		}
	})
}

// The reclaimer writes all missing index files after a pass. With only one per pass, a busy log
// would have none for its hot segments.
func TestIndexesCatchUp(t *testing.T) {
	opt := small(memdisk.New())
	opt.HotSegments = 8
	l := mustOpen(t, opt)
	defer l.Close()
	for i := uint64(1); i <= 150; i++ {
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 1000)})
	}
	l.opt.indexFrom, l.mu.quota.freed = 1, make(chan struct{})
	if l.indexAll(); l.findUnindexed() != l.mu.hot[1] {
		t.Error("who waits for the reclaimer has not waited for just one index")
	}
	l.mu.quota.freed = nil
	if l.indexAll(); l.findUnindexed() != nil {
		t.Errorf("%s has no index", l.findUnindexed().name)
	}
}
