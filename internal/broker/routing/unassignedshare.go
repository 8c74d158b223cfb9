package routing

import (
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// unassignedShareMessage is a message of QoS 1 or 2 that has not found a member of its group at
// once. The publisher's node asks one node after the other. That there is no member it only says
// when it knows of all that there may be; until then the message waits.
type unassignedShareMessage struct {
	outgoingMessage
	with broker.SharedGroupKey
	// without a name in with: it is for all groups but these, which are known when all shards were
	// heard
	but    []broker.SharedGroupKey
	search bool     // a member may have it already
	asked  []uint64 // nodes that had no member for it
	later  bool     // one of them may have one in a moment
	owners uint64   // who had the shards of its members then: see whereMembers
}

// unassignedShareQueue holds the messages of shared groups for which no member has been found yet.
type unassignedShareQueue struct {
	n    *PeerNodes
	mu   sync.Mutex
	list []*unassignedShareMessage // guarded by mu
	busy bool                      // guarded by mu: they are being given
	more chan struct{}             // there are new ones; it holds one
}

// lookPause is the time between two looks for a member of a group.
const lookPause = 10 * time.Millisecond

// standstill is how late this node may look before it counts as one that has stood still.
const standstill = 500 * time.Millisecond

func (g *unassignedShareQueue) add(m *unassignedShareMessage) {
	m.outgoingMessage = g.n.hold(m.outgoingMessage)
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.list = append(g.list, m); !g.busy {
		g.busy = true
		go g.giveAll() // ends when there are no more; a turn may be under way here
		return
	}
	select {
	case g.more <- struct{}{}:
	default:
	}
}

func (g *unassignedShareQueue) giveAll() {
	var left []*unassignedShareMessage // in their order
	for {
		g.mu.Lock()
		all := append(left, g.list...)
		g.list = nil
		if g.busy = len(all) > 0; !g.busy {
			g.mu.Unlock()
			return
		}
		g.mu.Unlock()
		left = nil
		for _, m := range all {
			size := m.m.Size()
			switch {
			case g.n.give(m):
			case g.n.waiting.over(&m.outgoingMessage):
				m.end(sessionstore.ErrLost)
			default:
				left = append(left, m)
				continue
			}
			g.n.waiting.less(1, size)
		}
		if len(left) > 0 {
			began := time.Now()
			select {
			case <-g.more:
			case <-g.n.b.Stopped(): // their publishers were told that it is unknown
				return
			// many cost time to look at
			case <-time.After(lookPause + time.Duration(len(left))*lookPause/1000):
			}
			if time.Since(began) > standstill {
				// other nodes may have taken over what is served here, which is heard in a moment
				time.Sleep(standstill)
			}
		}
	}
}

// offer has a message go to a member of a group, but not on some nodes.
func (n *PeerNodes) offer(p *broker.Publication, with broker.SharedGroupKey, but ...uint64) {
	if p.Message().QoS == 0 {
		return
	}
	l := newOutgoingMessage(p)
	if l.to == nil {
		l.to, l.last = &n.leftovers, true
		l.to.Expect()
	}
	n.groups.add(&unassignedShareMessage{outgoingMessage: l, with: with, asked: but})
}

// reassignedShareCounter counts messages that members of groups have left behind, on their way to
// others: their publishers were told long ago. It is a sessionstore.CommitWaiter.
type reassignedShareCounter struct{ atomic.Int32 }

// Expect implements sessionstore.CommitWaiter.
func (l *reassignedShareCounter) Expect() { l.Add(1) }

// Done implements sessionstore.CommitWaiter.
func (l *reassignedShareCounter) Done(uint64, error) (again bool) {
	l.Add(-1)
	return false
}

// Leftovers implements broker.Peers.
func (n *PeerNodes) Leftovers() bool { return n.leftovers.Load() > 0 }

// give has a message go to a member, or ends it; false: it has to wait.
func (n *PeerNodes) give(m *unassignedShareMessage) bool {
	if m.place.Seq != 0 && !n.b.ServesShard(m.place.Shard) || n.overtaken(&m.place) {
		// the next owner of the outbox sees to it, and another member may have it by now
		m.end(sessionstore.ErrLost)
		return true
	}
	heard := n.heard.Load() == allShards
	switch {
	case m.with.Group == "":
		return heard && n.giveEach(m)
	case m.search:
		if heard {
			n.findMember(m)
		}
		return heard
	}
	nodes, owners, sure := n.whereMembers(m)
	sure = sure && heard
	if m.owners != owners { // who had no member may have one now
		m.owners, m.asked, m.later = owners, nil, false
	}
	for _, o := range nodes {
		if !slices.Contains(m.asked, o.number) && o.out.offer(m, n.b.Now()) {
			return true
		}
	}
	if !slices.Contains(m.asked, n.self) {
		switch n.b.GiveMember(m.m, m.with, m.place, m.to) {
		case broker.HasIt:
			return true
		case broker.Later:
			m.later = true
		}
	}
	if sure && !m.later {
		m.end(nil) // nobody shares it any more
		return true
	}
	m.asked, m.later = nil, false
	return false
}

// giveEach has a message go to a member of each group that was not known when it was published.
func (n *PeerNodes) giveEach(m *unassignedShareMessage) bool {
	var matches topic.Matches[remoteSubscriber]
	n.kept.Match(m.m.Topic, &matches)
	for _, g := range matches.Groups {
		if with := broker.KeyOf(g); !slices.Contains(m.but, with) {
			n.groups.add(&unassignedShareMessage{outgoingMessage: m.again(), with: with, search: m.search})
		}
	}
	m.end(nil)
	return true
}

// whereMembers gives the other nodes that may have members of a group, and whether that is all that
// there are. owners is another number when a shard with members has another owner.
func (n *PeerNodes) whereMembers(m *unassignedShareMessage) (nodes []*peerNode, owners uint64, sure bool) {
	var matches topic.Matches[remoteSubscriber]
	owners, sure = 1, true
	for _, o := range *n.all.Load() {
		if f := o.now.Load(); f != nil {
			f.in.Match(m.m.Topic, &matches)
			if !slices.ContainsFunc(matches.Groups, func(g *topic.Group[remoteSubscriber]) bool { return broker.KeyOf(g) == m.with }) {
				continue
			}
			if o.out.linked.Load() {
				nodes = append(nodes, o)
			} else if n.mayReturn(o) {
				sure = false
			}
		}
	}
	for shards := n.membersOf(m.m.Topic, m.with); shards != 0; shards &= shards - 1 {
		s := &n.shards[bits.TrailingZeros64(shards)]
		owner, here := s.where()
		owners = hash(owners^uint64(s.number)<<56^s.term.Load()) | 1
		switch {
		case owner != nil && !slices.Contains(nodes, owner):
			nodes = append(nodes, owner)
		case owner == nil && !here:
			sure = false
		}
	}
	return nodes, owners, sure
}

// membersOf gives the shards with members of a group, a bit each.
func (n *PeerNodes) membersOf(name []byte, with broker.SharedGroupKey) (shards uint64) {
	var matches topic.Matches[remoteSubscriber]
	n.kept.Match(name, &matches)
	for _, g := range matches.Groups {
		if broker.KeyOf(g) == with {
			for s := range g.Members.Each {
				shards |= 1 << s.shard
			}
		}
	}
	return shards
}
