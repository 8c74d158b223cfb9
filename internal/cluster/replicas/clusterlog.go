package replicas

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// ClusterLog is a replicated log that may be led by another node and may have no replica on this
// node. Proposals are forwarded to the leader. While there is no leader, they are queued in arrival
// order.
//
// After a leader change, new proposals are held back until all proposals that were sent to the
// previous leader have an outcome. The previous leader may still forward those earlier proposals,
// and the new ones must not overtake them.
type ClusterLog struct {
	peers          *Peers
	host           *replog.Host
	group          uint64
	machine        replicatedMachine
	maxQueuedBytes int // limit on the total size of queued proposals

	replicaMu sync.Mutex // held while the local replica is created or deleted; lock it before mu

	reconciling atomic.Bool // true while reconcile is running for this log
	retrying    atomic.Bool // true while retryHandover has a timer pending
	isRemoved   atomic.Bool // the log was deleted, and will not get a leader

	shared atomic.Pointer[replog.Group] // local, for a state machine, which must not lock mu

	mu       sync.Mutex
	local    *replog.Group // this node's replica; nil if it has none
	checking bool          // true while checkMembership has a timer pending
	settings ReplicationSettings
	leader   uint64 // node number of the leader; 0 if unknown
	term     uint64 // Raft term of the most recent known leader; 0 if unknown
	// True if this node leads and has not yet proposed the state machine's initial commands.
	needsInitialCommands bool
	placement            *catalog.Placement // desired placement of the replicas, from the catalog
	// leaderLookups counts the requests sent to find the leader. The retry delay grows with it.
	leaderLookups  int
	flushScheduled bool // true while a timer is pending that will call flush
	// True while this node transfers leadership; proposals are queued meanwhile.
	handingOver bool

	// These fields keep proposals in order across failures; see proposalorder.go.
	localInflight, remoteInflight inflightProposals
	fences                        map[orderingFenceKey]*orderingFence
	lastNumber                    uint64 // number of the newest proposal

	localQueue  []proposal // proposals from this node that are waiting to be sent
	remoteQueue []proposal // proposals received from other nodes that are waiting to be sent
	queuedBytes int        // total size of the commands in both queues
}

// proposal is a command to be appended to a log, with the callback that receives its outcome.
type proposal struct {
	data      []byte
	essential bool
	to        replog.Proposer
	since     time.Time // when the proposal was queued
	hops      byte      // number of times it was forwarded between nodes; at most 2
	ordered   bool      // true if the proposer is an OrderedProposer
	repeated  bool      // true if an earlier attempt had an unknown outcome; see RepeatableProposer
	number    uint64    // position in the order of arrival, from 1
	// fence makes this proposal fail if an earlier proposal from the same sender has failed. It is
	// set only for an ordered proposal from another node.
	fence *orderingFence
}

// fromRemote reports whether the proposal came from another node.
func (p *proposal) fromRemote() bool { return p.hops > 0 }

// reject reports err to the proposer, if there is one.
func (p *proposal) reject(err error) {
	if p.to != nil {
		p.to.Proposed(replog.Outcome{Err: err})
	}
}

const (
	// leaderTimeout is how long a proposal waits for a leader before it is rejected.
	leaderTimeout = 5 * time.Second
	// leaderRetryDelay is the delay before queued proposals are retried, unless a leader is
	// announced sooner.
	leaderRetryDelay = 20 * time.Millisecond
)

// errRetryLater means that a proposal cannot be sent to a leader now and must be queued.
var errRetryLater = errors.New("queue: the leader is not available yet")

// Propose implements ReplicatedLog.
func (l *ClusterLog) Propose(data []byte, essential bool, to replog.Proposer) error {
	_, ordered := to.(OrderedProposer)
	return l.sendOrQueue(&l.localQueue, &proposal{data: data, essential: essential, to: to, ordered: ordered})
}

