package sessionstore

import (
	"bytes"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"pgregory.net/rapid"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// entryLog is an in-memory ShardLog that keeps all entries for the next restart.
type entryLog struct {
	// mu is needed because another goroutine reports rejections and retries essential commands.
	mu      sync.Mutex
	machine *Machine
	entries [][]byte
	refuse  bool // the disk is full
	waits   []*proposal
}

func (l *entryLog) Propose(data []byte, essential bool, done ProposalWaiter) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.refuse && !essential {
		return ErrFull
	}
	l.entries = append(l.entries, bytes.Clone(data))
	l.waits = append(l.waits, done.(*proposal))
	return nil
}

// deliver applies all pending proposals and notifies their waiters.
func (l *entryLog) deliver() {
	for p := l.next(); p != nil; p = l.next() {
		p.Proposed(nil)
	}
}

// next applies one proposal and returns it, or returns nil if none is pending.
func (l *entryLog) next() *proposal {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.waits) == 0 {
		return nil
	}
	p := l.waits[0]
	l.waits = l.waits[1:]
	l.apply(len(l.entries) - len(l.waits))
	return p
}

func (l *entryLog) apply(upTo int) {
	for i := int(l.machine.Index()); i < upTo; i++ {
		l.machine.Add(uint64(i+1), l.entries[i])
		if l.machine.Commit(uint64(i+1)) != nil {
			return
		}
	}
}

// world is one shard with its log, its disk and its expected state.
type world struct {
	t     *rapid.T
	fs    *vfs.MemFS
	store *Store
	set   *ShardSet
	log   *entryLog
	shard *Shard

	sessions map[uint64]*naive
	retained map[string]string
}

// naive is the reference model of a session.
type naive struct {
	subs     map[string]byte
	received map[uint16]bool
	items    map[uint64]string // state and contents of each message, by number
	last     uint64
}

const testShard = 5

func (w *world) open() {
	s, err := OpenStore(StoreOptions{FS: w.fs, Dir: "db", Log: slog.New(slog.DiscardHandler), FlushThreshold: 1 << 10})
	if err != nil {
		w.t.Fatal(err)
	}
	w.store, w.log.machine, w.log.waits = s, s.Machine(testShard), nil
	w.log.apply(len(w.log.entries))
	if err := s.Sync(); err != nil {
		w.t.Fatal(err)
	}
	w.set = NewShardSet(s, s.log, func(int) ShardLog { return w.log })
	w.shard = w.set.Shard(testShard)
}

// crash simulates a power loss. The log keeps all acknowledged entries and some of the
// unacknowledged ones.
func (w *world) crash() {
	w.flush()
	if rapid.Bool().Draw(w.t, "sync") {
		if err := w.store.Sync(); err != nil {
			w.t.Fatal(err)
		}
	}
	seed := rapid.Uint64().Draw(w.t, "seed")
	after := w.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: int(seed % 101), RNG: rand.New(rand.NewPCG(seed, 1))})
	w.store.writers.Wait()
	_ = w.store.db.Close()
	w.fs = after
	w.open()
}

func (w *world) flush() {
	w.set.FlushDirty()
	for len(w.log.waits) > 0 {
		w.log.deliver()
	}
}

func (w *world) pick() (uint64, *naive) {
	ids := make([]uint64, 0, len(w.sessions))
	for id := range w.sessions {
		ids = append(ids, id)
	}
	if len(ids) == 0 {
		w.t.Skip("no session")
	}
	slices.Sort(ids)
	id := rapid.SampledFrom(ids).Draw(w.t, "session")
	return id, w.sessions[id]
}

func (n *naive) pick(t *rapid.T, state string) uint64 {
	var ids []uint64
	for id, s := range n.items {
		if strings.HasPrefix(s, state) {
			ids = append(ids, id)
		}
	}
	if len(ids) == 0 {
		t.Skip("no such message")
	}
	slices.Sort(ids)
	return rapid.SampledFrom(ids).Draw(t, "message")
}

