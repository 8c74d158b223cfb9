package sessionstore

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// A shard accepts an outbox message only once. This holds while another copy is in flight, when a
// stalled node sends it after the lane has advanced, and after the shard is reopened.
func TestOutboxMessageIsAcceptedOnce(t *testing.T) {
	store := newStored(t, vfs.NewMem())
	log := &entryLog{machine: store.Machine(0)}
	var s *Shard
	open := func() {
		t.Helper()
		set := NewShared(store.Store, slog.New(slog.DiscardHandler), func(int) ShardLog { return log }, func(int) {})
		shards, err := set.Prepare(t.Context(), []int{0})
		if err != nil {
			t.Fatal(err)
		}
		s = shards[0]
		if err = s.Load(&dump{}); err != nil || !s.Open() {
			t.Fatal("the shard does not open: ", err)
		}
	}
	open()
	id, last := s.NewSession(), uint64(0)
	s.Head(CommitWaiters{}, id, &session.Snapshot{ClientID: "camera", Version: mqtt.V5, Expiry: 9})
	place := func(seq, floor uint64) *OutboxOrigin { return &OutboxOrigin{Shard: 5, Lane: 1, Seq: seq, Floor: floor} }
	arrive := func(at *OutboxOrigin) {
		at.Arrive(func(*Shard) CommitWaiter { return nil })
		s.flush()
		log.deliver()
	}
	take := func(at *OutboxOrigin) (taken bool) {
		if taken = !s.Repeated(at); taken {
			m := (&message.Message{Topic: []byte("t"), QoS: 2}).Keep()
			last, _ = s.Keep(CommitWaiters{}, id, last, &session.SnapshotMessage{QoS: 2, Message: m}, at, nil)
			m.Release()
		}
		return taken
	}
	const messages = 3 * pruneBatchSize
	for seq := uint64(1); seq <= messages; seq++ {
		first, second := place(seq, max(1, seq-min(seq, 3))), place(seq, 1)
		if !take(first) {
			t.Fatalf("message %d counts as one that was here", seq)
		}
		if take(second) {
			t.Fatalf("message %d is taken again while it is on its way", seq)
		}
		arrive(second)
		arrive(first)
	}
	for _, when := range []string{"later", "after the shard was opened anew"} {
		for seq := uint64(1); seq <= messages; seq++ {
			at := place(seq, 1)
			if take(at) {
				t.Fatalf("message %d is taken again %s", seq, when)
			}
			arrive(at)
		}
		s.Close()
		open()
	}
	next := place(messages+1, 1)
	if !take(next) {
		t.Error("a new message counts as one that was here")
	}
	arrive(next)

	// Wills arrive in any order.
	takeWill := func(number uint64) bool {
		at := WillOrigin(number)
		defer arrive(&at)
		return take(&at)
	}
	if !takeWill(1000) || !takeWill(500) {
		t.Error("the first copy of a will is treated as a duplicate")
	}
	s.Close()
	open()
	if takeWill(1000) || takeWill(500) {
		t.Error("a will is accepted again after the shard was reopened")
	}
	for i := range uint64(recentCapacity - 1) {
		takeWill(2000 + i)
	}
	s.Close()
	open()
	if takeWill(500) || takeWill(2000) || !takeWill(1000) || !takeWill(500) {
		t.Error("the shard does not forget exactly its oldest wills")
	}
}

// Two clients publish to a shared subscription group through different lanes. An earlier message
// that arrives late on one lane is not treated as a duplicate.
func TestGroupLanesAreIndependent(t *testing.T) {
	var delivered QoS2DedupCache
	for _, from := range []OutboxOrigin{{Shard: 5, Lane: 0, Seq: 10, Floor: 10}, {Shard: 5, Lane: 1, Seq: 9, Floor: 9}} {
		if at := from.OfGroup("$share/g/t"); !delivered.Add(&at) || delivered.Add(&at) {
			t.Errorf("message %d is not accepted exactly once", at.Seq)
		}
	}
}

// A proposal never exceeds the log's size limit. A single message above the limit is rejected
// without retries, even if it is essential, and the shard keeps working.
func TestProposalsRespectSizeLimit(t *testing.T) {
	const limit = 64 << 10
	store := newStored(t, vfs.NewMem())
	log := &shortLog{entryLog: entryLog{machine: store.Machine(0)}, limit: limit}
	set := NewShared(store.Store, slog.New(slog.DiscardHandler), func(int) ShardLog { return log }, func(int) {})
	set.LimitProposals(limit)
	shards, err := set.Prepare(t.Context(), []int{0})
	if err != nil {
		t.Fatal(err)
	}
	s, last := shards[0], uint64(0)
	id := s.NewSession()
	s.Head(CommitWaiters{}, id, &session.Snapshot{ClientID: "camera", Version: mqtt.V5, Expiry: 9})
	told := map[int]error{}
	for i, size := range []int{10, 60_000, 20_000, 20_000, 20_000, 70_000, 100} {
		m := (&message.Message{Topic: []byte("t"), QoS: 2, Payload: make([]byte, size)}).Keep()
		at := &OutboxOrigin{Shard: 5, Lane: 1, Seq: uint64(i + 1), Floor: 1}
		last, _ = s.Keep(CommitWaiters{}, id, last, &session.SnapshotMessage{QoS: 2, Message: m}, at, nil)
		at.Arrive(func(*Shard) CommitWaiter { return &toldOf{func(err error) { told[i] = err }} })
		m.Release()
	}
	for range 10 {
		s.flush()
		time.Sleep(time.Millisecond) // rejections are reported on another goroutine
		log.deliver()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range 7 {
		if err, is := told[i]; !is || errors.Is(err, ErrTooLarge) != (i == 5) {
			t.Errorf("message %d: told %v, %v", i, is, err)
		}
	}
}

// shortLog is a ShardLog that rejects large proposals.
type shortLog struct {
	entryLog
	limit int
}

func (l *shortLog) Propose(data []byte, essential bool, done ProposalWaiter) error {
	if len(data) > l.limit {
		return ErrTooLarge
	}
	return l.entryLog.Propose(data, essential, done)
}

// toldOf adapts a function to CommitWaiter.
type toldOf struct{ tell func(error) }

func (*toldOf) Expect() {}

func (o *toldOf) Done(_ uint64, err error) (again bool) {
	o.tell(err)
	return false
}

func TestSkipEarlierSequencesOnlyAdvances(t *testing.T) {
	const epoch = 3 << 48
	var s Shard
	s.mu.posted = epoch + 5
	for _, now := range []int64{1000, 500, -1} {
		if s.SkipEarlierSequences(now); s.mu.posted != epoch+64_000 {
			t.Errorf("at %d ms, the sequence number is %#x", now, s.mu.posted)
		}
	}
}
