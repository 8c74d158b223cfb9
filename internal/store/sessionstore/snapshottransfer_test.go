package sessionstore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// stored is a Store with in-memory logs.
type stored struct {
	*Store
	tb   testing.TB
	fs   *vfs.MemFS
	set  *ShardSet
	logs [Logs]*entryLog
}

func newStored(tb testing.TB, fs *vfs.MemFS) *stored {
	tb.Helper()
	s, err := OpenStore(StoreOptions{FS: fs, Dir: "db", Log: slog.New(slog.DiscardHandler), FlushThreshold: 64 << 10})
	if err != nil {
		tb.Fatal(err)
	}
	w := &stored{Store: s, tb: tb, fs: fs}
	w.set = NewShardSet(s, s.log, func(i int) ShardLog {
		w.logs[i] = &entryLog{machine: s.Machine(i), entries: make([][]byte, s.Machine(i).Index())}
		return w.logs[i]
	})
	tb.Cleanup(func() { w.close() })
	return w
}

func (st *stored) close() {
	if st.Store != nil {
		st.writers.Wait()
		_ = st.Store.Close() // the test may have closed the store already
		st.Store = nil
	}
}

// sync proposes and applies all pending commands, and writes them to tables.
func (st *stored) sync() {
	st.tb.Helper()
	st.set.FlushDirty()
	for _, l := range st.logs {
		l.deliver()
	}
	if err := st.Sync(); err != nil {
		st.tb.Fatal(err)
	}
}

// fill performs n random operations on a shard.
func (st *stored) fill(shard, n int, seed uint64) {
	st.tb.Helper()
	r := rand.New(rand.NewPCG(seed, 1))
	s := st.set.Shard(shard)
	var ids []uint64
	last := map[uint64]uint64{}
	for i := range n {
		if i%20 == 0 {
			id := s.NewSession()
			s.Head(CommitWaiters{}, id, &session.Snapshot{ClientID: fmt.Sprint(seed, "-", id), Version: mqtt.V5, Expiry: 9})
			ids = append(ids, id)
		}
		id := ids[r.IntN(len(ids))]
		switch r.IntN(6) {
		case 0:
			s.Subscribe(CommitWaiters{}, id, fmt.Sprint("f/", r.IntN(50)), &session.SubOptions{QoS: 1}, "")
		case 1:
			s.StorePacketID(CommitWaiters{}, id, uint16(1+r.IntN(100)))
		case 2:
			s.Post(CommitWaiters{}, id, 7, 1, &message.Message{Topic: []byte("q"), QoS: 2}, 0)
		case 3, 4:
			m := (&message.Message{Topic: []byte("t"), Payload: bytes.Repeat([]byte{byte(i)}, r.IntN(2000)), QoS: 1}).Keep()
			for range 1 + r.IntN(2) { // some messages go to two sessions
				last[id], _ = s.Keep(CommitWaiters{}, id, last[id], &session.SnapshotMessage{QoS: 1, Message: m}, nil, nil)
				id = ids[r.IntN(len(ids))]
			}
			m.Release()
		default:
			m := &message.Message{Topic: fmt.Appendf(nil, "r/%d", r.IntN(100)), Payload: []byte("x"), Retain: true}
			_, _ = s.Retain(CommitWaiters{}, m, nil, func(*message.Message) (uint64, error) { return 0, nil })
		}
		if i%100 == 0 {
			st.sync()
		}
	}
	st.sync()
}

// dump returns a shard's keys and values in the tables as text.
func (st *stored) dump(shard int) string {
	st.tb.Helper()
	it, err := st.db.NewIter(nil)
	if err != nil {
		st.tb.Fatal(err)
	}
	var text strings.Builder
	for it.SeekGE([]byte{byte(shard)}); it.Valid() && it.Key()[0] == byte(shard); it.Next() {
		fmt.Fprintf(&text, "%x=%x\n", it.Key()[1:], it.Value())
	}
	if err := errors.Join(it.Error(), it.Close()); err != nil {
		st.tb.Fatal(err)
	}
	return text.String()
}

func (st *stored) export(shard int) []byte {
	st.tb.Helper()
	r, err := st.Export(shard)
	if err != nil {
		st.tb.Fatal(err)
	}
	b, err := io.ReadAll(iotest.OneByteReader(r))
	if err := errors.Join(err, r.Close()); err != nil {
		st.tb.Fatal(err)
	}
	return b
}

