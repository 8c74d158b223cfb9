package routing

import (
	"encoding/binary"
	"math/bits"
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
	group broker.SharedGroupKey
	// exceptGroups is used if the message has no specific group, that is, if group.Group is empty.
	// The message is then for every matching shared subscription group that is not in exceptGroups.
	// Such a message waits until the filters of all shards are known.
	exceptGroups []broker.SharedGroupKey
	search       bool     // a member may already have the message; see findMember
	triedNodes   []uint64 // nodes that were tried and had no member
	later        bool     // one of the tried nodes may have a member shortly
	// owners is the hash of the shard owners that locateMembers returned when the nodes in
	// triedNodes were tried. A different hash means that members may have moved to other nodes
	// since then.
	owners    uint64
	notBefore time.Time // earliest time to retry, after a node failed to store the message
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
	isGroup := func(g *topic.Group[remoteSubscriber]) bool { return broker.KeyOf(g) == with }
	var matches topic.Matches[remoteSubscriber]
	for _, o := range *n.all.Load() {
		f, link := o.filters.Load(), o.out.current()
		if f == nil || link == nil || tried>>(o.number%64)&1 != 0 || link.QueuedBytes() > maxUnsent {
			continue
		}
		f.router.Match(m.Topic, &matches)
		if slices.ContainsFunc(matches.Groups, isGroup) {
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

// IsReassigning implements broker.Peers.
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
	heard := n.knownShards.Load() == allShards
	switch {
	case time.Now().Before(m.notBefore):
		return false
	case m.group.Group == "":
		return heard && n.queueForNewGroups(m)
	case m.search:
		if heard {
			n.findMember(m)
		}
		return heard
	}
	nodes, online, owners, sure := n.locateMembers(m)
	sure = sure && heard
	if m.owners != owners { // a shard has moved, so nodes that had no member may have one now
		m.owners = owners
		m.triedNodes = nil
		m.later = false
	}
	preferred := len(nodes) // the peers that are tried before this node
	if n.hasOnlineMember(m.group) {
		preferred = online
	}
	if n.sendToPeer(m, nodes[:preferred]) || n.deliverHere(m) || n.sendToPeer(m, nodes[preferred:]) {
		return true
	}
	if sure && !m.later {
		n.reportNoMember(m.m, m.group)
		m.end(nil)
		return true
	}
	m.triedNodes, m.later = nil, false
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
	if slices.Contains(m.triedNodes, n.self) {
		return false
	}
	found := n.b.DeliverToGroup(m.m, m.group, m.origin, m.to)
	if found == broker.MemberPending {
		m.later = true
	}
	return found == broker.MemberFound
}

// reportNoMember reports that m is dropped because its shared subscription has no member left.
func (n *PeerNodes) reportNoMember(m *message.Message, with broker.SharedGroupKey) {
	n.b.Drops().Report(drop.Event{Reason: drop.NoGroupMember, To: drop.SharedGroup(with.Group), Message: m})
}

// queueForNewGroups queues m for each matching shared subscription group that was not known when m
// was published. It always returns true.
func (n *PeerNodes) queueForNewGroups(m *unassignedShareMessage) bool {
	var matches topic.Matches[remoteSubscriber]
	n.shardFilters.Match(m.m.Topic, &matches)
	for _, g := range matches.Groups {
		if with := broker.KeyOf(g); !slices.Contains(m.exceptGroups, with) {
			n.groups.add(&unassignedShareMessage{outgoingMessage: m.clone(), group: with, search: m.search})
		}
	}
	m.end(nil)
	return true
}

// locateMembers returns the peers that may have members of m's group. The list starts with those
// that have connected members, and online is their number. The owners result is a hash that changes
// whenever a shard with members gets a new owner. The sure result reports whether the list of peers
// is known to be complete.
func (n *PeerNodes) locateMembers(m *unassignedShareMessage) (nodes []*peerNode, online int, owners uint64, sure bool) {
	var matches topic.Matches[remoteSubscriber]
	owners, sure = 1, true
	for _, o := range *n.all.Load() {
		if f := o.filters.Load(); f != nil {
			f.router.Match(m.m.Topic, &matches)
			i := slices.IndexFunc(matches.Groups, func(g *topic.Group[remoteSubscriber]) bool { return broker.KeyOf(g) == m.group })
			switch {
			case i < 0:
			case !o.out.linked.Load():
				sure = sure && !n.mayReturn(o)
			case matches.Groups[i].Online.Load() > 0:
				nodes = slices.Insert(nodes, online, o)
				online++
			default:
				nodes = append(nodes, o)
			}
		}
	}
	for shards := n.memberShards(m.m.Topic, m.group); shards != 0; shards &= shards - 1 {
		s := &n.shards[bits.TrailingZeros64(shards)]
		owner, here := s.currentOwner()
		owners = hash(owners^uint64(s.number)<<56^s.term.Load()) | 1
		switch {
		case owner != nil && !slices.Contains(nodes, owner):
			nodes = append(nodes, owner)
		case owner == nil && !here:
			sure = false
		}
	}
	return nodes, online, owners, sure
}

// memberShards returns a bit mask of the shards that have members of the given shared subscription
// group.
func (n *PeerNodes) memberShards(name []byte, with broker.SharedGroupKey) (shards uint64) {
	var matches topic.Matches[remoteSubscriber]
	n.shardFilters.Match(name, &matches)
	for _, g := range matches.Groups {
		if broker.KeyOf(g) == with {
			for s := range g.Members.Each {
				shards |= 1 << s.shard
			}
		}
	}
	return shards
}
