package wal

import (
	"io"
	"path"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// materialize copies a backup image into a new directory and opens it as a log.
func materialize(t *testing.T, i *BackupImage, opt Options) *Log {
	t.Helper()
	fs := memdisk.New()
	check(t, fs.MkdirAll(opt.Dir))
	for _, file := range i.Files() {
		b, err := io.ReadAll(file.Open())
		check(t, err)
		if int64(len(b)) != file.Size {
			t.Fatalf("%s has %d bytes, not %d", file.Name, len(b), file.Size)
		}
		f, err := fs.Create(path.Join(opt.Dir, file.Name))
		check(t, err)
		_, err = f.WriteAt(b, 0)
		check(t, err)
		check(t, f.Close())
	}
	rep, err := Check(fs, opt.Dir, ExpectedEnd{}, nil)
	if err != nil || len(rep.Problems) > 0 {
		t.Fatalf("check of the image: %v, %v", rep.Problems, err)
	}
	opt.FS = fs
	l, err := Open(opt)
	if err != nil {
		t.Fatal("open of the image:", err)
	}
	return l
}

// A backup image of a random workload contains the log as of its creation, even if it is copied
// much later.
func TestBackupImageIsPointInTime(t *testing.T) {
	seeds := uint64(15)
	if !tier.IsFull() {
		seeds = 8
	}
	held, reused := 0, int64(0)
	for seed := range seeds {
		r := newRig(seed, nil)
		check(t, r.open())
		type moment struct {
			*BackupImage
			model
			age int
		}
		var ms []moment
		for range 400 {
			check(t, r.step())
			if r.rng.IntN(12) == 0 {
				check(t, r.flush())
				i, err := r.log.NewBackupImage()
				check(t, err)
				ms = append(ms, moment{i, r.now.clone(), 0})
			}
			for len(ms) > 0 && (len(ms) > 4 || r.rng.IntN(20) == 0) {
				m := ms[0]
				ms = ms[1:]
				l := materialize(t, m.BackupImage, r.opt)
				if diff := m.model.differs(l); diff != "" {
					t.Fatalf("seed %d: the image: %s", seed, diff)
				}
				check(t, l.Close())
				m.Release()
				held++
			}
		}
		for _, m := range ms {
			m.Release()
		}
		reused += r.log.Stats().Recycled
		check(t, r.flush())
		wake.Signal(r.log.reclaimWanted)
		check(t, r.flush())
		if diff := r.now.differs(r.log); diff != "" {
			t.Fatalf("seed %d: the log: %s", seed, diff)
		}
		if free := r.log.Stats().FreeSegments; free > r.log.opt.SpareSegments {
			t.Errorf("seed %d: %d segments are kept free, after all images were released", seed, free)
		}
		check(t, r.log.Close())
	}
	t.Logf("%d images; segments were used again %d times meanwhile", held, reused)
	if held < 100 || reused < 50 {
		t.Error("the workload does not test images")
	}
}

// An image created during concurrent appends contains all previously acknowledged entries without
// gaps, and does not block the appenders.
func TestBackupImageDuringConcurrentAppends(t *testing.T) {
	fs := memdisk.New()
	opt := Options{FS: fs, Dir: "d/wal", SegmentSize: 64 << 10, HotSegments: 3}
	l := mustOpen(t, opt)
	const groups = 8
	var acked [groups]atomic.Uint64
	var stop atomic.Bool
	var wg sync.WaitGroup
	for g := range groups {
		id := uint64(g + 1)
		wg.Go(func() { // exits when stop is set
			for next := uint64(1); !stop.Load(); next += 3 {
				w := make(chanWaiter, 1)
				u := GroupUpdate{Group: id, Entries: entries(id, next, next+2, 1, 300), State: &HardState{Term: 1, Commit: next + 2}}
				if next > 60 && next%10 == 1 {
					u.Base = &CompactionPoint{Index: next - 50, Term: 1}
				}
				if err := l.Append(&u, w); err != nil {
					panic(err)
				}
				if err := <-w; err != nil {
					panic(err)
				}
				acked[g].Store(next + 2)
			}
		})
	}
	images := tier.Choose(10, 25)
	for range images {
		var before [groups]uint64
		for g := range before {
			before[g] = acked[g].Load()
		}
		i, err := l.NewBackupImage()
		check(t, err)
		c := materialize(t, i, opt)
		i.Release()
		for g, want := range before {
			id := uint64(g + 1)
			info, err := c.Info(id)
			if want == 0 && err != nil {
				continue
			}
			check(t, err)
			if info.Last < want {
				t.Fatalf("group %d ends at %d, and %d was acknowledged before", id, info.Last, want)
			}
			wantEntries(t, c, id, info.Base.Index+1, info.Last, 1, 300)
		}
		check(t, c.Close())
	}
	stop.Store(true)
	wg.Wait()
	check(t, l.Close())
	if _, err := l.NewBackupImage(); err == nil {
		t.Error("Hold of a closed log")
	}
	t.Logf("%d segments used again", l.Stats().Recycled)
}

// An image includes earlier appends that had no waiter and were not yet synced.
func TestBackupImageIncludesUnsyncedAppends(t *testing.T) {
	l := mustOpen(t, small(memdisk.New()))
	check(t, l.Append(&GroupUpdate{Group: 1, Entries: entries(1, 1, 3, 1, 100)}, nil))
	check(t, l.Append(&GroupUpdate{Group: 1, State: &HardState{Term: 1, Commit: 2}}, nil))
	i, err := l.NewBackupImage()
	check(t, err)
	defer i.Release()
	c := materialize(t, i, l.opt)
	defer c.Close()
	wantEntries(t, c, 1, 1, 3, 1, 100)
	if info, err := c.Info(1); err != nil || info.State.Commit != 2 {
		t.Errorf("%+v, %v", info, err)
	}
}
