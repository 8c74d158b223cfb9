package broker

import (
	"fmt"
	"log/slog"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// slowLog is a shard's log that says when asked, or at once, that something is on disk.
type slowLog struct {
	mu   sync.Mutex
	slow bool
	held []sessionstore.ProposalWaiter
}

// Propose implements sessionstore.ShardLog.
func (l *slowLog) Propose(_ []byte, _ bool, done sessionstore.ProposalWaiter) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.slow {
		l.held = append(l.held, done)
	} else {
		go done.Proposed(nil)
	}
	return nil
}

// hold has the log wait until release.
func (l *slowLog) hold() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slow = true
}

// release tells of everything that waits, with err, and of what comes at once.
func (l *slowLog) release(err error) {
	l.mu.Lock()
	held := l.held
	l.slow, l.held = false, nil
	l.mu.Unlock()
	for _, d := range held {
		d.Proposed(err)
	}
}

// keptRig is a broker that keeps sessions in a log in memory.
func keptRig(t *testing.T) (*rig, *[sessionstore.Logs]slowLog) {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	store, err := sessionstore.OpenStore(sessionstore.StoreOptions{FS: vfs.NewMem(), Dir: "db", Log: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	logs := new([sessionstore.Logs]slowLog)
	return startRig(t, nil, func(b *Broker) {
		if err := b.UseState(t.Context(), sessionstore.NewShardSet(store, log, func(i int) sessionstore.ShardLog { return &logs[i] }), nil); err != nil {
			t.Fatal(err)
		}
	}), logs
}

func keep(c *mqtt.Connect) {
	c.Properties.Has = c.Properties.Has.With(mqtt.PropSessionExpiry)
	c.Properties.SessionExpiry = 60
}

// Messages of a lane are routed in the order of their places, whatever else their clients wait for:
// what a shard knows of a lane is the last place that has been there, and after a crash it would
// take one that was passed for one that it has.
func TestLaneIsRoutedInOrder(t *testing.T) {
	r, logs := keptRig(t)
	sub := r.dial(t, mqtt.V5, "sub", nil)
	sub.subscribe("t", 0)
	first, second := neighbours(t, r)
	log := &logs[sessionstore.ShardOf("p0")]
	log.hold()
	ask := func(p *peer, filter string) {
		s := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte(filter)}}}
		p.write(s.Append(nil, p.v))
		p.quiet()
	}
	ask(second, "a") // the log has this, so that the rest is proposed together
	ask(second, "b")
	first.put(1, "first")
	second.put(1, "second")
	log.release(nil)
	for _, want := range []string{"first", "second"} {
		if m := sub.next(); string(m.Payload) != want {
			t.Errorf("%s was routed, want %s", m.Payload, want)
		}
	}
	ack := mqtt.NewPubrec(0, 0)
	if first.read(mqtt.PUBREC, ack.Decode); ack.Code.IsError() {
		t.Errorf("PUBREC with %v", ack.Code)
	}
}

// A message that is refused is told, and holds up nothing of its lane.
func TestRefusedDoesNotBlockItsLane(t *testing.T) {
	r, logs := keptRig(t)
	sub := r.dial(t, mqtt.V5, "sub", nil)
	sub.subscribe("t", 0)
	first, second := neighbours(t, r)
	log := &logs[sessionstore.ShardOf("p0")]
	for _, step := range []struct {
		p       *peer
		id      uint16
		payload string
		err     error
	}{{first, 1, "refused", sessionstore.ErrRefused}, {second, 1, "second", nil}, {first, 2, "first", nil}} {
		log.hold()
		step.p.put(step.id, step.payload)
		log.release(step.err)
		ack := mqtt.NewPubrec(0, 0)
		if step.p.read(mqtt.PUBREC, ack.Decode); ack.PacketID != step.id || ack.Code.IsError() != (step.err != nil) {
			t.Errorf("%s: PUBREC of %d with %v", step.payload, ack.PacketID, ack.Code)
		}
	}
	for _, want := range []string{"second", "first"} {
		if m := sub.next(); string(m.Payload) != want {
			t.Errorf("message %s, want %s", m.Payload, want)
		}
	}
}

// put publishes a retained message of QoS 2, and sees the broker take it.
func (p *peer) put(id uint16, payload string) {
	p.tb.Helper()
	m := mqtt.Publish{Topic: []byte("t"), QoS: 2, PacketID: id, Retain: true, Payload: []byte(payload)}
	p.write(m.Append(nil, p.v))
	p.quiet()
}

// neighbours connects two clients whose sessions are durable in the shard of p0, and that one loop
// serves.
func neighbours(t *testing.T, r *rig) (first, second *peer) {
	t.Helper()
	first = r.dial(t, mqtt.V5, "p0", keep)
	for i := 1; ; i++ {
		id := fmt.Sprint("p", i)
		if sessionstore.ShardOf(id) != sessionstore.ShardOf("p0") {
			continue
		}
		second = r.dial(t, mqtt.V5, id, keep)
		if r.find(id).loop.Load() == r.find("p0").loop.Load() {
			return first, second
		}
	}
}
