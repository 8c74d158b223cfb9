package replicas

import (
	"encoding/binary"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// Peers exchanges messages about replicated logs with other nodes. In particular, it forwards
// proposals to the leader and returns their outcomes. It is safe for concurrent use.
type Peers struct {
	node uint64
	// post sends a message to another node's Peers; see Post.
	post func(node uint64, message []byte) bool
	// pauseCount returns the number of process pauses; see PauseCount.
	pauseCount func() uint64
	roundTrip  func(node uint64) time.Duration // see UseRoundTrips
	nodes      atomic.Pointer[[]catalog.Node]  // all nodes of the cluster
	clock      atomic.Pointer[clock.Clock]
	began      time.Time
	logger     *slog.Logger // set before any log is opened

	anyDiskLow atomic.Bool // whether any value in mu.health has flagDiskLow

	started       atomic.Bool   // true once all logs that existed at startup are open
	elections     atomic.Uint64 // number of elections that this node has won
	reconciled    atomic.Uint64 // catalog index that this node's queues reflect
	documents     atomic.Uint64 // catalog index that this node's bans, users and rules reflect
	shedding      atomic.Bool   // true while this node gives up leaderships because of its disk
	shedsSessions atomic.Bool   // see slowStartDetector

	reportSubscribers atomic.Pointer[func(queue string) any] // see UseSubscribers

	mu struct {
		sync.Mutex
		logs      map[uint64]*ClusterLog // keyed by Raft group
		deleted   map[uint64]bool        // recently deleted groups; see clusterLogs.Remove
		forwarded map[uint64]pendingProposal
		// queries holds the unanswered queries, keyed by request ID.
		queries map[uint64]pendingQuery
		last    uint64 // the most recently assigned request ID
		// arrange is the set of logs that are waiting for reconcileLoop.
		arrange map[*ClusterLog]bool
		links   map[uint64]time.Time // when the link to each node was established
		heard   map[uint64]time.Time // time of last contact with each node; zero while it is linked

		distances       map[uint64]NodeRoundTrip // latest measurement for each node
		health          map[uint64]healthFlags   // of this node and of linked peers
		rooms           map[uint64]Room          // likewise
		retainedBudgets map[uint64]int64         // likewise
		stopped         map[uint64]bool          // see Controller.HasStopped
		drained         []uint64                 // see catalog.Table.Drained

		moveDelayedSince time.Time // see mustDelayMove; zero if no move is waiting
		nextMoveAt       time.Time // see moveStagger
	}
	reconcileWake chan struct{} // signaled when a log is added to mu.arrange
}

// pendingProposal is a proposal that was forwarded to another node and has no outcome yet.
type pendingProposal struct {
	node uint64
	to   replog.Proposer // may be nil
}

// complete passes the outcome to the proposer, if there is one.
func (p *pendingProposal) complete(o replog.Outcome) {
	if p.to != nil {
		p.to.Proposed(o)
	}
}

// NewPeers returns the Peers of the given node. The two function arguments implement the methods
// Post and PauseCount.
func NewPeers(node uint64, post func(node uint64, message []byte) bool, stops func() uint64) *Peers {
	x := &Peers{node: node, post: post, pauseCount: stops, reconcileWake: make(chan struct{}, 1), began: time.Now()}
	x.mu.logs, x.mu.forwarded, x.mu.arrange = map[uint64]*ClusterLog{}, map[uint64]pendingProposal{}, map[*ClusterLog]bool{}
	x.mu.queries, x.mu.links = map[uint64]pendingQuery{}, map[uint64]time.Time{}
	x.mu.distances, x.mu.heard = map[uint64]NodeRoundTrip{}, map[uint64]time.Time{}
	x.mu.health, x.mu.rooms, x.mu.stopped = map[uint64]healthFlags{}, map[uint64]Room{}, map[uint64]bool{}
	x.mu.retainedBudgets = map[uint64]int64{}
	x.nodes.Store(new([]catalog.Node))
	x.roundTrip = func(uint64) time.Duration { return 0 }
	return x
}

// UseRoundTrips makes timeouts follow the round trip to each node, which f returns. It must be
// called before any other method.
func (peers *Peers) UseRoundTrips(f func(node uint64) time.Duration) { peers.roundTrip = f }

// longestRoundTrip returns the round trip to the farthest node that is up.
func (peers *Peers) longestRoundTrip() (longest time.Duration) {
	for _, n := range peers.Nodes() {
		if peers.isUp(n.Number) {
			longest = max(longest, peers.roundTrip(n.Number))
		}
	}
	return longest
}

// Node returns this node's number.
func (peers *Peers) Node() uint64 { return peers.node }

// Nodes returns all nodes of the cluster. The caller must not modify the slice.
func (peers *Peers) Nodes() []catalog.Node { return *peers.nodes.Load() }

// findName returns the name of a node, or its number if it is not a member.
func (peers *Peers) findName(node uint64) string {
	for _, n := range peers.Nodes() {
		if n.Number == node {
			return n.Name
		}
	}
	return strconv.FormatUint(node, 10)
}

// Post sends a message to a PartitionMachine on another node, without blocking. Messages are
// delivered whole, in order and at most once. It returns false if the message was not sent. It does
// not retain a message of up to mesh.ShortPost bytes, so the caller may reuse such a buffer.
func (peers *Peers) Post(node uint64, message []byte) bool { return peers.post(node, message) }

// shortBuffer is a pooled buffer for encoding proposals and outcomes without allocating. It is safe
// to reuse because post never retains a message this small. A larger message gets its own
// allocation.
type shortBuffer [mesh.ShortPost]byte

var shortBuffers = sync.Pool{New: func() any { return new(shortBuffer) }}

// PauseCount returns how many times this process was paused long enough that its peers may have
// considered it dead.
func (peers *Peers) PauseCount() uint64 { return peers.pauseCount() }

// Message kinds. The kind is the first byte of a message. In the layouts below, "group" is a Raft
// group number. Kinds from 16 up are followed by a Raft group number and are passed to the
// PartitionMachine of that Raft group.
const (
	msgPropose    = 1 // request ID uvarint | group uvarint | flags u8 | command
	msgOutcome    = 2 // request ID uvarint | outcome (see appendOutcome)
	msgFindLeader = 3 // group uvarint; requests a msgLeader
	// msgLeader announces the leader of a Raft group. Its body is three uvarints: the group, the
	// leader's node number (0 if unknown) and the term.
	msgLeader          = 4
	msgQuery           = 5  // request ID uvarint | group uvarint | query type u8 | arguments
	msgAnswer          = 6  // request ID uvarint | JSON response
	msgDismiss         = 7  // group uvarint | replica uvarint; the replica was removed
	msgShutdown        = 8  // 1 if orderly u8; the sender is stopping and must not be made leader
	msgCheckMembership = 9  // group uvarint | replica uvarint; an orphan's membership check
	msgTimeRequest     = 10 // send time uvarint; requests a msgTimeReply
	msgTimeReply       = 11 // send time copied from the request uvarint | responder's clock uvarint
	// msgReachable lists the nodes to which the sender has a link; see reportReachable. Its body is
	// the node numbers, as uvarints.
	msgReachable = 12
	msgHealth    = 13 // healthFlags u8 | optional: Room (see appendRoom) | retained budget uvarint
)

// Flags of msgPropose.
const (
	proposeEssential = 1 << iota
	proposeForwarded // the sender is forwarding another node's proposal
	proposeOrdered   // the proposer is an OrderedProposer
	proposeFollows   // earlier proposals from the sender are still in flight
	proposePaced     // the sender has many independent publishers; see replog.Host.IsPacing
)

// HandleMessage implements mesh.MessageHandler. It dispatches a message from another node's Peers.
func (peers *Peers) HandleMessage(node uint64, message []byte) {
	r := peerMessageDecoder{wire.Decoder{Rest: message}}
	kind := r.Byte()
	switch kind {
	case msgPropose:
		peers.handleProposal(node, &r)
	case msgOutcome:
		id := r.Uvarint()
		peers.mu.Lock()
		q, ok := peers.mu.forwarded[id]
		delete(peers.mu.forwarded, id)
		peers.mu.Unlock()
		if o := r.outcome(); ok {
			q.complete(o)
		}
	case msgFindLeader:
		group := r.Uvarint()
		if l := peers.log(group); l != nil && !r.Bad {
			by := l.leadership()
			if !peers.isUp(by.Node) { // a replica without data never learns that its leader failed
				by.Node = 0
			}
			peers.sendLeader(node, group, by)
		}
	case msgLeader:
		if l := peers.log(r.Uvarint()); l != nil {
			l.handleRemoteLeadership(replog.Leadership{Node: r.Uvarint(), Term: r.Uvarint()})
		}
	case msgDismiss:
		if l, replica := peers.log(r.Uvarint()), r.Uvarint(); l != nil && !r.Bad {
			go l.handleDismissal(replica) // exits once the replica is deleted
		}
	case msgTimeRequest:
		if c, sent := peers.clock.Load(), r.Uvarint(); c != nil && !r.Bad {
			peers.post(node, binary.AppendUvarint(binary.AppendUvarint([]byte{msgTimeReply}, sent), uint64(c.Now())))
		}
	case msgTimeReply:
		if sent, remoteTime := r.Uvarint(), r.Uvarint(); !r.Bad {
			peers.recordRoundTrip(node, time.Duration(sent), int64(remoteTime))
		}
	case msgReachable:
		peers.handleReachable(&r)
	case msgHealth:
		if flags := r.Byte(); !r.Bad {
			peers.setHealth(node, healthFlags(flags))
			peers.handleRoom(node, &r)
			peers.handleRetainedBudget(node, &r)
		}
	case msgCheckMembership:
		if l, replica := peers.log(r.Uvarint()), r.Uvarint(); l != nil && !r.Bad {
			go l.handleMembershipCheck(node, replica) // exits after one check
		}
	case msgShutdown:
		peers.mu.Lock()
		delete(peers.mu.links, node) // treat the node as unlinked until it reconnects
		peers.mu.stopped[node] = r.Byte() == 1
		peers.mu.Unlock()
	case msgQuery:
		peers.answerQuery(node, &r)
	case msgAnswer:
		peers.resolve(r.Uvarint(), r.Rest)
	default:
		if p := peers.partition(r.Uvarint()); p != nil {
			p.HandlePeerMessage(node, kind, r.Rest)
		}
	}
}

// Linked implements mesh.MessageHandler. It records that a link to the node is up and notifies all
// partitions. After minStableLinkTime, it hands back the leadership of the logs whose preferred
// leader is that node.
func (peers *Peers) Linked(node uint64) {
	now := time.Now()
	peers.mu.Lock()
	peers.mu.links[node], peers.mu.heard[node] = now, time.Time{}
	delete(peers.mu.stopped, node)
	peers.mu.Unlock()
	time.AfterFunc(minStableLinkTime, func() { // the timer fires once, and its goroutine then exits
		if since, up := peers.linkedSince(node); up && since.Equal(now) {
			peers.restoreLeadership(node)
		}
	})
	peers.repeatAnnouncements(node)
	for _, l := range peers.allLogs() {
		if p, ok := l.machine.(PartitionMachine); ok {
			p.Linked(node)
		}
	}
}

// Lost implements mesh.MessageHandler. It fails all unanswered queries to the node, fails the
// proposals forwarded to it with replog.ErrUnknown, and notifies all logs.
func (peers *Peers) Lost(node uint64) {
	peers.mu.Lock()
	delete(peers.mu.links, node)
	peers.storeHealth(node, 0)
	delete(peers.mu.rooms, node)
	peers.mu.heard[node] = time.Now()
	var lost []pendingProposal
	for id, q := range peers.mu.forwarded {
		if q.node == node {
			delete(peers.mu.forwarded, id)
			lost = append(lost, q)
		}
	}
	peers.dropQueries(node)
	peers.mu.Unlock()
	for i := range lost {
		lost[i].complete(replog.Outcome{Err: replog.ErrUnknown})
	}
	for _, l := range peers.allLogs() {
		l.handleLinkLost(node)
		if p, ok := l.machine.(PartitionMachine); ok {
			p.Unlinked(node)
		}
	}
}

func (peers *Peers) log(group uint64) *ClusterLog {
	peers.mu.Lock()
	defer peers.mu.Unlock()
	return peers.mu.logs[group]
}

// linkedSince returns when the link to a node was established, and whether it is up.
func (peers *Peers) linkedSince(node uint64) (at time.Time, up bool) {
	peers.mu.Lock()
	defer peers.mu.Unlock()
	at, up = peers.mu.links[node]
	return at, up
}

// restoreLeadership schedules reconciliation for each log that this node leads but whose preferred
// leader is the given node.
func (peers *Peers) restoreLeadership(node uint64) {
	for _, l := range peers.allLogs() {
		l.mu.Lock()
		due := l.leader == peers.node && l.placement.PreferredLeader == node
		l.mu.Unlock()
		if due {
			peers.scheduleReconcile(l)
		}
	}
}

// sendLeader sends the leader and term of a Raft group to a node.
func (peers *Peers) sendLeader(node, group uint64, by replog.Leadership) {
	peers.post(node, binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint([]byte{msgLeader}, group), by.Node), by.Term))
}

