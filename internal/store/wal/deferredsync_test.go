package wal

import (
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

// Deferred updates are readable at once. They share one sync, which happens after SyncDelay, with
// an ordinary update, or at Close.
func TestDeferredUpdatesShareOneSync(t *testing.T) {
	for name, cause := range map[string]func(*testing.T, *Log){
		"delay":  func(*testing.T, *Log) { time.Sleep(time.Minute + time.Millisecond) },
		"update": func(t *testing.T, l *Log) { put(t, l, GroupUpdate{Group: 2, Entries: entries(2, 1, 1, 1, 10)}) },
		"Sync":   func(t *testing.T, l *Log) { check(t, l.Sync()) },
		"Close":  func(t *testing.T, l *Log) { check(t, l.Close()) },
		"compaction": func(t *testing.T, l *Log) {
			check(t, l.Append(&GroupUpdate{Group: 1, Base: &CompactionPoint{Index: 1, Term: 1}}, nil))
			put(t, l, GroupUpdate{Group: 2, Entries: entries(2, 1, 1, 1, 10), DeferSync: true})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := faultydisk.New(1)
				l := mustOpen(t, Options{FS: vfs.BufferWrites(disk), Dir: "wal", Reserve: 1, SyncDelay: time.Minute})
				defer l.Close()
				for i := uint64(1); i <= 50; i++ {
					put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, 100), DeferSync: true})
				}
				wantEntries(t, l, 1, 1, 50, 1, 100)
				before := l.Stats().Syncs
				if cause(t, l); before != 0 || l.Stats().Syncs != 1 {
					t.Errorf("%d syncs before and %d after, want 0 and 1", before, l.Stats().Syncs)
				}
				recovered := mustOpen(t, Options{FS: disk.Crash(), Dir: "wal", Reserve: 1, Manual: true})
				wantEntries(t, recovered, 1, 2, 50, 1, 100)
				check(t, recovered.Close())
			})
		})
	}
}

// A power loss among deferred updates is never mistaken for corruption. It leaves a prefix of the
// entries that includes all synced ones, while segments are filled, reclaimed and reused.
func TestPowerLossWithDeferredSyncs(t *testing.T) {
	const size = 700
	for cut := 1; cut < 600; cut++ {
		disk, rng := faultydisk.New(uint64(cut)), rand.New(rand.NewPCG(uint64(cut), 1))
		opt := small(disk)
		if opt.SyncDelay = time.Minute; cut%3 == 0 {
			opt.FS = vfs.BufferWrites(disk)
		}
		l := mustOpen(t, opt)
		disk.CutPower(cut/4 + 1 + rng.IntN(cut))
		var synced uint64
		var err error
		for i := uint64(1); err == nil; i++ {
			u := GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, size), DeferSync: rng.IntN(8) > 0}
			if err = l.Append(&u, make(chanWaiter, 1)); err == nil {
				err = l.Flush()
			}
			if err == nil && !u.DeferSync {
				synced = i
			}
			later := GroupUpdate{Group: 1, State: &HardState{Term: 1, Commit: i}}
			if i%40 == 0 {
				later.Base = &CompactionPoint{Index: i - 30, Term: 1}
			}
			err = errors.Join(err, l.Append(&later, nil))
		}
		opt.FS = disk.Crash()
		if l, err = Open(opt); err != nil {
			t.Fatalf("cut %d: %v", cut, err)
		}
		info, _ := l.Info(1)
		if info.Last < synced {
			t.Fatalf("cut %d: the log ends at entry %d, but %d was synced", cut, info.Last, synced)
		}
		wantEntries(t, l, 1, info.Base.Index+1, info.Last, 1, size)
		check(t, l.Close())
	}
}
