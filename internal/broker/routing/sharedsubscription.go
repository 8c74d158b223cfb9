package routing

import (
	"cmp"
	"hash/fnv"
	"math/rand/v2"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/topic"
)

// A message for a shared subscription goes to one member in the whole cluster. The publisher's node
// chooses a node, weighted by the number of connected members on each, and that node chooses the
// member. Both choices use the configured strategy.

// shareCandidateNode is a node with members of a shared subscription group.
type shareCandidateNode struct {
	group   broker.SharedGroupKey
	node    uint64
	at      int    // index in the list of peers, or localNodeIndex for this node
	members uint64 // connected members
	isBusy  bool   // none of them has room
}

const localNodeIndex = -1

// shareNodeChoice holds the candidate nodes for the current message's shared subscription groups,
// and the round-robin state.
type shareNodeChoice struct {
	candidates  []shareCandidateNode
	unreachable []broker.SharedGroupKey // groups with members on unreachable nodes
	turns       [256]nodeRotation       // round-robin counters, indexed by a hash of the group
}

// nodeRotation is a worker's round-robin position among the members of a group.
//
// If the position advanced with every message, a busy group's messages would be split into many
// small batches, and each batch costs a write, a read and an acknowledgement on every node. A busy
// group therefore stays at each position for several consecutive messages, called a run. Each
// member still receives the same share of the messages.
type nodeRotation struct {
	position uint32
	repeats  uint32 // remaining messages of the current run
	second   uint32 // time of the last message, in seconds
	// currentCount and previousCount measure the group's message rate. They count the messages in
	// two consecutive one-second intervals: the interval that contains the last message, and the
	// one before it.
	currentCount, previousCount uint32
}

const (
	// shareRunLength is the number of consecutive messages per position in a busy group.
	shareRunLength = 8
	// busyShareRate is the rate at which a group counts as busy, in messages per second on one
	// worker.
	busyShareRate = 256
)

// advancePosition returns the position for the next message. now is in milliseconds.
func (r *nodeRotation) advancePosition(now int64, allowRuns bool) uint64 {
	if second := uint32(now / 1000); second != r.second {
		if second != r.second+1 {
			r.currentCount, r.repeats = 0, 0
		}
		r.second = second
		r.previousCount = r.currentCount
		r.currentCount = 0
	}
	r.currentCount++
	if r.repeats > 0 {
		r.repeats--
	} else {
		r.position++
		if allowRuns && max(r.currentCount, r.previousCount) >= busyShareRate {
			r.repeats = shareRunLength - 1
		}
	}
	return uint64(r.position)
}

func addCandidate[S any](c *shareNodeChoice, g *topic.Group[S], node uint64, at int) {
	c.candidates = append(c.candidates, shareCandidateNode{broker.KeyOf(g), node, at, uint64(g.Online.Load()), g.IsBusy.Load()})
}

// assignGroups assigns each matching shared subscription group to one node. It returns the local
// groups that were assigned to this node.
func (w *forwardingWorker) assignGroups(m *message.Message, groups []*broker.SharedGroup) []*broker.SharedGroup {
	r := &w.choice
	for _, g := range groups {
		addCandidate(r, g, w.n.self, localNodeIndex)
	}
	slices.SortFunc(r.candidates, func(a, b shareCandidateNode) int { // same order on every node
		return cmp.Or(cmp.Compare(a.group.Group, b.group.Group), cmp.Compare(a.group.Filter, b.group.Filter), cmp.Compare(a.node, b.node))
	})
	var lost []broker.SharedGroupKey // groups assigned to a peer
	for rest := r.candidates; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].group == rest[0].group {
			n++
		}
		won := w.choose(m, rest[:n])
		if won.at != localNodeIndex {
			to := &w.to[won.at]
			to.sharedGroups = append(to.sharedGroups, won.group)
			lost = append(lost, won.group)
		}
		rest = rest[n:]
	}
	clear(r.candidates)
	r.candidates = r.candidates[:0]
	return slices.DeleteFunc(groups, func(g *broker.SharedGroup) bool {
		return slices.Contains(lost, broker.KeyOf(g))
	})
}