// dismiss notifies a node that its replica was removed from a Raft group and can be deleted.
func (peers *Peers) dismiss(node, group, replica uint64) {
	if l := peers.log(group); l != nil && node == peers.node {
		go l.handleDismissal(replica) // exits once the replica is deleted
		return
	}
	peers.post(node, binary.AppendUvarint(binary.AppendUvarint([]byte{msgDismiss}, group), replica))
}

// announceLeader sends the leader of a Raft group to all nodes that have no replica of it.
func (peers *Peers) announceLeader(group uint64, by replog.Leadership, replicas []catalog.Replica) {
	for _, n := range peers.Nodes() {
		if n.Number != peers.node && !slices.ContainsFunc(replicas, func(r catalog.Replica) bool { return r.Node == n.Number }) {
			peers.sendLeader(n.Number, group, by)
		}
	}
}

// repeatAnnouncements resends to a node the state that is otherwise announced only when it changes:
// this node's health, and which logs this node leads. Such announcements are lost if the link is
// down or congested, so repeatAnnouncements is called for each new link and every pingInterval.
//
// It also sends the node a membership check for each local orphan replica (see orphan.go). An
// orphan does not learn of new leaders, so it must ask every node that has a replica.
func (peers *Peers) repeatAnnouncements(node uint64) {
	peers.sendHealth(node)
	for _, l := range peers.allLogs() {
		l.mu.Lock()
		switch _, hasReplica := l.placement.ReplicaOn(node); {
		case !hasReplica && l.leader == peers.node:
			peers.sendLeader(node, l.group, replog.Leadership{Node: l.leader, Term: l.term})
		case hasReplica && l.isOrphan():
			l.sendMembershipCheck(node)
		}
		l.mu.Unlock()
	}
}

