package replicas

import (
	"encoding/binary"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/wire"
)

// Peers carries what nodes say to each other about their logs: a proposal made on a follower goes
// to the leader, and its outcome comes back. Its methods may be called by any goroutine.
type Peers struct {
	node uint64
	// post sends a message to the Peers of a node: whole, in order and once, or not at all if it
	// gives false. It keeps no message of cluster.ShortPost bytes or less.
	post func(node uint64, message []byte) bool
	// stops gives how often this node stood still for so long that others may have taken it for
	// dead.
	stops  func() uint64
	nodes  atomic.Pointer[[]catalog.Node] // those that there are
	clock  atomic.Pointer[clock.Clock]
	began  time.Time
	logger *slog.Logger // set before there is any log

	elections atomic.Uint64 // that this node has won

	mu struct {
		sync.Mutex
		logs  map[uint64]*ClusterLog // by group
		asked map[uint64]pendingProposal
		// queries are those who wait to hear of a log, by question.
		queries map[uint64]pendingQuery
		last    uint64 // number of a question
		// arrange are those whose replicas may not be where they are to be.
		arrange map[*ClusterLog]bool
		links   map[uint64]time.Time // since when there is one to a node
		heard   map[uint64]time.Time // when a node was last heard of; zero: there is a link to it

		distances map[uint64]NodeRoundTrip // of nodes
	}
	some chan struct{} // has a token when arrange has
}

// pendingProposal is a proposal on its way to another node, whose outcome is not known.
type pendingProposal struct {
	node uint64
	to   replog.Proposer // may be nil
}

// ended tells how the proposal ended.
func (q *pendingProposal) ended(o replog.Outcome) {
	if q.to != nil {
		q.to.Proposed(o)
	}
}

// NewPeers makes the one of a node.
func NewPeers(node uint64, post func(node uint64, message []byte) bool, stops func() uint64) *Peers {
	x := &Peers{node: node, post: post, stops: stops, some: make(chan struct{}, 1), began: time.Now()}
	x.mu.logs, x.mu.asked, x.mu.arrange = map[uint64]*ClusterLog{}, map[uint64]pendingProposal{}, map[*ClusterLog]bool{}
	x.mu.queries, x.mu.links = map[uint64]pendingQuery{}, map[uint64]time.Time{}
	x.mu.distances, x.mu.heard = map[uint64]NodeRoundTrip{}, map[uint64]time.Time{}
	x.nodes.Store(new([]catalog.Node))
	return x
}

// Node gives the number of this one.
func (x *Peers) Node() uint64 { return x.node }

// Nodes gives those that there are. They must not be changed.
func (x *Peers) Nodes() []catalog.Node { return *x.nodes.Load() }

// Post sends a message for a PartitionMachine to a node: whole, in order and once, or not at all if
// it gives false. It does not block, and keeps no message of cluster.ShortPost bytes or less.
func (x *Peers) Post(node uint64, message []byte) bool { return x.post(node, message) }

// shortBuffer holds what is said between nodes for each proposal, which would be garbage else. What
// outgrows it has memory of its own, and only that may be kept by post.
type shortBuffer [cluster.ShortPost]byte

var shortBuffers = sync.Pool{New: func() any { return new(shortBuffer) }}

// Stops gives how often this node stood still for so long that others may have taken it for dead.
func (x *Peers) Stops() uint64 { return x.stops() }

// Messages begin with their kind. Those from 16 on have the group next, and are for its
// PartitionMachine.
const (
	msgPropose = 1 // question uvarint | group uvarint | flags u8 | command
	msgOutcome = 2 // question uvarint | see appendOutcome
	msgSeek    = 3 // group uvarint: who leads it?
	// group uvarint | node uvarint, 0 for nobody | term uvarint, which older nodes do not say
	msgLeader  = 4
	msgQuery   = 5  // question uvarint | group uvarint | see peerquery.go
	msgAnswer  = 6  // question uvarint | JSON
	msgDismiss = 7  // group uvarint | replica uvarint: it has left the group
	msgBye     = 8  // the node is about to stop, and is to lead nothing
	msgBelong  = 9  // group uvarint | replica uvarint: has it left?
	msgTime    = 10 // time uvarint: what time is it there?
	msgTold    = 11 // time uvarint, as it was asked | node time uvarint
	// group of the catalog uvarint, which older nodes look at | numbers of nodes, uvarints: see
	// tellHeard
	msgHeardOf = 12
)

