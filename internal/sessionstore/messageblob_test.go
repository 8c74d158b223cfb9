package sessionstore

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// settle proposes and applies until nothing is left, and writes tables.
func (w *stored) settle() {
	w.tb.Helper()
	for deadline := time.Now().Add(20 * time.Second); !w.set.Idle(); {
		w.set.FlushDirty()
		for _, l := range w.logs {
			l.deliver()
		}
		if time.Now().After(deadline) {
			w.tb.Fatal("something is never decided")
		}
	}
	for range 2 { // what the first finds out of use, the second takes out
		if err := w.Sync(); err != nil {
			w.tb.Fatal(err)
		}
	}
}

// pieces is the number of pieces of blobs in the tables.
func (w *stored) pieces() int { return strings.Count(w.dump(blobs), "\n") - 1 }

// keepBlob has a message of so many bytes wait for a session in each of two shards.
func (w *stored) keepBlob(size int) (b *MessageBlob, sids, numbers [2]uint64) {
	m := (&message.Message{Topic: []byte("picture"), Payload: bytes.Repeat([]byte{7}, size), QoS: 1}).Keep()
	defer m.Release()
	b = w.set.Blob(m)
	for i := range sids {
		s := w.set.Shard(5 + i)
		sids[i] = s.NewSession()
		s.Head(CommitWaiters{}, sids[i], &session.Snapshot{ClientID: "c", Version: mqtt.V5, Expiry: 9})
		numbers[i], _ = s.Keep(CommitWaiters{}, sids[i], 0, &session.SnapshotMessage{QoS: 1, Message: m}, "", nil, b)
	}
	return b, sids, numbers
}

// messages collects the messages of sessions.
type messages struct {
	integrityChecker
	got []*message.Message
}

func (v *messages) Session(_ uint64, n *session.Snapshot) error {
	for _, o := range n.Waiting {
		v.got = append(v.got, o.Message.Keep())
	}
	return nil
}

// A large message is in the tables once, and in memory once after a restart, until the last session
// that has it is done with it.
func TestBlobIsSharedByShards(t *testing.T) {
	fs := vfs.NewCrashableMem()
	w := newStored(t, fs)
	b, sids, numbers := w.keepBlob(2*pieceSize + 1)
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
	if len(v.got) != 2 || v.got[0] != v.got[1] || len(v.got[0].Payload) != 2*pieceSize+1 || string(v.got[0].Topic) != "picture" {
		t.Fatalf("%d messages came back", len(v.got))
	}
	for i, left := range []int{3, 0} {
		w.set.Shard(5+i).Drop(CommitWaiters{}, sids[i], numbers[i], false, false)
		w.settle()
		if n := w.pieces(); n != left {
			t.Errorf("%d pieces when %d sessions have it, want %d", n, 1-i, left)
		}
	}
	if v.got[0].Release(); !v.got[1].Kept() {
		t.Error("the message was released too often")
	}
	if v.got[1].Release(); v.got[1].Kept() {
		t.Error("the message was not released")
	}
}

// What refers to a blob is proposed when the blob is on disk, and other commands of the shard with
// it.
func TestBlobIsOnDiskBeforeWhatRefersToIt(t *testing.T) {
	w := newStored(t, vfs.NewCrashableMem())
	b, _, _ := w.keepBlob(4 * pieceSize)
	defer b.Release()
	for l := w.logs[blobs]; len(l.waits) > 0; l.deliver() {
		w.set.FlushDirty()
		if n := len(w.logs[5].entries) + len(w.logs[6].entries); n > 0 {
			t.Fatalf("%d proposals refer to a blob that is not on disk", n)
		}
		if size := len(l.entries[len(l.entries)-1]); size > 3*pieceSize {
			t.Errorf("%d bytes at once", size)
		}
	}
	if n := len(w.logs[5].waits) + len(w.logs[6].waits); n != 2 {
		t.Errorf("%d proposals when it is there, want 2", n)
	}
	w.settle()
}

// A blob that no session has got, or whose references were refused or lost in a crash, does not
// stay.
func TestBlobWithoutReferencesGoes(t *testing.T) {
	fs := vfs.NewCrashableMem()
	w := newStored(t, fs)
	w.logs[5].refuse, w.logs[6].refuse = true, true // the disk is full
	w.keepBlob(pieceSize)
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
	b, _, _ := w.keepBlob(pieceSize)
	w.logs[5].refuse, w.logs[6].refuse = true, true
	b.Release()
	w.settle()
	if n := w.pieces(); n != 0 {
		t.Errorf("%d pieces of a refused message", n)
	}
}

// Another replica gets messages whole.
func TestContentsHaveNoReferences(t *testing.T) {
	from, to := newStored(t, vfs.NewCrashableMem()), newStored(t, vfs.NewCrashableMem())
	b, _, _ := from.keepBlob(pieceSize + 5)
	b.Release()
	from.settle()
	if err := to.Import(5, bytes.NewReader(from.export(5))); err != nil {
		t.Fatal(err)
	}
	v := &messages{}
	if err := to.set.Shard(5).Load(v); err != nil {
		t.Fatal(err)
	}
	if len(v.got) != 1 || len(v.got[0].Payload) != pieceSize+5 || len(to.machines[5].blobs) != 0 {
		t.Errorf("%d messages came", len(v.got))
	}
}
