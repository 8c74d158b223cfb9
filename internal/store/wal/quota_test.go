package wal

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
)

// A group that drops entries up to QuotaTrimIndex keeps the files between half of its quota and its
// quota, even if another group has some live data in every segment. Other groups can still grow the
// segment size.
func TestGroupQuota(t *testing.T) {
	l := mustOpen(t, Options{FS: memdisk.New(), Dir: "wal", Reserve: 1, Manual: true})
	l.SetQuota(1, MinQuota)
	const size, last = 100 << 10, 3 * MinQuota / (100 << 10)
	base := uint64(0)
	for i := uint64(1); i <= last; i++ {
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, i, i, 1, size), State: &HardState{Term: 1, Commit: i}})
		put(t, l, GroupUpdate{Group: 2, Entries: entries(2, i, i, 1, 10), State: &HardState{Term: 1, Commit: i}})
		if index := l.QuotaTrimIndex(); index > 0 {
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
		// Makes the test independent of the machine's speed.
		l.mu.quota.since = l.mu.quota.since.AddDate(1, 0, 0)
		put(t, l, GroupUpdate{Group: 3, Entries: entries(3, i, i, 1, size)})
	}
	if l.mu.size <= l.mu.quota.segment || l.QuotaTrimIndex() != 0 {
		t.Errorf("segments of %d bytes, and entries before %d are too many", l.mu.size, l.QuotaTrimIndex())
	}
	check(t, l.Close())
}

// Near the quota, QuotaAvailable returns 0 until the reclaimer has run, and is then positive even
// if no space was freed. Dropping entries frees quota. Other groups are never limited.
func TestQuotaAvailable(t *testing.T) {
	l := mustOpen(t, Options{FS: memdisk.New(), Dir: "wal", Reserve: 1})
	l.SetQuota(1, MinQuota)
	last := uint64(0)
	for ; l.QuotaAvailable(1) > 0; last++ {
		if last*100<<10 > MinQuota {
			t.Fatal("there is room beyond the quota")
		}
		put(t, l, GroupUpdate{Group: 1, Entries: entries(1, last+1, last+1, 1, 100<<10), State: &HardState{Term: 1, Commit: last + 1}})
	}
	l.mu.Lock()
	used := l.usedBytes()
	l.mu.Unlock()
	if used < MinQuota/2 || used > MinQuota-1<<20 || l.QuotaAvailable(2) < MinQuota {
		t.Errorf("no room at %d bytes; another group has %d", used, l.QuotaAvailable(2))
	}
	for l.QuotaAvailable(1) == 0 {
		time.Sleep(time.Millisecond)
	}
	put(t, l, GroupUpdate{Group: 1, Base: &CompactionPoint{Index: last, Term: 1}})
	for l.QuotaAvailable(1) < MinQuota/4 {
		time.Sleep(time.Millisecond)
	}
	check(t, l.Close())
}
