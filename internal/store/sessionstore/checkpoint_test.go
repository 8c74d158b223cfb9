package sessionstore

import (
	"errors"
	"io"
	"log/slog"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// A checkpoint contains the flushed tables, and Durable does not advance while the log is being
// captured.
func TestCheckpoint(t *testing.T) {
	fs := vfs.NewMem()
	o := StoreOptions{FS: fs, Dir: "db", Log: slog.New(slog.DiscardHandler)}
	s, err := OpenStore(o)
	if err != nil {
		t.Fatal(err)
	}
	log := &entryLog{machine: s.Machine(testShard)}
	set := NewShardSet(s, o.Log, func(int) ShardLog { return log })
	add := func(id string) {
		shard := set.Shard(testShard)
		shard.Head(CommitWaiters{}, shard.NewSession(), &session.Snapshot{ClientID: id, Version: 5, Expiry: 100})
		set.FlushDirty()
		log.deliver()
	}
	add("in a table")
	if err := s.Sync(); err != nil {
		t.Fatal(err)
	}
	add("in memory")
	seen := uint64(0)
	c, err := s.Checkpoint("copy", func() error {
		if len(s.flush) == 0 {
			t.Error("more can be promised while the log is taken")
		}
		seen = s.Durable(testShard)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	add("later")
	if err := s.Sync(); err != nil {
		t.Fatal(err)
	}
	files, err := c.Files()
	if err != nil || len(files) < 4 {
		t.Fatalf("%v, %v", files, err)
	}
	for _, f := range files {
		r, err := f.Open()
		if err != nil {
			t.Fatal(err)
		}
		if n, err := io.Copy(io.Discard, r); err != nil || n != f.Size {
			t.Errorf("%s: %d bytes of %d, %v", f.Name, n, f.Size, err)
		}
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	}
	o.Dir = "copy"
	rep := Check(o)
	if len(rep.Problems) > 0 || rep.Sessions != 1 || rep.Applied[testShard] != seen || seen != 1 {
		t.Errorf("%d sessions, applied %d, durable %d, %v", rep.Sessions, rep.Applied[testShard], seen, rep.Problems)
	}
	if err := c.Remove(); err != nil {
		t.Error(err)
	}
	refused := errors.New("no log")
	if _, err := s.Checkpoint("copy", func() error { return refused }); !errors.Is(err, refused) {
		t.Errorf("%v", err)
	}
	if _, err := fs.Stat("copy"); err == nil {
		t.Error("a checkpoint that failed stays")
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}
