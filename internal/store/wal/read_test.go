package wal

import (
	"math/rand/v2"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
)

// Reading the large entries of a busy group in several calls reads each entry from disk only once.
func TestBacklogIsReadOnce(t *testing.T) {
	const last, piece = 60, 256 << 10
	disk := &meteredFS{FS: memdisk.New()}
	l := mustOpen(t, Options{FS: disk, Dir: "wal", SegmentSize: 16 << 20, FirstSegment: 16 << 20, Reserve: 1, Manual: true})
	rng, stored := rand.New(rand.NewPCG(1, 1)), 0
	for i := uint64(1); i <= last; i++ {
		size := 100 + rng.IntN(piece)
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, size), State: &HardState{Term: 1, Commit: i}})
		stored += size
	}
	disk.read = 0
	var r Reader
	for next := uint64(1); next <= last; {
		es, err := l.Read(&r, 1, next, last+1, piece)
		check(t, err)
		next += uint64(len(es))
	}
	if disk.read < stored || disk.read > stored+stored/10 {
		t.Errorf("%d bytes were read for %d", disk.read, stored)
	}
	check(t, l.Close())
}
