package broker

import (
	"cmp"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/status"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// This file connects the broker to package status.

// PresenceOptions are the settings for the retained statuses of clients.
type PresenceOptions struct {
	Enabled bool
	Expiry  time.Duration // how long an offline status is retained; 0 means forever
}

// excessStatusExpiry replaces a longer PresenceOptions.Expiry while the retained store is above its
// limits. Statuses are never refused, so this bounds their number.
const excessStatusExpiry = 10 * time.Second

// lateStatusTimeout limits how long a stopping node waits to repair statuses that a queue has
// stored late. It covers the arrival, the check, and the arrival of the repeated status.
const lateStatusTimeout = 3 * time.Second

// resendStatuses sends the retained statuses again to the QoS 0 subscriptions of a reattached
// connection, which cannot notice that it has missed some. The caller must hold c.mu.
func (c *Client) resendStatuses(b *Broker) {
	if !b.o.Presence.Enabled {
		return
	}
	for s := range c.sess.All() {
		if s.QoS == 0 && s.More == nil && s.WantsRetained(false) && presence.IsFilter(s.Filter) {
			c.scheduleRetained(b, s)
		}
	}
}

// StartPresence runs status.Tracker.Start until Stop.
func (b *Broker) StartPresence() { b.Presence.Start(b.clock.Now(), &b.running, b.stop) }

// statusBroker implements status.Broker.
type statusBroker struct{ b *Broker }

func (h statusBroker) Retained(topic []byte) *message.Message { return h.b.Retained.Get(topic) }
func (h statusBroker) RetainedVersion(topic []byte) uint64    { return h.b.peers.RetainedVersion(topic) }
func (h statusBroker) Awake() int64                           { return h.b.awake() }
func (h statusBroker) Date(now int64) time.Time               { return h.b.clock.Date(now) }
func (h statusBroker) IsClustered() bool                      { return h.b.peers != nil }
func (h statusBroker) IsOwnClient(clientID string) bool       { return h.b.isOwnClient(clientID) }

func (h statusBroker) IsConfirmedAlive() bool {
	return h.b.peers == nil || h.b.peers.IsConfirmedAlive()
}

func (h statusBroker) IsOnlyNode() bool { return h.b.peers == nil || h.b.peers.IsOnlyNode() }

func (h statusBroker) IsDiskLow() bool {
	return h.b.Retained.shards != nil && h.b.Retained.shards.Full()
}

func (h statusBroker) Turn(f func(status.Worker)) {
	h.b.poller.Turn(func(t *netpoll.Turn) { f(statusWorker{h.b.worker(t)}) })
}

func (h statusBroker) NextOrder() presence.Order {
	b := h.b
	if b.peers != nil {
		return presence.Order(b.peers.NextConnectionNumber())
	}
	return presence.Order(b.Events.sequence.next(b.clock.Now()) << presence.NodeBits)
}

// EachStatus calls visit for each retained status, until the broker stops. It pauses for as long
// as it has worked, to yield to clients. The message is borrowed.
func (h statusBroker) EachStatus(visit func(status.Worker, *message.Message)) {
	b := h.b
	found := make([]retained.WalkResult, replayStep)
	var worked time.Duration
	for _, filter := range presence.Filters {
		for cursor, done := b.Retained.store.Walk(filter), false; !done && !b.closing.Load(); {
			var n int
			began := time.Now()
			n, done = cursor.Find(len(found), found)
			if n == 0 {
				continue
			}
			b.poller.Turn(func(t *netpoll.Turn) {
				for i := range found[:n] {
					var m message.Message
					if found[i].Lend(t.Now(), &m) {
						visit(statusWorker{b.worker(t)}, &m)
					}
				}
			})
			worked += time.Since(began)
			if worked > 2*time.Millisecond {
				time.Sleep(min(worked, 100*time.Millisecond))
				b.Overload.pacer.Wait(fairshare.Announcing, worked)
				worked = 0
			}
		}
	}
}

// statusWorker implements status.Worker.
type statusWorker struct{ w *Worker }

func (s statusWorker) Now() int64               { return s.w.turn.Now() }
func (s statusWorker) Scratch() *status.Scratch { return &s.w.status }

func (s statusWorker) Prepare(m *message.Message) (captured bool) {
	s.w.setTimestamp(m)
	if s.w.queues == nil {
		return false
	}
	capture, _ := s.w.queues.Capture(m, s.w.queues.MatchBacklogs(m, nil), queues.Publisher{}, nil)
	return capture != nil
}

// MustWriteAhead reports whether a status must be on disk before it is routed. A node that restarts
// corrects the online statuses that it has. A lost status therefore matters only if it is online
// and a queue or a session has stored it, because nothing would correct that copy.
func (s statusWorker) MustWriteAhead(m *message.Message, captured bool) bool {
	w := s.w
	store := w.b.Retained.shards
	if store == nil || store.Full() || !presence.Summarize(m.Payload).Online {
		return false
	}
	if captured || w.b.sessions == nil {
		return captured
	}
	return w.Begin(m).matchesDurable(1) || w.peers != nil && w.peers.MatchShards(m.Topic) != 0
}

func (s statusWorker) Hold(o *status.Routing, writesAhead bool, ready func(status.Worker)) {
	w, b := s.w, s.w.b
	b.Wills.unroutedBytes.Add(unroutedSize(o.Message))
	loop := cmp.Or(w.turn.Loop(), b.loops[0])
	write := newPendingAck(b, nil)
	write.done = func(error) {
		loop.Do(func(t *netpoll.Turn) { ready(statusWorker{b.worker(t)}) })
	}
	if !o.AlreadyRetained {
		p := w.Begin(o.Message)
		p.version, p.writesAhead = o.Version, writesAhead
		p.waits, p.pending = true, write
		// It fails only if the store has a newer status, which o.OnArrival then repeats, or this
		// one. A low disk may have rejected the write of either.
		if p.retain(true) != nil && writesAhead {
			write.Expect()
			topic := o.Message.Topic
			b.Retained.Save(topic, func() uint64 { return b.Retained.retainedVersion(topic) }, func(err error) { write.Done(0, err) })
		}
	}
	write.Done(0, nil)
}

func (s statusWorker) Route(o *status.Routing) {
	r := &reliableRouting{m: o.Message, version: o.Version, alreadyRetained: o.AlreadyRetained, withheld: o.Withheld}
	if o.OnArrival != nil {
		r.onArrival = func() { o.OnArrival(r.attempt != firstAttempt) }
	}
	s.w.routeOwn(r, firstRouting)
	if o.WasHeld {
		s.w.b.Wills.unroutedBytes.Add(-unroutedSize(o.Message))
	}
}
