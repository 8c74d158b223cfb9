package broker

import (
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// slowLog is a shard log that commits proposals immediately, or holds them until the test releases
// them.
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

// hold delays all commits until release is called.
func (l *slowLog) hold() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slow = true
}

// release completes all held proposals with err. Later proposals complete immediately.
func (l *slowLog) release(err error) {
	l.mu.Lock()
	held := l.held
	l.slow, l.held = false, nil
	l.mu.Unlock()
	for _, d := range held {
		d.Proposed(err)
	}
}

// awaitProposal waits until the log holds a proposal. A PINGRESP does not show that, because a
// shard may propose a write after the turn that caused it.
func (l *slowLog) awaitProposal(t *testing.T) {
	t.Helper()
	for start := time.Now(); time.Since(start) < testTimeout; time.Sleep(time.Millisecond) {
		l.mu.Lock()
		held := len(l.held)
		l.mu.Unlock()
		if held > 0 {
			return
		}
	}
	t.Fatal("the shard proposed nothing")
}

// keptRig starts a test broker that stores durable sessions in an in-memory log.
func keptRig(t *testing.T, options ...func(*sessionstore.ShardSet)) (*rig, *[sessionstore.Logs]slowLog) {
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
		set := sessionstore.NewShardSet(store, log, func(i int) sessionstore.ShardLog { return &logs[i] })
		for _, option := range options {
			option(set)
		}
		if err := b.Shards.UseState(t.Context(), set, nil); err != nil {
			t.Fatal(err)
		}
	}), logs
}

// exhaustedReserve returns an option for keptRig. While exhausted is true, the session store has no
// reserve left for admitted messages.
func exhaustedReserve(exhausted *atomic.Bool) func(*sessionstore.ShardSet) {
	return func(set *sessionstore.ShardSet) { set.LimitGrowth(exhausted.Load, 0) }
}

func keep(c *mqtt.Connect) {
	c.Properties.Has = c.Properties.Has.With(mqtt.PropSessionExpiry)
	c.Properties.SessionExpiry = 60
}

// The messages of an outbox lane are routed in sequence order, regardless of other commits that
// their clients wait for. A shard stores only the highest sequence number per lane, so after a
// crash it would mistake an overtaken message for a duplicate.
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
	ask(second, "a") // keeps the log busy, so that the following commands share one proposal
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

// The failure to store a message is reported, and does not block later messages of its lane.
func TestRejectedMessageDoesNotBlockItsLane(t *testing.T) {
	var exhausted atomic.Bool
	r, logs := keptRig(t, exhaustedReserve(&exhausted))
	sub := r.dial(t, mqtt.V5, "sub", nil)
	sub.subscribe("t", 0)
	first, second := neighbours(t, r)
	log := &logs[sessionstore.ShardOf("p0")]
	exhausted.Store(true)
	for _, step := range []struct {
		p       *peer
		id      uint16
		payload string
		err     error
	}{{first, 1, "refused", sessionstore.ErrRefused}, {second, 1, "second", nil}, {first, 2, "first", nil}} {
		log.hold()
		step.p.put(step.id, step.payload)
		log.awaitProposal(t)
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

// On a full disk, the packet identifier of a stored message can share a proposal with new data.
func TestRejectionSparesQueuedMessages(t *testing.T) {
	var exhausted atomic.Bool
	r, logs := keptRig(t, exhaustedReserve(&exhausted))
	sub := r.dial(t, mqtt.V5, "p0", func(c *mqtt.Connect) {
		keep(c)
		c.Properties.ReceiveMaximum, c.Properties.Has = 1, c.Properties.Has.With(mqtt.PropReceiveMaximum)
	})
	sub.subscribe("t", 2)
	pub := r.dial(t, mqtt.V5, "pub", nil)
	for i, kind := range []mqtt.Type{mqtt.PUBACK, mqtt.PUBREC} {
		m := mqtt.Publish{Topic: []byte("t"), QoS: byte(i + 1), PacketID: uint16(i + 1)}
		pub.write(m.Append(nil, pub.v))
		pub.read(kind, (&mqtt.Ack{Type: kind}).Decode)
	}
	var inflight mqtt.Publish
	sub.read(mqtt.PUBLISH, inflight.Decode)
	ack := mqtt.NewPuback(inflight.PacketID, 0)
	rejected := mqtt.Publish{Topic: []byte("other"), QoS: 2, PacketID: 9, Retain: true, Payload: []byte("x")}
	log := &logs[sessionstore.ShardOf("p0")]
	exhausted.Store(true)
	log.hold()
	filler := mqtt.Publish{Topic: []byte("t"), QoS: 1, PacketID: 3} // later commands wait behind it
	pub.write(filler.Append(nil, pub.v))
	log.awaitProposal(t)
	sub.write(ack.Append(rejected.Append(nil, sub.v), sub.v))
	sub.quiet()
	sub.quiet()
	log.mu.Lock()
	first := log.held[0]
	log.held = nil
	log.mu.Unlock()
	first.Proposed(nil)
	log.awaitProposal(t)
	log.release(sessionstore.ErrRefused)
	for range 2 { // the PUBREC and a PUBLISH, in either order
		h, _, err := mqtt.ReadPacket(sub.r, 1<<10)
		if err != nil || h.Type == mqtt.PUBLISH && h.Flags>>1 != 2 {
			t.Fatalf("got %v and %v, want the queued QoS 2 message", h, err)
		}
	}
}

// put publishes a retained QoS 2 message and waits until the broker has processed it.
func (p *peer) put(id uint16, payload string) {
	p.tb.Helper()
	m := mqtt.Publish{Topic: []byte("t"), QoS: 2, PacketID: id, Retain: true, Payload: []byte(payload)}
	p.write(m.Append(nil, p.v))
	p.quiet()
}

// neighbours connects two clients that have durable sessions in the shard of p0 and share an event
// loop.
func neighbours(t *testing.T, r *rig) (first, second *peer) {
	t.Helper()
	first = r.dial(t, mqtt.V5, "p0", keep)
	for i := 1; ; i++ {
		id := fmt.Sprint("p", i)
		if sessionstore.ShardOf(id) != sessionstore.ShardOf("p0") {
			continue
		}
		second = r.dial(t, mqtt.V5, id, keep)
		if r.find(id).loopIndex() == r.find("p0").loopIndex() {
			return first, second
		}
	}
}
