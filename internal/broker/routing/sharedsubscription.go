package routing

import (
	"cmp"
	"hash/fnv"
	"math/rand/v2"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/topic"
)

// A message of a shared subscription goes to one member on all nodes. The publisher's node chooses
// the node, in proportion to the members that each has, and that node the member, both by the
// strategy that is configured.

// shareCandidateNode is a node with members of a shared group.
type shareCandidateNode struct {
	with    broker.SharedGroupKey
	node    uint64
	at      int // place of the node among the others; here: it is this one
	members uint64
}

const here = -1

// shareNodeChoice are the nodes that may get a message of a group, and whose turn it is.
type shareNodeChoice struct {
	candidates []shareCandidateNode
	away       []broker.SharedGroupKey // groups with members on nodes that are away
	turns      [256]uint32             // by hash of the group
}

func (r *shareNodeChoice) add(with broker.SharedGroupKey, node uint64, at int, members uint64) {
	r.candidates = append(r.candidates, shareCandidateNode{with, node, at, members})
}

// assignGroups gives each group to a node, and what is left of those that have members here.
func (w *forwardingWorker) assignGroups(m *message.Message, groups []*broker.SharedGroup) []*broker.SharedGroup {
	r := &w.choice
	for _, g := range groups {
		r.add(broker.KeyOf(g), w.n.self, here, uint64(g.Members.Len()))
	}
	slices.SortFunc(r.candidates, func(a, b shareCandidateNode) int { // alike on all nodes
		return cmp.Or(cmp.Compare(a.with.Group, b.with.Group), cmp.Compare(a.with.Filter, b.with.Filter), cmp.Compare(a.node, b.node))
	})
	var lost []broker.SharedGroupKey // that have members here
	for rest := r.candidates; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].with == rest[0].with {
			n++
		}
		won := w.choose(m, rest[:n])
		if won.at != here {
			to := &w.to[won.at]
			to.shares = append(to.shares, won.with)
			lost = append(lost, won.with)
		}
		rest = rest[n:]
	}
	clear(r.candidates)
	r.candidates = r.candidates[:0]
	return slices.DeleteFunc(groups, func(g *broker.SharedGroup) bool {
		return slices.Contains(lost, broker.KeyOf(g))
	})
}

// choose picks one of the nodes that have members of a group.
func (w *forwardingWorker) choose(m *message.Message, bids []shareCandidateNode) *shareCandidateNode {
	total := uint64(0)
	for i := range bids {
		total += bids[i].members
	}
	if len(bids) == 1 || total == 0 {
		return &bids[0]
	}
	turn := uint64(0)
	switch w.n.b.SharedStrategy() {
	case broker.Sticky: // the first node that has any
	case broker.HashClient:
		turn = hash(m.Sender)
	case broker.HashTopic:
		turn = hashOf(m.Topic)
	case broker.Random:
		turn = rand.Uint64()
	default:
		h := fnv.New32a()
		_, _ = h.Write([]byte(bids[0].with.Group))
		_, _ = h.Write([]byte(bids[0].with.Filter))
		count := &w.choice.turns[h.Sum32()%uint32(len(w.choice.turns))]
		*count++
		turn = uint64(*count)
	}
	for turn %= total; ; bids = bids[1:] {
		if turn < bids[0].members {
			return &bids[0]
		}
		turn -= bids[0].members
	}
}

// hash spreads what is spread badly.
func hash(x uint64) uint64 {
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	return x ^ x>>32
}

// unassignedGroups has a message look for members of groups that have some, but none that anybody
// serves, and of groups that are not known yet. It gives how many groups these are.
func (w *forwardingWorker) unassignedGroups(p *broker.Publication, groups []*broker.SharedGroup) (n int) {
	for _, g := range w.kept.Groups {
		if with := broker.KeyOf(g); !w.isServed(with, groups) {
			w.n.offer(p, with)
			n++
		}
	}
	for i, with := range w.choice.away {
		if !w.isServed(with, groups) && !slices.Contains(w.choice.away[:i], with) &&
			!slices.ContainsFunc(w.kept.Groups, func(g *topic.Group[remoteSubscriber]) bool { return broker.KeyOf(g) == with }) {
			w.n.offer(p, with)
			n++
		}
	}
	return n
}

func (w *forwardingWorker) isServed(with broker.SharedGroupKey, groups []*broker.SharedGroup) bool {
	return slices.ContainsFunc(w.choice.candidates, func(b shareCandidateNode) bool { return b.with == with }) ||
		slices.ContainsFunc(groups, func(g *broker.SharedGroup) bool { return broker.KeyOf(g) == with })
}

// ForwardToMember implements broker.WorkerPeers.
func (w *forwardingWorker) ForwardToMember(p *broker.Publication, with broker.SharedGroupKey) {
	w.n.offer(p, with)
	w.Pace()
}