// After Import, a shard equals its source, whether the target store was empty or not, and even
// after a power loss. Other shards are unchanged, and the log continues from the snapshot's index.
func TestImportReplacesShard(t *testing.T) {
	const shard, other = 5, 6
	from := newStored(t, vfs.NewCrashableMem())
	from.fill(shard, 3000, 1)
	want := from.dump(shard)
	for _, before := range []int{0, 500} {
		to := newStored(t, vfs.NewCrashableMem())
		to.fill(shard, before, 2)
		to.fill(other, 500, 3)
		neighbour := to.dump(other)
		r, err := from.Export(shard)
		if err != nil {
			t.Fatal(err)
		}
		if err := to.Import(shard, iotest.HalfReader(r)); err != nil {
			t.Fatal(err)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		after := to.fs.CrashClone(vfs.CrashCloneCfg{})
		for name, w := range map[string]*stored{"there": to, "after a power failure": newStored(t, after)} {
			if got := w.dump(shard); got != want {
				t.Errorf("%d before, %s: the shard differs", before, name)
			}
			if w.dump(other) != neighbour {
				t.Errorf("%d before, %s: another shard has changed", before, name)
			}
			if got, want := w.Durable(shard), from.Durable(shard); got != want {
				t.Errorf("%d before, %s: on disk up to entry %d, want %d", before, name, got, want)
			}
			if len(w.machines[shard].refs) != len(from.machines[shard].refs) || len(w.machines[shard].refs) == 0 {
				t.Errorf("%d before, %s: %d messages are counted, want %d", before, name, len(w.machines[shard].refs), len(from.machines[shard].refs))
			}
		}
		// Entries that the snapshot covers are skipped, and later entries are applied.
		m, index := to.Machine(shard), from.Durable(shard)
		m.Add(index, retainProposal("r/passed", "x"))
		m.Add(index+1, retainProposal("r/later", "x"))
		if err := errors.Join(m.Commit(index+1), to.Sync()); err != nil {
			t.Fatal(err)
		}
		if got := to.dump(shard); strings.Contains(got, fmt.Sprintf("%x", "r/passed")) || !strings.Contains(got, fmt.Sprintf("%x", "r/later")) {
			t.Error("the log does not go on from where the contents end")
		}
	}
}

// A snapshot that is older than the shard's state is ignored.
func TestImportIgnoresOldSnapshot(t *testing.T) {
	w := newStored(t, vfs.NewCrashableMem())
	w.fill(9, 100, 1)
	old := w.export(9)
	w.fill(9, 100, 2)
	want := w.dump(9)
	if err := w.Import(9, bytes.NewReader(old)); err != nil {
		t.Fatal(err)
	}
	if w.dump(9) != want {
		t.Error("the shard went back")
	}
}

// A stalled snapshot stream blocks neither table writes nor another import, and is imported once it
// resumes.
func TestStalledImportDoesNotBlockStore(t *testing.T) {
	from, to := newStored(t, vfs.NewCrashableMem()), newStored(t, vfs.NewCrashableMem())
	from.fill(5, 250, 1)
	from.fill(6, 250, 2)
	contents, imported := from.export(5), make(chan error)
	r, w := io.Pipe()
	go func() { imported <- to.Import(5, r) }()
	_, _ = w.Write(contents[:len(contents)/2])
	// Returns once the first half has been written to a table.
	_, _ = w.Write(contents[len(contents)/2:][:1])
	if len(to.flush) > 0 {
		t.Error("no tables can be written meanwhile")
	} else {
		if err := to.Import(6, bytes.NewReader(from.export(6))); err != nil || to.dump(6) != from.dump(6) {
			t.Errorf("another shard differs: %v", err)
		}
	}
	_, _ = w.Write(contents[len(contents)/2+1:])
	w.Close()
	if err := <-imported; err != nil || to.dump(5) != from.dump(5) {
		t.Errorf("the shard differs: %v", err)
	}
}

// A truncated or corrupt snapshot is rejected. The shard is unchanged, and no temporary files
// remain.
func TestImportRejectsCorruptSnapshot(t *testing.T) {
	from, to := newStored(t, vfs.NewCrashableMem()), newStored(t, vfs.NewCrashableMem())
	from.fill(5, 250, 1)
	to.fill(5, 20, 2)
	good, want := from.export(5), to.dump(5)
	refused := func(what string, r io.Reader) {
		t.Helper()
		if err := to.Import(5, r); !errors.Is(err, errContents) {
			t.Fatalf("%s: %v", what, err)
		}
	}
	step := max(1, len(good)/100)
	for n := 0; n < len(good); n += step {
		refused(fmt.Sprint("cut at ", n), bytes.NewReader(good[:n]))
		bad := bytes.Clone(good)
		bad[n] ^= 0x11
		refused(fmt.Sprint("altered at ", n), bytes.NewReader(bad))
	}
	refused("with more behind it", bytes.NewReader(append(bytes.Clone(good), 0)))
	refused("cut off", iotest.TimeoutReader(bytes.NewReader(good)))
	if to.dump(5) != want {
		t.Error("the shard has changed")
	}
	names, err := to.fs.List("db")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if strings.HasPrefix(name, importPrefix) {
			t.Errorf("%s is left", name)
		}
	}
	if err := to.Import(5, bytes.NewReader(good)); err != nil || to.dump(5) != from.dump(5) {
		t.Errorf("good contents: %v", err)
	}
}
