package wal

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/vfs/memdisk"
)

// A group that gives up what Excess says keeps the files within its quota, and half of that, though
// another one needs a little of each segment. Segments still grow for others.
func TestGroupQuota(t *testing.T) {
	l := mustOpen(t, Options{FS: memdisk.New(), Dir: "wal", Reserve: 1, Manual: true})
	l.SetQuota(1, MinQuota)
	const size, last = 100 << 10, 3 * MinQuota / (100 << 10)
	base := uint64(0)
	for i := uint64(1); i <= last; i++ {
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, size), State: &HardState{Term: 1, Commit: i}})
		put(t, l, GroupUpdate{Group: 2, Entries: entries(2, i, i, 1, 10), State: &HardState{Term: 1, Commit: i}})
		if index := l.Excess(); index > 0 {
			base = index - 1
			put(t, l, GroupUpdate{Group: 1, Base: &CompactionPoint{Index: base, Term: 1}})
		}
		if l.usedBytes() > MinQuota {
			t.Fatalf("%d bytes with entry %d", l.usedBytes(), i)
		}
	}
	if kept := (last - base) * size; kept < MinQuota/2 {
		t.Errorf("%d bytes are kept", kept)
	}
	wantEntries(t, l, 1, base+1, last, 1, size)
	wantEntries(t, l, 2, 1, last, 1, 10)
	for i := uint64(1); i < 30; i++ {
		l.mu.quota.since = l.mu.quota.since.AddDate(1, 0, 0) // however slow this machine is
		put(t, l, GroupUpdate{Group: 3, Entries: entries(3, i, i, 1, size)})
	}
	if l.mu.size <= l.mu.quota.segment || l.Excess() != 0 {
		t.Errorf("segments of %d bytes, and entries before %d are too many", l.mu.size, l.Excess())
	}
	check(t, l.Close())
}

// Near the quota there is no room until the reclaimer has had its turn, and then some whatever it
// has freed. What is given up is room again. Other groups always have some.
func TestQuotaRoom(t *testing.T) {
	l := mustOpen(t, Options{FS: memdisk.New(), Dir: "wal", Reserve: 1})
	l.SetQuota(1, MinQuota)
	last := uint64(0)
	for ; l.QuotaRoom(1) > 0; last++ {
		if last*100<<10 > MinQuota {
			t.Fatal("there is room beyond the quota")
		}
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, last+1, last+1, 1, 100<<10), State: &HardState{Term: 1, Commit: last + 1}})
	}
	l.mu.Lock()
	used := l.usedBytes()
	l.mu.Unlock()
	if used < MinQuota/2 || used > MinQuota-1<<20 || l.QuotaRoom(2) < MinQuota {
		t.Errorf("no room at %d bytes; another group has %d", used, l.QuotaRoom(2))
	}
	for l.QuotaRoom(1) == 0 {
		time.Sleep(time.Millisecond)
	}
	put(t, l, GroupUpdate{Group: 1, Base: &CompactionPoint{Index: last, Term: 1}})
	for l.QuotaRoom(1) < MinQuota/4 {
		time.Sleep(time.Millisecond)
	}
	check(t, l.Close())
}