// forwardProposal sends a proposal to the node that leads its Raft group. The boolean argument must
// be true if earlier proposals are still in flight. forwardProposal returns false if the link is
// down or its send queue is full.
func (peers *Peers) forwardProposal(node, group uint64, p *proposal, follows, isPaced bool) bool {
	peers.mu.Lock()
	peers.mu.last++
	id := peers.mu.last
	peers.mu.forwarded[id] = pendingProposal{node: node, to: p.to}
	peers.mu.Unlock()
	var flags byte
	for i, set := range [...]bool{p.essential, p.fromRemote(), p.ordered, follows, isPaced} {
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
	if peers.post(node, append(append(b, flags), p.data...)) {
		return true
	}
	peers.mu.Lock()
	defer peers.mu.Unlock()
	// The proposal was not sent, so remove it from the pending proposals. If it is already gone,
	// Peers.Lost has reported its outcome. In that case return true, so that the caller does not
	// retry it or report a second outcome.
	_, mine := peers.mu.forwarded[id]
	delete(peers.mu.forwarded, id)
	return !mine
}

// requestLeader sends a node a request for the current leader of a Raft group.
func (peers *Peers) requestLeader(node, group uint64) {
	peers.post(node, binary.AppendUvarint([]byte{msgFindLeader}, group))
}

// handleProposal decodes a proposal forwarded by another node and passes it to its ClusterLog.
func (peers *Peers) handleProposal(node uint64, r *peerMessageDecoder) {
	a := remoteProposalReply{x: peers, node: node, id: r.Uvarint(), group: r.Uvarint()}
	l := peers.log(a.group)
	flags := r.Byte()
	if r.Bad {
		return
	}
	err := replog.ErrNotLeader
	if l != nil {
		p := proposal{data: r.Rest, essential: flags&proposeEssential != 0, ordered: flags&proposeOrdered != 0, hops: 1}
		if flags&proposeForwarded != 0 {
			p.hops++
		}
		if flags&proposePaced != 0 {
			l.host.NotePacedProposal(a.id)
		}
		if f := l.fenceFor(orderingFenceKey{node, p.hops}, flags&proposeFollows != 0); p.ordered {
			a.fence, p.fence = f, f
		}
		p.to = a
		err = l.receive(node, &p)
	}
	if err != nil {
		a.Proposed(replog.Outcome{Err: err})
	}
}

// remoteProposalReply sends the outcome of a forwarded proposal back to the node that sent it.
type remoteProposalReply struct {
	x               *Peers
	node, id, group uint64
	fence           *orderingFence // nil unless the proposal is ordered
}

// Proposed implements replog.Proposer.
func (r remoteProposalReply) Proposed(o replog.Outcome) {
	if o.Err != nil {
		r.x.mu.Lock()
		if r.x.mu.deleted[r.group] {
			o.Err = catalog.ErrNotFound
		}
		r.x.mu.Unlock()
		r.fence.close(o.Err)
	}
	buf := shortBuffers.Get().(*shortBuffer)
	defer shortBuffers.Put(buf)
	b := binary.AppendUvarint(append(buf[:0], msgOutcome), r.id)
	// If the link is down, the reply is lost, and Peers.Lost on the sending node fails the
	// proposal.
	r.x.post(r.node, appendOutcome(b, &o))
}

func (peers *Peers) partition(group uint64) PartitionMachine {
	if l := peers.log(group); l != nil {
		p, _ := l.machine.(PartitionMachine)
		return p
	}
	return nil
}
