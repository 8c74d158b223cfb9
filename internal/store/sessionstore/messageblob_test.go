package sessionstore

import (
	"bytes"
	"runtime"
	"strings"
	"testing"
	"time"
	"weak"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// settle proposes and applies all pending commands, and then writes tables.
func (st *stored) settle() {
	st.tb.Helper()
	for deadline := time.Now().Add(20 * time.Second); !st.set.Idle(); {
		st.set.FlushDirty()
		for _, l := range st.logs {
			l.deliver()
		}
		if time.Now().After(deadline) {
			st.tb.Fatal("something is never decided")
		}
	}
	for range 2 { // the first Sync finds unreferenced blobs, and the second deletes them
		if err := st.Sync(); err != nil {
			st.tb.Fatal(err)
		}
	}
}

// pieces returns the number of blob chunks in the tables.
func (st *stored) pieces() int { return strings.Count(st.dump(blobShard), "\n") - 1 }

// keepBlob queues a message of the given size for one session in each of two shards.
func (st *stored) keepBlob(size int) (b *MessageBlob, sids, numbers [2]uint64) {
	m := (&message.Message{Topic: []byte("picture"), Payload: bytes.Repeat([]byte{7}, size), QoS: 1}).Keep()
	defer m.Release()
	b = st.set.Blob(m)
	for i := range sids {
		s := st.set.Shard(5 + i)
		sids[i] = s.NewSession()
		s.Head(CommitWaiters{}, sids[i], &session.Snapshot{ClientID: "c", Version: mqtt.V5, Expiry: 9})
		numbers[i], _ = s.Keep(CommitWaiters{}, sids[i], 0, &session.SnapshotMessage{QoS: 1, Message: m}, nil, b)
	}
	return b, sids, numbers
}

// messages collects the messages of sessions.
type messages struct {
	integrityChecker
	got []*message.Message
}

func (m *messages) Session(_ uint64, n *session.Snapshot) error {
	for _, o := range n.Waiting {
		m.got = append(m.got, o.Message.Keep())
	}
	return nil
}

// A large message is stored once in the tables, and loaded once after a restart, until the last
// session drops it.
func TestBlobIsSharedByShards(t *testing.T) {
	fs := vfs.NewCrashableMem()
	w := newStored(t, fs)
	b, sids, numbers := w.keepBlob(2*chunkSize + 1)
	b.Release()
	w.settle()
	if n := w.pieces(); n != 3 {
		t.Fatalf("%d pieces, want 3", n)
	}
	w.close()

	w = newStored(t, fs.CrashClone(vfs.CrashCloneCfg{}))
	v := &messages{}
	for i := range Shards {
		if err := w.set.Shard(i).Load(v); err != nil {
			t.Fatal(err)
		}
	}
	w.set.Loaded()
	if len(v.got) != 2 || v.got[0] != v.got[1] || len(v.got[0].Payload) != 2*chunkSize+1 || string(v.got[0].Topic) != "picture" {
		t.Fatalf("%d messages came back", len(v.got))
	}
	for i, left := range []int{3, 0} {
		w.set.Shard(5+i).Drop(CommitWaiters{}, sids[i], numbers[i], false, false)
		w.settle()
		if n := w.pieces(); n != left {
			t.Errorf("%d pieces when %d sessions have it, want %d", n, 1-i, left)
		}
	}
	loaded := weak.Make(v.got[0])
	v.got = nil
	if runtime.GC(); loaded.Value() != nil {
		t.Error("the store keeps the message in memory")
	}
	runtime.KeepAlive(w)
}

// A proposal that refers to a blob, including its other commands, waits until the blob is on disk.
func TestBlobIsDurableBeforeItsReferences(t *testing.T) {
	w := newStored(t, vfs.NewCrashableMem())
	b, _, _ := w.keepBlob(4 * chunkSize)
	defer b.Release()
	for l := w.logs[blobShard]; len(l.waits) > 0; l.deliver() {
		w.set.FlushDirty()
		if n := len(w.logs[5].entries) + len(w.logs[6].entries); n > 0 {
			t.Fatalf("%d proposals refer to a blob that is not on disk", n)
		}
		if size := len(l.entries[len(l.entries)-1]); size > 3*chunkSize {
			t.Errorf("%d bytes at once", size)
		}
	}
	if n := len(w.logs[5].waits) + len(w.logs[6].waits); n != 2 {
		t.Errorf("%d proposals when it is there, want 2", n)
	}
	w.settle()
}

// A blob is deleted if no session received it, or if its references were rejected or lost in a
// crash.
func TestUnreferencedBlobIsDeleted(t *testing.T) {
	fs := vfs.NewCrashableMem()
	w := newStored(t, fs)
	w.logs[5].refuse, w.logs[6].refuse = true, true // the disk is full
	w.keepBlob(chunkSize)
	w.settle()
	if n := w.pieces(); n != 2 {
		t.Fatalf("%d pieces while somebody holds it, want 2", n)
	}
	w.close()
	w = newStored(t, fs.CrashClone(vfs.CrashCloneCfg{}))
	w.settle()
	if n := w.pieces(); n != 0 {
		t.Errorf("%d pieces after a crash", n)
	}
	b, _, _ := w.keepBlob(chunkSize)
	w.logs[5].refuse, w.logs[6].refuse = true, true
	b.Release()
	w.settle()
	if n := w.pieces(); n != 0 {
		t.Errorf("%d pieces of a refused message", n)
	}
}

// An exported snapshot contains whole messages instead of blob references.
func TestExportInlinesBlobs(t *testing.T) {
	from, to := newStored(t, vfs.NewCrashableMem()), newStored(t, vfs.NewCrashableMem())
	b, _, _ := from.keepBlob(chunkSize + 5)
	b.Release()
	from.settle()
	if err := to.Import(5, bytes.NewReader(from.export(5))); err != nil {
		t.Fatal(err)
	}
	v := &messages{}
	if err := to.set.Shard(5).Load(v); err != nil {
		t.Fatal(err)
	}
	if len(v.got) != 1 || len(v.got[0].Payload) != chunkSize+5 || len(to.machines[5].blobs) != 0 {
		t.Errorf("%d messages came", len(v.got))
	}
}

// Loading a session keeps only the beginning of its backlog in memory.
func TestLongBacklogIsLoadedWithoutPayloads(t *testing.T) {
	const count, size = 100, 100 << 10
	fs := vfs.NewCrashableMem()
	w := newStored(t, fs)
	s := w.set.Shard(0)
	sid := s.NewSession()
	s.Head(CommitWaiters{}, sid, &session.Snapshot{ClientID: "c", Version: mqtt.V5, Expiry: 9})
	for range count {
		m := (&message.Message{Topic: []byte("picture"), Payload: make([]byte, size), QoS: 1}).Keep()
		s.Keep(CommitWaiters{}, sid, 0, &session.SnapshotMessage{QoS: 1, Message: m}, nil, nil)
		w.settle()
	}
	w.close()
	v, inMemory := &messages{}, 0
	if err := newStored(t, fs.CrashClone(vfs.CrashCloneCfg{})).set.Shard(0).Load(v); err != nil || len(v.got) != count {
		t.Fatalf("%d messages came back: %v", len(v.got), err)
	}
	for _, m := range v.got {
		if inMemory += len(m.Payload); m.FullSize() < size {
			t.Fatalf("a message has the size %d", m.FullSize())
		}
	}
	if inMemory > 2<<20 {
		t.Errorf("%d bytes of payloads are in memory", inMemory)
	}
}