// sendOrQueue sends p to the leader, or appends a copy of it to the given queue if it cannot be
// sent yet. It returns replog.ErrBusy if the queues are full.
func (l *ClusterLog) sendOrQueue(line *[]proposal, p *proposal) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastNumber++
	p.number = l.lastNumber
	if len(*line) == 0 {
		if err := l.send(p); !errors.Is(err, errRetryLater) {
			return err
		}
	}
	if l.queuedBytes > 0 && l.queuedBytes+len(p.data) > l.maxQueuedBytes {
		return replog.ErrBusy
	}
	p.data, p.since = slices.Clone(p.data), time.Now()
	l.queuedBytes += len(p.data)
	*line = append(*line, *p)
	l.scheduleFlush()
	return nil
}

// send passes p to the leader if the ordering rules allow it, and tracks it as in flight. It
// returns errRetryLater if p must wait. It must be called with mu held.
func (l *ClusterLog) send(p *proposal) error {
	switch err := p.fence.failure(); {
	case err != nil:
		return err
	case l.handingOver, l.leader == 0, !p.fromRemote() && !l.localInflight.canSendTo(l.leader):
		return errRetryLater
	case p.repeated && p.number < l.localInflight.applied:
		return replog.ErrUnknown // a second copy would follow newer messages
	case p.fromRemote() && p.ordered && !l.remoteInflight.canSendTo(l.leader):
		// Earlier proposals that this node relayed are still in flight, and this one must not
		// overtake them. Fail it instead of queueing it, because queueing could deadlock two nodes
		// that forward proposals to each other.
		return replog.ErrLeadershipLost
	}
	out, r := *p, l.inflightFor(p, l.leader)
	var err error
	if out.data, err = filterCommand(p.data, p.to); err != nil {
		return err
	}
	if r != nil {
		tracked := &inflightProposer{log: l, route: r, to: p.to}
		if _, repeatable := p.to.(RepeatableProposer); repeatable {
			tracked.original = *p
			tracked.original.data = slices.Clone(p.data)
		}
		out.to = tracked
	}
	err = l.dispatch(&out)
	if err == nil && r != nil {
		r.open, r.to = r.open+1, l.leader
	}
	return err
}

// dispatch proposes p locally or forwards it to the leader, once send has checked the ordering
// rules. It must be called with mu held.
func (l *ClusterLog) dispatch(p *proposal) error {
	follows := l.localInflight.open > 0
	if p.fromRemote() {
		follows = l.remoteInflight.open > 0
	}
	switch {
	case l.leader == l.peers.node:
		if err := l.proposeLocally(p); !errors.Is(err, replog.ErrNotLeader) {
			return err
		}
	case p.hops > 1 && p.ordered:
		return replog.ErrLeadershipLost
	case p.hops > 1:
		return replog.ErrNotLeader
	case l.peers.forwardProposal(l.leader, l.group, p, follows, l.host.IsPacing()):
		return nil
	}
	return errRetryLater
}

// proposeLocally proposes p to the local replica, which must be the leader. It first proposes the
// state machine's initial commands if they are still needed. It must be called with mu held.
func (l *ClusterLog) proposeLocally(p *proposal) error {
	if err := l.checkQuorumSpace(l.local); err != nil && !p.essential {
		return err
	}
	if err := l.proposeInitialCommands(); err != nil {
		return err
	}
	return l.local.Propose(replog.Proposal{Data: p.data, Proposer: p.to, Essential: p.essential})
}

// proposeInitialCommands proposes the state machine's initial commands, once per leadership. It
// must be called with mu held.
func (l *ClusterLog) proposeInitialCommands() error {
	if !l.needsInitialCommands || l.local == nil {
		return nil
	}
	for _, command := range l.machine.InitialCommands() {
		if err := l.local.Propose(replog.Proposal{Data: command, Essential: true}); err != nil {
			return err
		}
	}
	l.needsInitialCommands = false
	return nil
}

