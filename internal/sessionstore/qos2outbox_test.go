package sessionstore

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// A message of an outbox is taken by a shard once, however often and by whichever ways it comes:
// while another copy is on its way, when its lane has long gone on, as from a node that stood
// still, and when the shard is served anew.
func TestOutboxComesOnce(t *testing.T) {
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
			last, _ = s.Keep(CommitWaiters{}, id, last, &session.SnapshotMessage{QoS: 2, Message: m}, "", at, nil)
			m.Release()
		}
		return taken
	}
	const messages = 3 * forgetPlaces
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
	if !take(place(messages+1, 1)) {
		t.Error("a new message counts as one that was here")
	}
}

// Two clients publish to a group by lanes of their own. What the one has sent earlier, and comes
// later, is no repetition.
func TestLanesOfGroup(t *testing.T) {
	store := newStored(t, vfs.NewMem())
	set := NewShared(store.Store, slog.New(slog.DiscardHandler), func(int) ShardLog { return &entryLog{machine: store.Machine(0)} }, func(int) {})
	shards, err := set.Prepare(t.Context(), []int{0})
	if err != nil {
		t.Fatal(err)
	}
	for _, from := range []OutboxOrigin{{Shard: 5, Lane: 0, Seq: 10, Floor: 10}, {Shard: 5, Lane: 1, Seq: 9, Floor: 9}} {
		at := from.OfGroup("$share/g/t")
		if shards[0].Delivered(&at) || shards[0].Repeated(&at) {
			t.Errorf("message %d counts as one that was here", at.Seq)
		}
		at.Arrive(func(*Shard) CommitWaiter { return nil })
		if !shards[0].Delivered(&at) {
			t.Errorf("message %d was here", at.Seq)
		}
	}
}

// What is proposed together is no longer than the log takes. A message that is longer by itself is
// refused, also where it would be sent again and again, and the shard goes on.
func TestLongMessages(t *testing.T) {
	const most = 64 << 10
	store := newStored(t, vfs.NewMem())
	log := &shortLog{entryLog: entryLog{machine: store.Machine(0)}, most: most}
	set := NewShared(store.Store, slog.New(slog.DiscardHandler), func(int) ShardLog { return log }, func(int) {})
	set.LimitProposals(most)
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
		last, _ = s.Keep(CommitWaiters{}, id, last, &session.SnapshotMessage{QoS: 2, Message: m}, "", at, nil)
		at.Arrive(func(*Shard) CommitWaiter { return &toldOf{func(err error) { told[i] = err }} })
		m.Release()
	}
	for range 10 {
		s.flush()
		time.Sleep(time.Millisecond) // a refusal is told by another goroutine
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

// shortLog takes no long commands.
type shortLog struct {
	entryLog
	most int
}

func (l *shortLog) Propose(data []byte, essential bool, done ProposalWaiter) error {
	if len(data) > l.most {
		return ErrTooLarge
	}
	return l.entryLog.Propose(data, essential, done)
}

// toldOf is a CommitWaiter.
type toldOf struct{ tell func(error) }

func (*toldOf) Expect() {}

func (w *toldOf) Done(_ uint64, err error) (again bool) {
	w.tell(err)
	return false
}