// Flags of msgPropose. Older nodes know the first two.
const (
	proposeEssential = 1 << iota
	proposePassed    // on, for another node
	proposeOrdered   // see OrderedProposer
	proposeFollows   // others of the sender, which have no outcome yet
)

// Message takes what the Peers of another node sent.
func (x *Peers) Message(node uint64, message []byte) {
	r := peerMessageDecoder{wire.Decoder{Rest: message}}
	kind := r.Byte()
	switch kind {
	case msgPropose:
		x.propose(node, &r)
	case msgOutcome:
		id := r.Uvarint()
		x.mu.Lock()
		q, ok := x.mu.asked[id]
		delete(x.mu.asked, id)
		x.mu.Unlock()
		if o := r.outcome(); ok {
			q.ended(o)
		}
	case msgSeek:
		group := r.Uvarint()
		if l := x.log(group); l != nil && !r.Bad {
			x.tellLeader(node, group, l.leads())
		}
	case msgLeader:
		if l := x.log(r.Uvarint()); l != nil {
			by := replog.Leadership{Node: r.Uvarint()}
			if len(r.Rest) > 0 {
				by.Term = r.Uvarint()
			}
			l.told(by)
		}
	case msgDismiss:
		if l, replica := x.log(r.Uvarint()), r.Uvarint(); l != nil && !r.Bad {
			go l.dismissed(replica) // ends by itself
		}
	case msgTime:
		if c, sent := x.clock.Load(), r.Uvarint(); c != nil && !r.Bad {
			x.post(node, binary.AppendUvarint(binary.AppendUvarint([]byte{msgTold}, sent), uint64(c.Now())))
		}
	case msgTold:
		if sent, there := r.Uvarint(), r.Uvarint(); !r.Bad {
			x.timed(node, time.Duration(sent), int64(there))
		}
	case msgHeardOf:
		x.heardOf(&r)
	case msgBelong:
		if l, replica := x.log(r.Uvarint()), r.Uvarint(); l != nil && !r.Bad {
			go l.belongs(node, replica) // ends by itself
		}
	case msgBye:
		x.mu.Lock()
		delete(x.mu.links, node) // until the next one
		x.mu.Unlock()
	case msgQuery:
		x.answerQuery(node, &r)
	case msgAnswer:
		x.resolve(r.Uvarint(), r.Rest)
	default:
		if p := x.partition(r.Uvarint()); p != nil {
			p.FromPeer(node, kind, r.Rest)
		}
	}
}

// Linked says that there is a link to a node.
func (x *Peers) Linked(node uint64) {
	now := time.Now()
	x.mu.Lock()
	x.mu.links[node], x.mu.heard[node] = now, time.Time{}
	x.mu.Unlock()
	time.AfterFunc(steadyTime, func() { // ends by itself
		if since, up := x.linkedSince(node); up && since.Equal(now) {
			x.giveBack(node)
		}
	})
	for _, l := range x.all() {
		if p, ok := l.machine.(PartitionMachine); ok {
			p.Linked(node)
		}
	}
}

// Lost says that messages to and from a node may be lost.
func (x *Peers) Lost(node uint64) {
	x.mu.Lock()
	delete(x.mu.links, node)
	x.mu.heard[node] = time.Now()
	var lost []pendingProposal
	for id, q := range x.mu.asked {
		if q.node == node {
			delete(x.mu.asked, id)
			lost = append(lost, q)
		}
	}
	x.dropQueries(node)
	x.mu.Unlock()
	for i := range lost {
		lost[i].ended(replog.Outcome{Err: replog.ErrUnknown})
	}
	for _, l := range x.all() {
		l.lost(node)
		if p, ok := l.machine.(PartitionMachine); ok {
			p.Unlinked(node)
		}
	}
}

func (x *Peers) log(group uint64) *ClusterLog {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.mu.logs[group]
}

// linkedSince tells since when there is a link to a node.
func (x *Peers) linkedSince(node uint64) (at time.Time, up bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	at, up = x.mu.links[node]
	return at, up
}