// receive handles a proposal forwarded by a node that considers this node the leader. If a
// different node leads, the sender is notified.
func (l *ClusterLog) receive(node uint64, p *proposal) error {
	if err := l.machine.Admit(p.data, p.essential); err != nil {
		return err
	}
	if by := l.leadership(); by.Node != 0 && by.Node != l.peers.node {
		l.peers.sendLeader(node, l.group, by)
	}
	return l.sendOrQueue(&l.remoteQueue, p)
}

// scheduleFlush starts a timer that calls flush, unless one is pending. It must be called with mu
// held.
func (l *ClusterLog) scheduleFlush() {
	if l.flushScheduled {
		return
	}
	l.flushScheduled = true
	pause := leaderRetryDelay
	// If no proposal is queued, the only purpose of the flush is to ask other nodes for the leader.
	// Use exponential backoff for these requests.
	if len(l.localQueue)+len(l.remoteQueue) == 0 {
		pause <<= min(l.leaderLookups, 6)
	}
	time.AfterFunc(pause, func() { // the timer fires once, and its goroutine exits after the flush
		l.mu.Lock()
		l.flushScheduled = false
		l.mu.Unlock()
		l.flush()
	})
}

// flush retries the queued proposals and rejects any that have waited longer than leaderTimeout. If
// this node has no replica and no known leader, it also queries one of the replicas for the leader.
func (l *ClusterLog) flush() {
	l.mu.Lock()
	refused := append(l.drain(&l.remoteQueue), l.drain(&l.localQueue)...)
	if seeks := l.local == nil && l.leader == 0; seeks || len(l.localQueue)+len(l.remoteQueue) > 0 {
		if seeks {
			replicas := l.placement.Replicas()
			l.leaderLookups++
			l.peers.requestLeader(replicas[l.leaderLookups%len(replicas)].Node, l.group)
		}
		l.scheduleFlush()
	}
	l.mu.Unlock()
	for _, r := range refused {
		r.reject(r.err)
	}
}

// rejectedProposal is a queued proposal that failed, with the reason.
type rejectedProposal struct {
	proposal
	err error
}

// drain sends queued proposals in order until one has to keep waiting, and returns the proposals
// that failed. It must be called with mu held.
func (l *ClusterLog) drain(line *[]proposal) (refused []rejectedProposal) {
	for len(*line) > 0 {
		p := (*line)[0]
		err := l.send(&p)
		if errors.Is(err, errRetryLater) && l.isRemoved.Load() {
			err = catalog.ErrNotFound
		} else if errors.Is(err, errRetryLater) {
			if time.Since(p.since) < leaderTimeout {
				return refused
			}
			err = replog.ErrNotLeader
		}
		if err != nil {
			// Record the failure so that later ordered proposals cannot overtake this one. For a
			// proposal from another node, close its fence. Count a local ordered proposal as failed
			// and in flight, which holds back later proposals until its proposer has received the
			// error.
			p.fence.close(err)
			if p.ordered && !p.fromRemote() {
				p.to = &inflightProposer{log: l, route: &l.localInflight, to: p.to}
				l.localInflight.open = l.localInflight.open + 1
				l.localInflight.failed = true
			}
			refused = append(refused, rejectedProposal{p, err})
		}
		l.queuedBytes -= len(p.data)
		*line = (*line)[1:]
	}
	*line = nil
	return refused
}

