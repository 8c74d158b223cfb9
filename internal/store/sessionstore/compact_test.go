package sessionstore

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// retainRandom applies n retained messages of 1 KiB that cannot be compressed.
func retainRandom(t *testing.T, m *Machine, n int) {
	t.Helper()
	payload := make([]byte, 1<<10)
	for i := range n {
		_, _ = rand.Read(payload) // never fails
		m.Add(m.Index()+1, retainProposal(fmt.Sprint("t/", i), string(payload)))
		if err := m.Commit(m.Index() + 1); err != nil {
			t.Fatal(err)
		}
	}
}

// awaitTablesBelow calls Reclaim until the store is healthy and its tables are smaller than limit.
func awaitTablesBelow(t *testing.T, s *Store, limit int64) {
	t.Helper()
	await(t, "the tables shrink", func() bool {
		_, err := s.Reclaim(t.Context(), true, false)
		return err == nil && s.WriteError() == nil && s.Usage().Files < limit
	})
}

func TestDiscardFreesTables(t *testing.T) {
	_, s := openRefusing(t, 64<<10, slog.New(slog.DiscardHandler))
	defer s.Close()
	retainRandom(t, s.Machine(1), 500)
	retainRandom(t, s.Machine(2), 10)
	if err := errors.Join(s.Sync(), s.Discard(1)); err != nil {
		t.Fatal(err)
	}
	awaitTablesBelow(t, s, 50<<10)
	if s.Durable(1) != 0 || s.Durable(2) != 10 || s.StateBytes(2) < 10<<10 {
		t.Errorf("the shards are at entries %d and %d, and the second has %d bytes", s.Durable(1), s.Durable(2), s.StateBytes(2))
	}
}

// A failed compaction is repeated without further writes, and leaves no error behind.
func TestReclaimRetriesFailedCompaction(t *testing.T) {
	fs, s := openRefusing(t, 1<<20, slog.New(slog.DiscardHandler))
	defer s.Close()
	for range 4 {
		retainRandom(t, s.Machine(1), 200)
		if err := s.Sync(); err != nil {
			t.Fatal(err)
		}
	}
	fs.tables.Store(new(error(syscall.ENOSPC)))
	if _, err := s.Reclaim(t.Context(), true, true); !DiskFull(err) {
		t.Fatalf("got %v, want a full disk", err)
	}
	await(t, "the error is recorded", func() bool { return s.WriteError() != nil })
	fs.tables.Store(nil)
	awaitTablesBelow(t, s, 300<<10)
}

// The goroutine that applies commands also runs the logs that could free space.
func TestCommitDoesNotBlockOnFullDisk(t *testing.T) {
	fs, s := openRefusing(t, 4<<10, slog.New(slog.DiscardHandler))
	defer s.Close()
	fs.tables.Store(new(error(syscall.ENOSPC)))
	retainRandom(t, s.Machine(1), 100)
	if !s.IsCongested() {
		t.Error("the store is not congested")
	}
	fs.tables.Store(nil)
	await(t, "the congestion ends", func() bool { return !s.IsCongested() })
}

// On a full disk, an import has the same result, but writes only what differs.
func TestImportOnFullDiskWritesDifferences(t *testing.T) {
	const shard = 5
	from, to := newStored(t, vfs.NewCrashableMem()), newStored(t, vfs.NewCrashableMem())
	to.fill(shard, 300, 2) // records that the first import must delete or replace
	to.isDiskFull.Store(true)
	var ingested [2]uint64
	for i, operations := range []int{3000, 30} {
		from.fill(shard, operations, uint64(i))
		before := to.db.Metrics().Total().TableBytesIngested
		if err := to.Import(shard, bytes.NewReader(from.export(shard))); err != nil {
			t.Fatal(err)
		}
		ingested[i] = to.db.Metrics().Total().TableBytesIngested - before
		if want := from.dump(shard); to.dump(shard) != want || newStored(t, to.fs.CrashClone(vfs.CrashCloneCfg{})).dump(shard) != want {
			t.Fatalf("import %d: the shard differs", i)
		}
	}
	if ingested[1] > ingested[0]/10 {
		t.Errorf("the imports wrote %d bytes", ingested)
	}
}

// With little free space, dead records are freed although the node is busy and most are live.
func TestTightDiskIsReclaimedUnderLoad(t *testing.T) {
	_, s := openRefusing(t, 256<<10, slog.New(slog.DiscardHandler))
	defer s.Close()
	retainRandom(t, s.Machine(1), 1000)
	if _, err := s.Reclaim(t.Context(), true, true); errors.Join(err, s.Sync(), s.compactShards(t.Context(), 1, 1)) != nil {
		t.Fatal("failed to write the first tables", err)
	}
	retainRandom(t, s.Machine(1), 240)
	if err := errors.Join(s.Sync(), s.measureTables()); err != nil {
		t.Fatal(err)
	}
	await(t, "the tables shrink", func() bool {
		s.SetFreeSpace(900 << 10)
		_, err := s.Reclaim(t.Context(), false, false)
		return err == nil && s.Usage().Files < 1150<<10
	})
}
