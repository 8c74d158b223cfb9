package status

import (
	"bytes"
	"hash/crc32"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/presence"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// This file corrects the statuses that a race, a network partition or a node failure has left
// wrong. See docs/design/presence.md.

// scheduledCheck is a scheduled look at one status. With only a topic, it compares the retained
// status with this node's connections.
type scheduledCheck struct {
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
	isLate          bool  // this is the first check of a retried status
	// isContested means that a peer has routed an older status after the retained one.
	isContested bool
}

// A status that was slow to arrive may have crossed a network partition, and the newer one may
// still be on its way. It is checked again maxRechecks times.
const (
	maxRechecks  = 10
	recheckDelay = 3000 // in milliseconds
)

// wasPassedBy reports whether a destination may have received the newer status before the routed
// one. The end of the same connection takes the same path, and so stays in order.
func (c *scheduledCheck) wasPassedBy(newer presence.Order) bool {
	return newer > c.routed && (c.retried || newer < c.arrived && newer != c.routed.Plus(observedOfflineStep, c.routed.Node()))
}

// HasLateChecks reports whether a queue may have stored a status of this node after a newer one.
// Only this node knows that, so it should not stop before it has checked.
func (t *Tracker) HasLateChecks() bool { return t.lateChecks.Load() > 0 }

// runCheck is the callback of Tracker.checks.
func (t *Tracker) runCheck(_ int64, c scheduledCheck) {
	name := []byte(c.topic)
	if c.isLate {
		c.isLate = false
		defer t.lateChecks.Add(-1)
	}
	switch {
	case c.takenOver != nil:
		t.inNewTurn(name, func(w Worker, shard *clientShard) { t.finishConnection(w, shard, name, c.takenOver) })
	case c.isContested:
		t.inNewTurn(name, func(w Worker, _ *clientShard) { t.repeatContested(w, name) })
	case c.withheld != 0 && c.withheld != t.stored(name).Order:
	case c.withheld != 0 && t.broker.IsDiskLow():
		t.checks.At(t.broker.Awake()+checkDelay, c)
	case c.withheld != 0:
		t.inNewTurn(name, func(w Worker, _ *clientShard) { t.repeatStatus(w, name) })
	case c.routed == 0 && !t.broker.IsConfirmedAlive():
		// A node that was declared dead is about to close its connections.
		t.checks.At(t.broker.Awake()+checkDelay, c)
	case c.routed == 0:
		t.inNewTurn(name, func(w Worker, shard *clientShard) { t.correctStatus(w, shard, name) })
	default:
		t.checkRoutedStatus(name, c)
	}
}

// checkRoutedStatus makes sure that a routed status has not overwritten a newer one at any
// destination, and has not lost against the status of a connection that it has outlived.
func (t *Tracker) checkRoutedStatus(name []byte, c scheduledCheck) {
	shard := t.shardOf(name)
	shard.mu.Lock()
	stored, open := t.stored(name), shard.findOpen(name) != nil
	shard.mu.Unlock()
	switch {
	case open && !stored.Online:
		t.runCheck(0, scheduledCheck{topic: c.topic})
	case c.wasPassedBy(stored.Order):
		t.inNewTurn(name, func(w Worker, _ *clientShard) { t.repeatStatus(w, name) })
	case c.repeats > 0:
		c.repeats--
		t.checks.At(t.broker.Awake()+recheckDelay, c)
	}
}

func (t *Tracker) withShard(w Worker, name []byte, f func(Worker, *clientShard)) {
	shard := t.shardOf(name)
	shard.mu.Lock()
	defer shard.mu.Unlock()
	f(w, shard)
}

// correctStatus replaces a retained status that this node knows to be wrong. The caller must hold
// shard.mu.
func (t *Tracker) correctStatus(w Worker, shard *clientShard, name []byte) {
	m := t.broker.Retained(name)
	if m == nil {
		return
	}
	defer m.Release()
	stored := presence.Summarize(m.Payload)
	orphaned := t.isOrphaned(shard, name, stored)
	if open := shard.findOpen(name); open != nil && (orphaned || !stored.Online) {
		t.publishOnline(w, name, open)
	} else if s, err := presence.Decode(m.Payload); orphaned && err == nil {
		s.State, s.Since, s.Reason = presence.Offline, t.formatNow(w), session.NodeDown.String()
		s.Order = s.Order.Plus(inferredOfflineStep, t.broker.NextOrder().Node())
		t.publishStatus(w, name, &s)
	}
}

// isOrphaned reports whether s is the online status of a connection that no live node has. The
// caller must hold shard.mu.
func (t *Tracker) isOrphaned(shard *clientShard, name []byte, s presence.Summary) bool {
	return s.Online && !t.nodes.Load().hasPeer(s.Order.Node()) &&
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
func (t *Tracker) SetLiveNodes(self uint64, live []uint64) {
	n := &liveNodes{self: uint8(self)}
	for _, number := range live {
		if number != self {
			n.peers = append(n.peers, uint8(number))
		}
	}
	slices.Sort(n.peers)
	old := t.nodes.Swap(n)
	if old == nil || !t.o.Enabled {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, peer := range old.peers {
		if !n.hasPeer(peer) && !slices.Contains(t.failed, peer) {
			t.failed = append(t.failed, peer)
			wake.Signal(t.nodesChanged)
		}
	}
}

// secondPassDelay is the time that the other nodes get for their parts of a sweep.
const secondPassDelay = 2 * time.Second

// sweepFailures corrects the statuses that this node's previous process has left, and then those of
// each node that fails. started is the time of the start, like presence.Status.Since.
func (t *Tracker) sweepFailures(started []byte, stop <-chan struct{}) {
	nodes := t.nodes.Load()
	t.sweepStatuses(nodes, func(s presence.Summary) bool {
		return (nodes == nil || s.Order.Node() == nodes.self) && bytes.Compare(s.Since, started) < 0
	})
	for nodes != nil {
		select {
		// Another node may lack some statuses, or may have failed.
		case <-time.After(secondPassDelay):
			t.sweepStatuses(nil, func(presence.Summary) bool { return false })
		case <-stop:
		}
		select {
		case <-t.nodesChanged:
		case <-stop:
			return
		}
		nodes = t.nodes.Load()
		failed := t.takeFailed()
		t.sweepStatuses(nodes, func(s presence.Summary) bool { return slices.Contains(failed, s.Order.Node()) })
	}
}

func (t *Tracker) takeFailed() (failed []uint8) {
	t.mu.Lock()
	defer t.mu.Unlock()
	failed, t.failed = t.failed, nil
	return failed
}

// AddExpired records a stored status that has expired. m may be borrowed.
func (t *Tracker) AddExpired(m *message.Message) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expired = append(t.expired, m.KeepWith(m.Payload))
}

func (t *Tracker) takeExpired() (expired []*message.Message) {
	t.mu.Lock()
	defer t.mu.Unlock()
	expired, t.expired = t.expired, nil
	return expired
}

// repeatExpired is like repeatStatus for an expired status. It does nothing if the client has a
// newer one. The caller must hold the shard's mutex.
func (t *Tracker) repeatExpired(w Worker, m *message.Message) {
	if t.stored(m.Topic).Order == 0 {
		t.routeAgain(w, m, false)
	}
}

// unconfirmedStatusTime is how long before its newest status a failed process may have published
// one that it retained, but did not get into all queues and sessions. A status waits in memory for
// as long as one of those has no quorum.
const unconfirmedStatusTime = 10 * time.Minute

// sweepStatuses corrects the orphaned statuses for which this node is responsible among nodes. It
// also repeats the last offline statuses of a failed process, which isOfFailed identifies.
func (t *Tracker) sweepStatuses(nodes *liveNodes, isOfFailed func(presence.Summary) bool) {
	shutdown := []byte(`"reason":"` + session.ShuttingDown.String() + `"`)
	var newest []byte
	findNewest := func(s presence.Summary) {
		if bytes.Compare(s.Since, newest) > 0 {
			newest = bytes.Clone(s.Since)
		}
	}
	expired := t.takeExpired()
	for _, m := range expired {
		if s := presence.Summarize(m.Payload); isOfFailed(s) {
			findNewest(s)
		}
	}
	t.broker.EachStatus(func(w Worker, m *message.Message) {
		s := presence.Summarize(m.Payload)
		if isOfFailed(s) {
			findNewest(s)
		}
		if s.Online && !t.nodes.Load().hasPeer(s.Order.Node()) && nodes.isResponsible(m.Topic, s.Order.Node()) {
			t.withShard(w, m.Topic, func(w Worker, shard *clientShard) { t.correctStatus(w, shard, m.Topic) })
		}
	})
	if newest == nil { // otherwise newer statuses of other nodes would shorten the period
		for _, m := range expired {
			findNewest(presence.Summarize(m.Payload))
		}
	}
	at, err := time.Parse(presence.TimeLayout, string(newest))
	if err != nil {
		return // there is no such status
	}
	from := at.Add(-unconfirmedStatusTime).AppendFormat(nil, presence.TimeLayout)
	// This includes the statuses of other nodes. Such a node may have stored only the earlier
	// online status, which it deletes when it learns of the expiry from this node.
	for _, m := range expired {
		s := presence.Summarize(m.Payload)
		if bytes.Compare(s.Since, from) >= 0 {
			t.inNewTurn(m.Topic, func(w Worker, _ *clientShard) { t.repeatExpired(w, m) })
		}
	}
	t.broker.EachStatus(func(w Worker, m *message.Message) {
		s := presence.Summarize(m.Payload)
		if nodes != nil && s.Order.Node() != nodes.self && bytes.Contains(m.Payload, shutdown) {
			return // that node has waited for its statuses, and repeats them when it returns
		}
		if !s.Online && isOfFailed(s) && bytes.Compare(s.Since, from) >= 0 && nodes.isResponsible(m.Topic, s.Order.Node()) {
			t.withShard(w, m.Topic, func(w Worker, _ *clientShard) { t.repeatStatus(w, m.Topic) })
		}
	})
}

// deleteStatuses deletes the statuses that would never be updated, because presence is disabled.
func (t *Tracker) deleteStatuses() {
	t.broker.EachStatus(func(w Worker, m *message.Message) {
		if order := presence.Summarize(m.Payload).Order; !t.nodes.Load().hasPeer(order.Node()) {
			t.withShard(w, m.Topic, func(w Worker, _ *clientShard) { t.deleteStatus(w, m.Topic, order) })
		}
	})
}

// deleteStatus clears the status that has the given order. It leaves that of a later connection on
// another node. The caller must hold the shard's mutex.
func (t *Tracker) deleteStatus(w Worker, name []byte, order presence.Order) {
	t.routeStatus(w, &Routing{Message: &message.Message{Topic: name}}, order.Plus(observedOfflineStep, order.Node()))
}

// ClearOffline deletes a status for an operator, and reports whether it did. An online status
// stays, because nothing would replace it.
func (t *Tracker) ClearOffline(w Worker, name []byte) (cleared bool) {
	t.withShard(w, name, func(w Worker, _ *clientShard) {
		s := t.stored(name)
		cleared = s.Order != 0 && !s.Online
		if cleared {
			t.deleteStatus(w, name, s.Order)
		}
	})
	return cleared
}