// handleLocalLeadership records a leader change reported by this node's replica.
func (l *ClusterLog) handleLocalLeadership(by replog.Leadership) {
	l.mu.Lock()
	led := l.leader == l.peers.node
	l.leader = by.Node
	l.term = by.Term
	l.needsInitialCommands = by.Mine
	if by.Node == l.peers.node && !by.Mine {
		l.leader = 0 // elected, but not yet ready to accept proposals
	}
	// Do not wait for a proposal: the log may move to a node that cannot build the commands.
	_ = l.proposeInitialCommands() // after an error, proposeLocally tries again
	news := l.leader != 0 && (led || by.Mine)
	replicas := l.placement.Replicas()
	l.mu.Unlock()
	if news { // nodes without a replica learn the leader only from this announcement
		l.peers.announceLeader(l.group, by, replicas)
	} else if led {
		time.AfterFunc(successorTimeout, l.announceVacancy)
	}
	l.flush()
	if by.Mine {
		l.peers.elections.Add(1)
		l.peers.scheduleReconcile(l)
	}
}

// successorTimeout is how long a former leader waits for a successor before it announces that the
// group has no leader.
const successorTimeout = time.Second

// announceVacancy is called on a node that has lost the leadership. If the Raft group still has no
// leader, announceVacancy notifies the nodes that have no replica of the log. Those nodes would
// otherwise keep treating this node as the leader, although the group has lost its quorum.
func (l *ClusterLog) announceVacancy() {
	l.mu.Lock()
	vacant, term, replicas := l.local != nil && l.leader == 0, l.term, l.placement.Replicas()
	l.mu.Unlock()
	if vacant {
		l.peers.announceLeader(l.group, replog.Leadership{Term: term}, replicas)
	}
}

// handleRemoteLeadership records the leader reported by another node. It has no effect if this node
// has a replica. Reports from different nodes can arrive in any order, so the highest term wins.
//
// A new term counts as a leader change even if the same node leads. A re-elected leader has
// discarded its state for consumers on other nodes, so the state machine on this node must be
// notified.
func (l *ClusterLog) handleRemoteLeadership(by replog.Leadership) {
	if by.Node == l.peers.node { // stale report from before this node deleted its replica
		by.Node = 0
	}
	l.mu.Lock()
	again := by.Node != 0 && by.Term != 0 && by.Term != l.term
	late := by.Term != 0 && by.Term < l.term
	news := l.local == nil && !late && (l.leader != by.Node || again)
	if news {
		l.leader, l.term, l.leaderLookups = by.Node, max(l.term, by.Term), 0
	}
	l.mu.Unlock()
	if news {
		l.machine.Lead(by)
		l.flush()
	}
}

// handleLinkLost is called when the link to a node is lost. It discards the ordering state
// (orderingFence) of that node's proposals. If that node was the leader and this node has no
// replica, the leader becomes unknown.
func (l *ClusterLog) handleLinkLost(node uint64) {
	l.mu.Lock()
	leads := l.leader == node
	maps.DeleteFunc(l.fences, func(from orderingFenceKey, _ *orderingFence) bool { return from.node == node })
	l.mu.Unlock()
	if leads {
		l.handleRemoteLeadership(replog.Leadership{})
	}
}

// leadership returns the leader and term last known to this node.
func (l *ClusterLog) leadership() replog.Leadership {
	l.mu.Lock()
	defer l.mu.Unlock()
	return replog.Leadership{Node: l.leader, Term: l.term}
}

func (l *ClusterLog) leaderNode() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.leader
}

// CheckWritable implements ReplicatedLog.
func (l *ClusterLog) CheckWritable() error {
	if local := l.replica(); local != nil {
		return cmp.Or(l.checkQuorumSpace(local), local.CheckWritable())
	}
	return nil
}

// HasSent is replog.Group.HasSent of the local replica, or false.
func (l *ClusterLog) HasSent(node, index uint64) bool {
	local := l.shared.Load()
	return local != nil && local.HasSent(node, index)
}

// Read implements ReplicatedLog.
func (l *ClusterLog) Read(r *replog.Reader, lo uint64, maxBytes int) ([]replog.Entry, error) {
	local := l.replica()
	if local == nil {
		return nil, fmt.Errorf("queue: Raft group %d has no replica on this node", l.group)
	}
	return standaloneLog{local}.Read(r, lo, maxBytes)
}