// giveBack has the logs handed over that a node is to lead.
func (x *Peers) giveBack(node uint64) {
	for _, l := range x.all() {
		l.mu.Lock()
		due := l.leader == x.node && l.place.Lead == node
		l.mu.Unlock()
		if due {
			x.arrangeSoon(l)
		}
	}
}

// tellLeader tells a node who leads a group.
func (x *Peers) tellLeader(node, group uint64, by replog.Leadership) {
	x.post(node, binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint([]byte{msgLeader}, group), by.Node), by.Term))
}

// dismiss tells a node that its replica of a group has left.
func (x *Peers) dismiss(node, group, replica uint64) {
	if l := x.log(group); l != nil && node == x.node {
		go l.dismissed(replica) // ends by itself
		return
	}
	x.post(node, binary.AppendUvarint(binary.AppendUvarint([]byte{msgDismiss}, group), replica))
}

// announce tells all nodes without a replica who leads a group.
func (x *Peers) announce(group uint64, by replog.Leadership, replicas []catalog.Replica) {
	for _, n := range x.Nodes() {
		if n.Number != x.node && !slices.ContainsFunc(replicas, func(r catalog.Replica) bool { return r.Node == n.Number }) {
			x.tellLeader(n.Number, group, by)
		}
	}
}

// ask sends a proposal to the node that leads its group, behind others if follows says so. It gives
// false if there is no link, or no room on it.
func (x *Peers) ask(node, group uint64, p *proposal, follows bool) bool {
	x.mu.Lock()
	x.mu.last++
	id := x.mu.last
	x.mu.asked[id] = pendingProposal{node: node, to: p.to}
	x.mu.Unlock()
	var flags byte
	for i, set := range [...]bool{p.essential, p.fromRemote(), p.ordered, follows} {
		if set {
			flags |= proposeEssential << i
		}
	}
	buf := shortBuffers.Get().(*shortBuffer)
	defer shortBuffers.Put(buf)
	b := buf[:0]
	if size := 24 + len(p.data); size > len(buf) {
		b = make([]byte, 0, size)
	}
	b = binary.AppendUvarint(binary.AppendUvarint(append(b, msgPropose), id), group)
	if x.post(node, append(append(b, flags), p.data...)) {
		return true
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	_, mine := x.mu.asked[id] // else Lost has told already
	delete(x.mu.asked, id)
	return !mine
}

// seek asks a node who leads a group.
func (x *Peers) seek(node, group uint64) {
	x.post(node, binary.AppendUvarint([]byte{msgSeek}, group))
}

// propose takes what another node sent to a group, as it believes that this one leads.
func (x *Peers) propose(node uint64, r *peerMessageDecoder) {
	a := remoteProposalReply{x: x, node: node, id: r.Uvarint()}
	l := x.log(r.Uvarint())
	flags := r.Byte()
	if r.Bad {
		return
	}
	err := replog.ErrNotLeader
	if l != nil {
		p := proposal{data: r.Rest, essential: flags&proposeEssential != 0, ordered: flags&proposeOrdered != 0, hops: 1}
		if flags&proposePassed != 0 {
			p.hops++
		}
		if f := l.fenceOf(orderingFenceKey{node, p.hops}, flags&proposeFollows != 0); p.ordered {
			a.fence, p.fence = f, f
		}
		p.to = a
		err = l.receive(node, &p)
	}
	if err != nil {
		a.Proposed(replog.Outcome{Err: err})
	}
}

// remoteProposalReply sends the outcome of a proposal to the node that it came from.
type remoteProposalReply struct {
	x        *Peers
	node, id uint64
	fence    *orderingFence // of the proposal
}

// Proposed implements replog.Proposer.
func (a remoteProposalReply) Proposed(o replog.Outcome) {
	if o.Err != nil {
		a.fence.close(o.Err)
	}
	buf := shortBuffers.Get().(*shortBuffer)
	defer shortBuffers.Put(buf)
	b := binary.AppendUvarint(append(buf[:0], msgOutcome), a.id)
	// if it cannot be sent, the other side hears that it is lost
	a.x.post(a.node, appendOutcome(b, &o))
}

func (x *Peers) partition(group uint64) PartitionMachine {
	if l := x.log(group); l != nil {
		p, _ := l.machine.(PartitionMachine)
		return p
	}
	return nil
}
