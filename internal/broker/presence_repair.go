package broker

import (
	"bytes"
	"hash/crc32"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// This file corrects the statuses that a race, a network partition or a node failure has left
// wrong. See docs/design/presence.md.

// presenceCheck is a scheduled look at one status. With only a topic, it compares the retained
// status with this node's connections.
type presenceCheck struct {
	topic string
	// takenOver is the offline status of a connection that another one has replaced, or nil.
	takenOver *presence.Status
	// withheld is the order of an online status that queues and durable sessions have yet to get,
	// or 0. A standalone node with a low disk might not remember that status after a restart.
	withheld presence.Order
	// routed is the order of a status that this node has routed, or 0. arrived is the next order at
	// the time when all destinations had it.
	routed, arrived presence.Order
	retried         bool  // a queue failed at first, so any later status may have passed it
	repeats         uint8 // how often to check again
}

// A status that was slow to arrive may have crossed a network partition, and the newer one may
// still be on its way. It is checked again maxPresenceRechecks times.
const (
	maxPresenceRechecks  = 10
	presenceRecheckDelay = 3000 // in milliseconds
)

// wasPassedBy reports whether a destination may have received the newer status before the routed
// one. The end of the same connection takes the same path, and so stays in order.
func (c *presenceCheck) wasPassedBy(newer presence.Order) bool {
	return newer > c.routed && (c.retried || newer < c.arrived && newer != c.routed.Plus(observedOfflineStep, c.routed.Node()))
}

// runPresenceCheck is the callback of presenceState.checks.
func (b *Broker) runPresenceCheck(_ int64, c presenceCheck) {
	name := []byte(c.topic)
	switch {
	case c.takenOver != nil:
		b.withPresence(name, func(w *Worker, shard *presenceShard) { w.finishConnection(shard, name, c.takenOver) })
	case c.withheld != 0 && c.withheld != b.storedPresence(name).Order:
	case c.withheld != 0 && b.retainedState.Full():
		b.presence.checks.At(b.awake()+presenceCheckDelay, c)
	case c.withheld != 0:
		b.withPresence(name, func(w *Worker, _ *presenceShard) { w.repeatStatus(name) })
	case c.routed == 0 && b.peers != nil && !b.peers.IsConfirmedAlive():
		// A node that was declared dead is about to close its connections.
		b.presence.checks.At(b.awake()+presenceCheckDelay, c)
	case c.routed == 0:
		b.withPresence(name, func(w *Worker, shard *presenceShard) { w.correctStatus(shard, name) })
	default:
		b.checkRoutedStatus(name, c)
	}
}

// checkRoutedStatus makes sure that a routed status has not overwritten a newer one at any
// destination, and has not lost against the status of a connection that it has outlived.
func (b *Broker) checkRoutedStatus(name []byte, c presenceCheck) {
	shard := b.presenceShardOf(name)
	shard.mu.Lock()
	stored, open := b.storedPresence(name), shard.findOpen(name) != nil
	shard.mu.Unlock()
	switch {
	case open && !stored.Online:
		b.runPresenceCheck(0, presenceCheck{topic: c.topic})
	case c.wasPassedBy(stored.Order):
		b.withPresence(name, func(w *Worker, _ *presenceShard) { w.repeatStatus(name) })
	case c.repeats > 0:
		c.repeats--
		b.presence.checks.At(b.awake()+presenceRecheckDelay, c)
	}
}

// withPresence calls f in a turn of its own, with the mutex of the status's shard held.
func (b *Broker) withPresence(name []byte, f func(*Worker, *presenceShard)) {
	b.poller.Turn(func(t *netpoll.Turn) { b.worker(t).lockPresence(name, f) })
}

func (w *Worker) lockPresence(name []byte, f func(*Worker, *presenceShard)) {
	shard := w.b.presenceShardOf(name)
	shard.mu.Lock()
	defer shard.mu.Unlock()
	f(w, shard)
}

// correctStatus replaces a retained status that this node knows to be wrong. The caller must hold
// shard.mu.
func (w *Worker) correctStatus(shard *presenceShard, name []byte) {
	m := w.b.Retained(name)
	if m == nil {
		return
	}
	defer m.Release()
	stored := presence.Summarize(m.Payload)
	orphaned := w.b.isOrphaned(shard, name, stored)
	if open := shard.findOpen(name); open != nil && (orphaned || !stored.Online) {
		w.publishOnline(name, open)
	} else if s, err := presence.Decode(m.Payload); orphaned && err == nil {
		s.State, s.Since, s.Reason = presence.Offline, w.formatNow(), session.NodeDown.String()
		s.Order = s.Order.Plus(inferredOfflineStep, w.b.nextPresenceOrder().Node())
		w.publishStatus(name, &s)
	}
}

// isOrphaned reports whether s is the online status of a connection that no live node has. The
// caller must hold shard.mu.
func (b *Broker) isOrphaned(shard *presenceShard, name []byte, s presence.Summary) bool {
	return s.Online && !b.presence.nodes.Load().hasPeer(s.Order.Node()) &&
		!slices.ContainsFunc(shard.byTopic[string(name)], func(c presentConnection) bool { return c.status.Order == s.Order })
}

// liveNodes is the cluster's view of which nodes are alive, with nodes identified as by
// presence.Order.Node. It is immutable, and nil on a standalone node.
type liveNodes struct {
	self  uint8
	peers []uint8
}

func (n *liveNodes) hasPeer(node uint8) bool { return n != nil && slices.Contains(n.peers, node) }

// isResponsible reports whether the first pass of a sweep on this node covers a status. The live
// nodes divide those of a failed node among themselves.
func (n *liveNodes) isResponsible(name []byte, publisher uint8) bool {
	if n == nil || publisher == n.self {
		return true
	}
	rank, _ := slices.BinarySearch(n.peers, n.self)
	return int(crc32.ChecksumIEEE(name)%uint32(len(n.peers)+1)) == rank
}

// SetLiveNodes reports the numbers of this node and of all nodes that the cluster considers alive.
// It does not block.
func (b *Broker) SetLiveNodes(self uint64, live []uint64) {
	n := &liveNodes{self: uint8(self)}
	for _, number := range live {
		if number != self {
			n.peers = append(n.peers, uint8(number))
		}
	}
	slices.Sort(n.peers)
	p := &b.presence
	old := p.nodes.Swap(n)
	if old == nil || !b.o.Presence.Enabled {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, peer := range old.peers {
		if !n.hasPeer(peer) && !slices.Contains(p.failed, peer) {
			p.failed = append(p.failed, peer)
			wake.Signal(p.nodesChanged)
		}
	}
}

// StartPresence starts to correct the statuses of clients in the background, until Stop. If
// presence is disabled, it instead deletes the statuses that no other live node has published. Call
// it once the node has the cluster's retained messages, and before it accepts clients.
func (b *Broker) StartPresence() {
	started := b.clock.Date(b.clock.Now()).UTC().AppendFormat(nil, presence.TimeLayout)
	if !b.o.Presence.Enabled {
		b.running.Go(b.deleteStatuses)
		return
	}
	b.running.Go(func() { b.presence.checks.Run(b.stop) })
	b.running.Go(func() { b.sweepPresence(started) })
}

// secondPassDelay is the time that the other nodes get for their parts of a sweep.
const secondPassDelay = 2 * time.Second

// sweepPresence corrects the statuses that this node's previous process has left, and then those of
// each node that fails. started is the time of the start, like presence.Status.Since.
func (b *Broker) sweepPresence(started []byte) {
	nodes := b.presence.nodes.Load()
	b.sweepStatuses(nodes, func(s presence.Summary) bool {
		return (nodes == nil || s.Order.Node() == nodes.self) && bytes.Compare(s.Since, started) < 0
	})
	for nodes != nil {
		select {
		// Another node may lack some statuses, or may have failed.
		case <-time.After(secondPassDelay):
			b.sweepStatuses(nil, func(presence.Summary) bool { return false })
		case <-b.stop:
		}
		select {
		case <-b.presence.nodesChanged:
		case <-b.stop:
			return
		}
		nodes = b.presence.nodes.Load()
		failed := b.presence.takeFailed()
		b.sweepStatuses(nodes, func(s presence.Summary) bool { return slices.Contains(failed, s.Order.Node()) })
	}
}

func (p *presenceState) takeFailed() (failed []uint8) {
	p.mu.Lock()
	defer p.mu.Unlock()
	failed, p.failed = p.failed, nil
	return failed
}

// addExpired records a stored status that has expired. m may be borrowed.
func (p *presenceState) addExpired(m *message.Message) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expired = append(p.expired, m.KeepWith(m.Payload))
}

func (p *presenceState) takeExpired() (expired []*message.Message) {
	p.mu.Lock()
	defer p.mu.Unlock()
	expired, p.expired = p.expired, nil
	return expired
}

// repeatExpired is like repeatStatus for an expired status. It does nothing if the client has a
// newer one. The caller must hold the shard's mutex.
func (w *Worker) repeatExpired(m *message.Message) {
	if w.b.storedPresence(m.Topic).Order == 0 {
		w.routeAgain(m)
	}
}

// unconfirmedStatusTime is how long before its newest status a failed process may have published
// one that it retained, but did not get into all queues and sessions. A status waits in memory for
// as long as one of those has no quorum.
const unconfirmedStatusTime = 10 * time.Minute

// sweepStatuses corrects the orphaned statuses for which this node is responsible among nodes. It
// also repeats the last offline statuses of a failed process, which isOfFailed identifies.
func (b *Broker) sweepStatuses(nodes *liveNodes, isOfFailed func(presence.Summary) bool) {
	shutdown := []byte(`"reason":"` + session.ShuttingDown.String() + `"`)
	var newest []byte
	findNewest := func(s presence.Summary) {
		if isOfFailed(s) && bytes.Compare(s.Since, newest) > 0 {
			newest = bytes.Clone(s.Since)
		}
	}
	expired := b.presence.takeExpired()
	for _, m := range expired {
		findNewest(presence.Summarize(m.Payload))
	}
	b.eachStatus(func(w *Worker, m *message.Message) {
		s := presence.Summarize(m.Payload)
		findNewest(s)
		if s.Online && !b.presence.nodes.Load().hasPeer(s.Order.Node()) && nodes.isResponsible(m.Topic, s.Order.Node()) {
			w.lockPresence(m.Topic, func(w *Worker, shard *presenceShard) { w.correctStatus(shard, m.Topic) })
		}
	})
	at, err := time.Parse(presence.TimeLayout, string(newest))
	if err != nil {
		return // there is no such status
	}
	from := at.Add(-unconfirmedStatusTime).AppendFormat(nil, presence.TimeLayout)
	for _, m := range expired {
		s := presence.Summarize(m.Payload)
		if isOfFailed(s) && bytes.Compare(s.Since, from) >= 0 {
			b.withPresence(m.Topic, func(w *Worker, _ *presenceShard) { w.repeatExpired(m) })
		}
	}
	b.eachStatus(func(w *Worker, m *message.Message) {
		s := presence.Summarize(m.Payload)
		if nodes != nil && s.Order.Node() != nodes.self && bytes.Contains(m.Payload, shutdown) {
			return // that node has waited for its statuses, and repeats them when it returns
		}
		if !s.Online && isOfFailed(s) && bytes.Compare(s.Since, from) >= 0 && nodes.isResponsible(m.Topic, s.Order.Node()) {
			w.lockPresence(m.Topic, func(w *Worker, _ *presenceShard) { w.repeatStatus(m.Topic) })
		}
	})
}

// deleteStatuses deletes the statuses that would never be updated, because presence is disabled.
func (b *Broker) deleteStatuses() {
	b.eachStatus(func(w *Worker, m *message.Message) {
		if order := presence.Summarize(m.Payload).Order; !b.presence.nodes.Load().hasPeer(order.Node()) {
			w.lockPresence(m.Topic, func(w *Worker, _ *presenceShard) { w.deleteStatus(m.Topic, order) })
		}
	})
}

// deleteStatus clears the status that has the given order. It leaves that of a later connection on
// another node. The caller must hold the shard's mutex.
func (w *Worker) deleteStatus(name []byte, order presence.Order) {
	w.routeStatus(&reliableRouting{m: &message.Message{Topic: name}}, order.Plus(observedOfflineStep, order.Node()))
}

// clearOfflineStatus deletes a status for an operator, and reports whether it did. An online status
// stays, because nothing would replace it.
func (w *Worker) clearOfflineStatus(name []byte) (cleared bool) {
	w.lockPresence(name, func(w *Worker, _ *presenceShard) {
		s := w.b.storedPresence(name)
		if cleared = s.Order != 0 && !s.Online; cleared {
			w.deleteStatus(name, s.Order)
		}
	})
	return cleared
}

// eachStatus calls visit for each retained status, until the broker stops. It pauses for as long
// as it has worked, to yield to clients. The message is borrowed.
func (b *Broker) eachStatus(visit func(*Worker, *message.Message)) {
	found := make([]retained.WalkResult, replayStep)
	var worked time.Duration
	for _, filter := range presence.Filters {
		for cursor, done := b.retained.Walk(filter), false; !done && !b.closing.Load(); {
			var n int
			began := time.Now()
			if n, done = cursor.Find(len(found), found); n == 0 {
				continue
			}
			b.poller.Turn(func(t *netpoll.Turn) {
				for i := range found[:n] {
					var m message.Message
					if found[i].Lend(t.Now(), &m) {
						visit(b.worker(t), &m)
					}
				}
			})
			if worked += time.Since(began); worked > 2*time.Millisecond {
				time.Sleep(min(worked, 100*time.Millisecond))
				worked = 0
			}
		}
	}
}
