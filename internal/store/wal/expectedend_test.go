package wal

import (
	"errors"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

// A truncated log looks like a valid shorter log. ExpectedEnd detects the difference, the error has
// the file and offset, and no file is modified.
func TestTruncatedLogIsDetected(t *testing.T) {
	var fs *faultydisk.Disk
	var opt Options
	var newest string // the last segment; at is the offset of its last entries
	var at int64
	resize := func(sizes ...int64) {
		f, err := fs.OpenWrite(path.Join(opt.Dir, newest))
		check(t, err)
		for _, size := range sizes {
			check(t, f.(interface{ Truncate(int64) error }).Truncate(size))
		}
		check(t, errors.Join(f.Sync(), f.Close()))
	}
	remove := func(gone func(name string) bool) {
		names, err := fs.List(opt.Dir)
		check(t, err)
		for _, name := range names {
			if gone(name) {
				check(t, fs.Remove(path.Join(opt.Dir, name)))
			}
		}
	}
	for _, c := range []struct {
		name  string
		spoil func()
		found []string // the kinds of ExpectedEnd data that detect the damage
		file  bool     // the error includes the file and offset
	}{
		{"cut short", func() { resize(at) }, []string{"end", "applied", "nothing"}, true},
		{"zeros in place of the end", func() { resize(at, opt.SegmentSize) }, []string{"end", "applied"}, true},
		{"newest segment gone", func() { remove(func(n string) bool { return n == newest }) }, []string{"end", "applied", "nothing"}, false},
		{"no segment", func() { remove(func(n string) bool { return strings.HasSuffix(n, segmentSuffix) }) }, []string{"end", "applied", "nothing"}, false},
		{"no file", func() { remove(func(string) bool { return true }) }, []string{"end", "applied"}, false},
	} {
		for _, by := range []string{"end", "applied", "nothing"} {
			fs = faultydisk.New(1)
			opt = small(fs)
			opt.HotSegments = 10
			l := mustOpen(t, opt)
			for i := uint64(1); i <= 100; i++ {
				put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 1000)})
			}
			check(t, l.Close())
			newest, at = find(t, opt, 99)
			switch by {
			case "end":
				opt.ExpectedEnd.End = l.End()
			case "applied":
				opt.ExpectedEnd.Applied = map[uint64]uint64{1: 100, 2: 0}
			}
			if rep, err := Check(fs, opt.Dir, opt.ExpectedEnd, nil); err != nil || len(rep.Problems) > 0 {
				t.Fatalf("a sound log, known by %s: %v, %v", by, rep.Problems, err)
			}
			c.spoil()
			before := fs.Ops()
			rep, err := Check(fs, opt.Dir, opt.ExpectedEnd, nil)
			check(t, err)
			l, err = Open(opt)
			if err == nil {
				check(t, l.Close())
			}
			var corrupt *CorruptError
			if want := slices.Contains(c.found, by); want != errors.As(err, &corrupt) || want != (len(rep.Problems) > 0) {
				t.Errorf("%s, known by %s: Open: %v; Check: %v", c.name, by, err, rep.Problems)
				continue
			}
			if corrupt != nil && c.file && (corrupt.File != newest || corrupt.Offset != at) {
				t.Errorf("%s, known by %s: it begins in %s at %d: %v", c.name, by, newest, at, err)
			}
			if n := fs.Ops() - before; corrupt != nil && n > 3 { // only directory syncs are allowed
				t.Errorf("%s, known by %s: %d changes of a damaged log", c.name, by, n)
			}
		}
	}
}

// A log that was replaced by a different log is detected.
func TestReplacedLogIsDetected(t *testing.T) {
	opt := small(faultydisk.New(1))
	l := mustOpen(t, opt)
	check(t, l.Close())
	opt.ExpectedEnd.End = l.End()
	opt.FS, opt.Salt = faultydisk.New(2), 100
	known := opt.ExpectedEnd
	opt.ExpectedEnd = ExpectedEnd{}
	l = mustOpen(t, opt)
	put(t, l, GroupUpdate{Group: 1, Entries: entries(1, 1, 100, 1, 1000)})
	check(t, l.Close())
	opt.ExpectedEnd = known
	if _, err := Open(opt); !errors.Is(err, ErrCorrupt) {
		t.Errorf("Open: %v", err)
	}
}
