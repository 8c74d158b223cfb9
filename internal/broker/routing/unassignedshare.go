package routing

import (
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// unassignedShareMessage is a QoS 1 or 2 message, or a lost node's will, that has no member of its
// shared subscription group yet. The publisher's node tries the candidate nodes one at a
// time. The message waits until a member is found, or until it is certain that the group has no
// member on any node.
type unassignedShareMessage struct {
	outgoingMessage
	group      broker.SharedGroupKey
	triedNodes []uint64  // nodes that were tried and had no member
	notBefore  time.Time // earliest time to retry, after a node failed to store the message
}

// unassignedShareQueue holds the shared subscription messages for which no group member has been
// found yet.
type unassignedShareQueue struct {
	n    *PeerNodes
	mu   sync.Mutex
	list []*unassignedShareMessage // guarded by mu
	busy bool                      // guarded by mu; the run goroutine is active
	more chan struct{}             // signals new messages; capacity 1
}

// memberRetryInterval is the minimum interval between timed attempts to find a group member.
const memberRetryInterval = 10 * time.Millisecond

// stallThreshold detects a stall. If the delay between two attempts is longer than this, the
// process is assumed to have been suspended.
const stallThreshold = 500 * time.Millisecond

func (q *unassignedShareQueue) add(m *unassignedShareMessage) {
	m.outgoingMessage = q.n.beginWait(m.outgoingMessage)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.list = append(q.list, m)
	if !q.busy {
		q.busy = true
		go q.run() // exits when the queue is empty; the caller may be inside a turn
		return
	}
	wake.Signal(q.more)
}

func (q *unassignedShareQueue) run() {
	var left []*unassignedShareMessage // messages still unassigned, in order
	for {
		q.mu.Lock()
		all := append(left, q.list...)
		q.list = nil
		q.busy = len(all) > 0
		if !q.busy {
			q.mu.Unlock()
			return
		}
		q.mu.Unlock()
		left = nil
		for _, m := range all {
			size := m.m.Size()
			switch {
			case q.n.assignToMember(m):
			case m.expired():
				m.end(sessionstore.ErrLost)
			default:
				left = append(left, m)
				continue
			}
			q.n.waiting.subtract(1, size)
		}
		if len(left) > 0 {
			began := time.Now()
			select {
			case <-q.more:
			case <-q.n.b.Stopped(): // the publishers have already been given an unknown outcome
				return
			// Wait longer when there are many messages, because each pass over the waiting messages
			// then takes longer.
			case <-time.After(memberRetryInterval + time.Duration(len(left))*memberRetryInterval/1000):
			}
			if time.Since(began) > stallThreshold {
				// The process was probably suspended, and peers may have taken over this node's
				// shards in the meantime. Sleep, so that this node can learn of any new owners
				// before the next attempt.
				time.Sleep(stallThreshold)
			}
		}
	}
}

// queueForGroup queues the message for delivery to a member of a shared subscription group. The
// first attempt skips the nodes listed in skipNodes. A QoS 0 message is relayed instead of queued.
func (n *PeerNodes) queueForGroup(p *broker.Publication, with broker.SharedGroupKey, skipNodes ...uint64) {
	if p.Message().QoS == 0 {
		n.relayToGroup(p.Message(), with, 0)
		return
	}
	l := newOutgoingMessage(p)
	if l.to == nil {
		l.to, l.lastAttempt = &n.leftovers, true
		l.to.Expect()
	}
	n.groups.add(&unassignedShareMessage{outgoingMessage: l, group: with, triedNodes: skipNodes})
}

// relayToGroup passes a QoS 0 message, for which this node has no member, to a peer that may have
// one. The members here may lack the permission for its topic. tried has a bit for each node that
// has relayed the message before.
func (n *PeerNodes) relayToGroup(m *message.Message, with broker.SharedGroupKey, tried uint64) {
	tried |= 1 << (n.self % 64)
	var matches topic.Matches[remoteSubscriber]
	for _, o := range *n.all.Load() {
		link := o.out.current()
		if link == nil || tried>>(o.number%64)&1 != 0 || link.QueuedBytes() > maxUnsent {
			continue
		}
		if o.findGroup(m.Topic, with, &matches) != nil {
			head := appendDestination(binary.AppendUvarint(nil, tried), &remoteRecipients{sharedGroups: []broker.SharedGroupKey{with}, timestamp: m.Stamp})
			link.Add(frameRelayed, appendHead(head, m, m.Author, n.b.Now()), m.Topic, m.Props, m.Payload)
			link.Flush()
			return
		}
	}
	n.reportNoMember(m, with)
}

// reassignedShareCounter counts the messages that are being reassigned because their group member
// has left. The publishers of these messages have already been acknowledged. The type implements
// sessionstore.CommitWaiter.
type reassignedShareCounter struct{ atomic.Int32 }

// Expect implements sessionstore.CommitWaiter.
func (c *reassignedShareCounter) Expect() { c.Add(1) }

// Done implements sessionstore.CommitWaiter.
func (c *reassignedShareCounter) Done(uint64, error) (again bool) {
	c.Add(-1)
	return false
}

// IsReassigning implements broker.MessagesInTransit.
func (n *PeerNodes) IsReassigning() bool { return n.leftovers.Load() > 0 }

// assignToMember makes one attempt to deliver m to a group member. It returns true if m was handed
// off, dropped or failed, and false if m must keep waiting.
func (n *PeerNodes) assignToMember(m *unassignedShareMessage) bool {
	if m.origin.InOutbox() && !n.b.Shards.ServesShard(m.origin.Shard) || n.isStaleOrigin(&m.origin) {
		// The message's outbox has moved to another node, which routes the message again. Give up
		// here, because another member may already have the message.
		m.end(sessionstore.ErrLost)
		return true
	}
	if time.Now().Before(m.notBefore) {
		return false
	}
	nodes, withRoom, sure := n.locateMembers(m)
	if n.sendToPeer(m, nodes[:withRoom]) || n.deliverHere(m) || n.sendToPeer(m, nodes[withRoom:]) {
		return true
	}
	if sure {
		n.reportNoMember(m.m, m.group)
		m.end(nil)
		return true
	}
	m.triedNodes = nil
	return false
}

// sendToPeer sends m to the first of the peers that has not been tried, and reports whether it did.
func (n *PeerNodes) sendToPeer(m *unassignedShareMessage, nodes []*peerNode) bool {
	for _, o := range nodes {
		if !slices.Contains(m.triedNodes, o.number) && o.out.sendToGroup(m, n.b.Now()) {
			return true
		}
	}
	return false
}

// deliverHere delivers m to a member on this node, and reports whether it did.
func (n *PeerNodes) deliverHere(m *unassignedShareMessage) bool {
	return n.b.DeliverToGroup(m.m, m.group, m.origin, m.to)
}

// reportNoMember reports that m is dropped because its shared subscription has no member left.
func (n *PeerNodes) reportNoMember(m *message.Message, with broker.SharedGroupKey) {
	n.b.Drops().Report(drop.Event{Reason: drop.NoGroupMember, To: drop.SharedGroup(with.Group), Message: m})
}

// locateMembers returns the linked peers that have members of m's group. The list starts with those
// whose members have room, and withRoom is their number. The sure result reports whether the list
// is known to be complete.
func (n *PeerNodes) locateMembers(m *unassignedShareMessage) (nodes []*peerNode, withRoom int, sure bool) {
	var matches topic.Matches[remoteSubscriber]
	sure = true
	for _, o := range *n.all.Load() {
		switch g := o.findGroup(m.m.Topic, m.group, &matches); {
		case g == nil:
		case !o.out.linked.Load():
			sure = sure && !n.mayReturn(o)
		case g.Online.Load() > 0 && !g.IsBusy.Load():
			nodes = slices.Insert(nodes, withRoom, o)
			withRoom++
		default:
			nodes = append(nodes, o)
		}
	}
	return nodes, withRoom, sure
}
