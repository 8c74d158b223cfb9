package sessionstore

import (
	"bytes"
	"log/slog"
	"math"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// owner is a cluster node's store with two open shards. It must be used in a synctest bubble.
type owner struct {
	t      *testing.T
	store  *Store
	set    *ShardSet
	shards []*Shard
	queue  chan func() // commits one proposal
	loaded messages
}

type ownedLog struct {
	*owner
	shard int
}

func (l ownedLog) Propose(data []byte, _ bool, done ProposalWaiter) error {
	l.queue <- func() {
		m := l.store.Machine(l.shard)
		m.Add(m.Index()+1, bytes.Clone(data))
		done.Proposed(m.Commit(m.Index() + 1))
	}
	return nil
}

func newOwner(t *testing.T, fs vfs.FS) *owner {
	o := &owner{t: t, queue: make(chan func(), 1000)}
	var err error
	o.store, err = OpenStore(StoreOptions{FS: fs, Dir: "db", Log: slog.New(slog.DiscardHandler)})
	o.check(err)
	o.set = NewShared(o.store, o.store.log, func(i int) ShardLog { return ownedLog{o, i} }, func(int) {})
	o.shards, err = o.set.Prepare(t.Context(), []int{0, 1})
	o.check(err)
	for _, s := range o.shards {
		o.check(s.Load(&o.loaded))
		s.Open()
	}
	return o
}

func (o *owner) check(err error) {
	o.t.Helper()
	if err != nil {
		o.t.Fatal(err)
	}
}

// commit commits up to limit proposals, and returns the number of keys of a kind in both shards.
func (o *owner) commit(limit int, kind byte) (keys int) {
	o.set.FlushDirty()
	synctest.Wait()
	for ; limit > 0 && len(o.queue) > 0; limit-- {
		(<-o.queue)()
		synctest.Wait()
	}
	o.check(o.store.Sync())
	for i := range o.shards {
		o.check(o.store.scan(i, kind, func(_, _ []byte) error {
			keys++
			return nil
		}))
	}
	return keys
}

func (o *owner) expectChunks(when string, want int) {
	o.t.Helper()
	if got := o.commit(math.MaxInt, kindCopy); got != want {
		o.t.Errorf("%s, the tables have %d chunks, want %d", when, got, want)
	}
}

func (o *owner) keep(shard int, m *message.Message, blob *MessageBlob) (sid, number uint64) {
	s := o.shards[shard]
	sid = s.NewSession()
	s.Head(CommitWaiters{}, sid, &session.Snapshot{ClientID: "c", Version: mqtt.V5, Expiry: 9})
	number, _ = s.Keep(CommitWaiters{}, sid, 0, &session.SnapshotMessage{QoS: 1, Message: m}, nil, blob)
	return sid, number
}

func TestLifeOfABlobCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxChunksInFlight = maxBytesInFlight / chunkSize
		const chunks = maxChunksInFlight + 2
		fs := vfs.NewMem()
		o := newOwner(t, fs)
		m := (&message.Message{Topic: []byte("image"), Payload: bytes.Repeat([]byte{7}, chunks*chunkSize-100), QoS: 1}).Keep()
		blob := o.set.Blob(m)
		sid, number := o.keep(0, m, blob)
		o.commit(0, kindCopy)
		if len(o.queue) != maxChunksInFlight {
			t.Errorf("%d proposals are in flight", len(o.queue))
		}
		if o.commit(chunks, kindMessage) > 0 {
			t.Error("a reference was committed before its copy")
		}
		o.shards[0].Drop(CommitWaiters{}, sid, number, false, false)
		o.expectChunks("after the first session's acknowledgement", chunks)
		var sids, numbers [2]uint64
		for i := range sids {
			sids[i], numbers[i] = o.keep(i, m, blob)
		}
		o.expectChunks("with two shards", 2*chunks)
		o.check(o.store.Close()) // the owner fails while it holds the copies

		o = newOwner(t, fs)
		if got := o.loaded.got; len(got) != 2 || got[0] != got[1] || !bytes.Equal(got[0].Payload, m.Payload) {
			t.Error("the sessions do not share the loaded message")
		}
		for i := range sids {
			o.shards[i].Drop(CommitWaiters{}, sids[i], numbers[i], false, false)
			o.expectChunks("after an acknowledgement", (1-i)*chunks)
		}

		blob = o.set.Blob(m)
		sid, number = o.keep(0, m, blob)
		o.shards[0].DeleteSession(CommitWaiters{}, sid, []uint64{number})
		blob.Release()
		o.expectChunks("after the release", 0)

		o.keep(1, m, o.set.Blob(m))
		o.commit(1, kindCopy)
		o.shards[1].Close()
		if o.commit(math.MaxInt, kindMessage) > 0 || !o.shards[1].Ended() || o.set.Pending() != 0 {
			t.Error("a closed shard did not abandon its incomplete copy")
		}
		o.check(o.store.Close())
		o = newOwner(t, fs)
		o.expectChunks("after an incomplete copy", 0)
		o.check(o.store.Close())
	})
}

func TestSessionsThatNoTopicIdentifiesLoadEagerly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newOwner(t, vfs.NewMem())
		s := o.shards[0]
		filters := []string{"$share/g/a", "$queue/q", "$stream/q", "$history/1h/a"}
		for _, filter := range append(filters, "ordinary") {
			sid := s.NewSession()
			s.Head(CommitWaiters{}, sid, &session.Snapshot{ClientID: filter, Version: mqtt.V5, Expiry: 9})
			s.Subscribe(CommitWaiters{}, sid, filter, &session.SubOptions{}, "")
		}
		if n := o.commit(math.MaxInt, kindEager); n != len(filters) {
			t.Errorf("%d sessions load eagerly, want %d", n, len(filters))
		}
		o.check(o.store.Close())
	})
}

// A limit on the number of chunks would let a slow link throttle messages of a few KiB.
func TestSmallCopiesShareTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const copies = 50
		o := newOwner(t, vfs.NewMem())
		for range copies {
			m := (&message.Message{Topic: []byte("t"), Payload: make([]byte, 20<<10), QoS: 1}).Keep()
			o.keep(0, m, o.set.Blob(m))
		}
		o.commit(0, kindCopy)
		if len(o.queue) != copies {
			t.Errorf("%d of %d copies are in flight", len(o.queue), copies)
		}
		o.expectChunks("at the end", copies)
		o.check(o.store.Close())
	})
}