// publish queues a message for a random subset of the sessions.
func (w *world) publish(t *rapid.T) {
	text := fmt.Sprint("m", len(w.log.entries), "-", rapid.IntRange(0, 999).Draw(t, "text"))
	m := (&message.Message{Topic: []byte("t"), Payload: []byte(text), QoS: 1}).Keep()
	defer m.Release()
	ids := make([]uint64, 0, len(w.sessions))
	for id := range w.sessions {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	for _, id := range ids {
		n := w.sessions[id]
		for range rapid.IntRange(0, 2).Draw(t, "times") {
			number, _ := w.shard.Keep(CommitWaiters{}, id, n.last, &session.SnapshotMessage{QoS: 1, Message: m}, nil, nil)
			if n.items[number] != "" || number <= n.last {
				t.Fatalf("number %d again", number)
			}
			n.last, n.items[number] = number, "waits "+text
		}
	}
}

// broadcast queues some of several messages for one session after another, and drops some of them
// in between.
func (w *world) broadcast(t *rapid.T) {
	var batch []*message.Message
	for i := range rapid.IntRange(1, 4).Draw(t, "messages") {
		batch = append(batch, (&message.Message{Topic: []byte("t"), Payload: fmt.Append(nil, "b", i), QoS: 1}).Keep())
		defer batch[i].Release()
	}
	for range 5 {
		id, n := w.pick()
		for _, m := range batch[rapid.IntRange(0, len(batch)-1).Draw(t, "first"):] {
			number, _ := w.shard.Keep(CommitWaiters{Interleaved: true}, id, n.last, &session.SnapshotMessage{QoS: 1, Message: m}, nil, nil)
			if number <= n.last {
				t.Fatalf("message number %d follows %d", number, n.last)
			}
			if n.last = number; rapid.Bool().Draw(t, "drop") {
				w.shard.Drop(CommitWaiters{}, id, number, false, false)
			} else {
				n.items[number] = "waits " + string(m.Payload)
			}
		}
	}
}

func (w *world) check() {
	w.flush()
	if err := w.store.Sync(); err != nil {
		w.t.Fatal(err)
	}
	got := &dump{}
	// Load through a second ShardSet on the same store, so that the running shard is not affected.
	other := NewShardSet(w.store, w.store.log, func(int) ShardLog { return w.log })
	if err := other.Shard(testShard).Load(got); err != nil {
		w.t.Fatal(err)
	}
	var want []string
	for id, n := range w.sessions {
		for f, qos := range n.subs {
			want = append(want, fmt.Sprintf("%d subscribes %s %d", id, f, qos))
		}
		for p := range n.received {
			want = append(want, fmt.Sprintf("%d received %d", id, p))
		}
		for number, text := range n.items {
			want = append(want, fmt.Sprintf("%d message %d %s", id, number, text))
		}
		want = append(want, fmt.Sprintf("%d is there", id))
	}
	for topic, text := range w.retained {
		want = append(want, fmt.Sprintf("retained %s %s", topic, text))
	}
	slices.Sort(want)
	slices.Sort(got.lines)
	if !slices.Equal(want, got.lines) {
		w.t.Fatalf("the store has\n%s\nwant\n%s", strings.Join(got.lines, "\n"), strings.Join(want, "\n"))
	}
}

// retainedAs formats a retained message for comparison. Empty text with a version represents a
// tombstone.
func retainedAs(text string, version uint64) string { return fmt.Sprintf("%q as %d", text, version) }

// dump is a LoadVisitor that records the shard's contents as text.
type dump struct{ lines []string }

func (d *dump) note(format string, args ...any) {
	d.lines = append(d.lines, fmt.Sprintf(format, args...))
}

func (d *dump) Session(id uint64, n *session.Snapshot) error {
	d.note("%d is there", id)
	for _, s := range n.Subscriptions {
		d.note("%d subscribes %s %d", id, s.Filter, s.QoS)
	}
	for _, p := range n.Received {
		d.note("%d received %d", id, p)
	}
	for _, o := range n.Waiting {
		d.note("%d message %d waits %s", id, o.Number, o.Message.Payload)
	}
	return nil
}

func (d *dump) Retained(m *message.Message, version uint64) error {
	d.note("retained %s %s", m.Topic, retainedAs(string(m.Payload), version))
	return nil
}
func (d *dump) Posted(OutboxOrigin, uint64, uint16, *message.Message, OutboxRank) {}

// A shard matches the reference model after any sequence of operations and power losses.
func TestShardAgainstModel(t *testing.T) {
	tier.CheckProperty(t, func(t *rapid.T) {
		w := &world{t: t, fs: vfs.NewCrashableMem(), log: &entryLog{}, sessions: map[uint64]*naive{}, retained: map[string]string{}}
		w.open()
		filter := rapid.SampledFrom([]string{"a", "a/b", "#"})
		t.Repeat(map[string]func(*rapid.T){
			"begin": func(*rapid.T) {
				id := w.shard.NewSession()
				w.shard.Head(CommitWaiters{}, id, &session.Snapshot{ClientID: fmt.Sprint(id), Version: mqtt.V5, Expiry: 9})
				w.sessions[id] = &naive{subs: map[string]byte{}, received: map[uint16]bool{}, items: map[uint64]string{}}
			},
			"end": func(*rapid.T) {
				id, n := w.pick()
				var numbers []uint64
				for number := range n.items {
					numbers = append(numbers, number)
				}
				w.shard.DeleteSession(CommitWaiters{}, id, numbers)
				delete(w.sessions, id)
			},
			"subscribe": func(t *rapid.T) {
				id, n := w.pick()
				f, qos := filter.Draw(t, "filter"), byte(rapid.IntRange(0, 2).Draw(t, "qos"))
				w.shard.Subscribe(CommitWaiters{}, id, f, &session.SubOptions{QoS: qos}, "")
				n.subs[f] = qos
			},
			"unsubscribe": func(t *rapid.T) {
				id, n := w.pick()
				f := filter.Draw(t, "filter")
				w.shard.Unsubscribe(CommitWaiters{}, id, f)
				delete(n.subs, f)
			},
			"publish":   w.publish,
			"broadcast": w.broadcast,
			"drop": func(t *rapid.T) {
				id, n := w.pick()
				number := n.pick(t, "waits")
				w.shard.Drop(CommitWaiters{}, id, number, false, false)
				delete(n.items, number)
			},
			"take": func(t *rapid.T) {
				id, n := w.pick()
				p := uint16(rapid.IntRange(1, 5).Draw(t, "id"))
				w.shard.StorePacketID(CommitWaiters{}, id, p)
				n.received[p] = true
			},
			"free": func(t *rapid.T) {
				id, n := w.pick()
				p := uint16(rapid.IntRange(1, 5).Draw(t, "id"))
				w.shard.ReleasePacketID(CommitWaiters{}, id, p)
				delete(n.received, p)
			},
			"retain": func(t *rapid.T) {
				topic, text := filter.Draw(t, "topic"), rapid.SampledFrom([]string{"", "x", "y"}).Draw(t, "text")
				m := &message.Message{Topic: []byte(topic), Payload: []byte(text), Retain: true}
				version := rapid.SampledFrom([]uint64{0, 1, 1 << 62}).Draw(t, "version")
				w.shard.Retain(CommitWaiters{}, m, nil, func(*message.Message) (uint64, error) { return version, nil })
				if delete(w.retained, topic); text != "" || version != 0 {
					w.retained[topic] = retainedAs(text, version)
				}
			},
			"forget": func(t *rapid.T) {
				topic := filter.Draw(t, "topic")
				w.shard.Clear([]byte(topic), func() (uint64, bool) { return 0, true })
				delete(w.retained, topic)
			},
			"flush": func(*rapid.T) { w.flush() },
			"crash": func(*rapid.T) { w.crash() },
			"check": func(*rapid.T) { w.check() },
		})
		w.crash()
		w.check()
		w.store.writers.Wait()
		_ = w.store.db.Close()
	})
}