// choose picks one of the nodes that have members of a shared subscription group.
func (w *forwardingWorker) choose(m *message.Message, bids []shareCandidateNode) *shareCandidateNode {
	if len(bids) == 1 {
		return &bids[0]
	}
	total := uint64(0)
	skipsBusy := slices.ContainsFunc(bids, func(b shareCandidateNode) bool { return b.members > 0 && !b.isBusy })
	for i := range bids {
		if skipsBusy && bids[i].isBusy {
			bids[i].members = 0
		}
		total += bids[i].members
	}
	// No member is connected, so weight the nodes equally. Their members are about to connect or to
	// leave.
	if total == 0 {
		for i := range bids {
			bids[i].members = 1
		}
		total = uint64(len(bids))
	}
	turn := uint64(0)
	switch w.n.b.SharedStrategy() {
	case broker.Sticky: // always use the first node that has members
	case broker.HashClient:
		turn = hash(m.Sender)
	case broker.HashTopic:
		turn = hashOf(m.Topic)
	case broker.Random:
		turn = rand.Uint64()
	default:
		h := fnv.New32a()
		_, _ = h.Write([]byte(bids[0].group.Group))
		_, _ = h.Write([]byte(bids[0].group.Filter))
		rotation := &w.choice.turns[h.Sum32()%uint32(len(w.choice.turns))]
		turn = rotation.advancePosition(w.Turn().Now(), w.n.b.SharedStrategy() == broker.LeastInflight)
	}
	for turn %= total; ; bids = bids[1:] {
		if turn < bids[0].members {
			return &bids[0]
		}
		turn -= bids[0].members
	}
}

// hash mixes the bits of x so that similar inputs are evenly distributed.
func hash(x uint64) uint64 {
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	return x ^ x>>32
}

// queueUnservedGroups queues the message for each matching shared subscription group whose members
// are all on unreachable nodes. It returns the number of such groups.
func (w *forwardingWorker) queueUnservedGroups(p *broker.Publication, groups []*broker.SharedGroup) (n int) {
	for i, with := range w.choice.unreachable {
		if !w.isServed(with, groups) && !slices.Contains(w.choice.unreachable[:i], with) {
			w.n.queueForGroup(p, with)
			n++
		}
	}
	return n
}

func (w *forwardingWorker) isServed(with broker.SharedGroupKey, groups []*broker.SharedGroup) bool {
	return slices.ContainsFunc(w.choice.candidates, func(b shareCandidateNode) bool { return b.group == with }) ||
		slices.ContainsFunc(groups, func(g *broker.SharedGroup) bool { return broker.KeyOf(g) == with })
}

// CountMembersWithRoom implements broker.WorkerPeers.
func (w *forwardingWorker) CountMembersWithRoom(name []byte, with broker.SharedGroupKey) (members int) {
	for _, o := range *w.n.all.Load() {
		if g := o.findGroup(name, with, &w.matches); g != nil && o.out.linked.Load() && !g.IsBusy.Load() {
			members += int(g.Online.Load())
		}
	}
	return members
}

// findGroup returns what the peer has announced about a group whose filter matches the topic name,
// or nil if it has no member. into is scratch space.
func (o *peerNode) findGroup(name []byte, with broker.SharedGroupKey, into *topic.Matches[remoteSubscriber]) *topic.Group[remoteSubscriber] {
	if f := o.filters.Load(); f != nil {
		f.router.Match(name, into)
		for _, g := range into.Groups {
			if broker.KeyOf(g) == with {
				return g
			}
		}
	}
	return nil
}

// ForwardToMember implements broker.WorkerPeers.
func (w *forwardingWorker) ForwardToMember(p *broker.Publication, with broker.SharedGroupKey) {
	w.n.queueForGroup(p, with)
	w.Pace()
}
