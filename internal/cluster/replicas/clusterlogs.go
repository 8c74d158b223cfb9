package replicas

import (
	"cmp"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// NewClusterLogs returns the ReplicatedLogs of a cluster node. The logs are replicated across nodes
// and can be used from any node. The Controller moves their replicas to match the catalog.
func NewClusterLogs(h *replog.Host, x *Peers) ReplicatedLogs {
	return &clusterLogs{standaloneLogs: standaloneLogs{h, x.node}, peers: x}
}

type clusterLogs struct {
	standaloneLogs
	peers *Peers
	// hasBegun is set once the logs that existed at the start are open. This node has never had a
	// replica of a log that is opened later.
	hasBegun atomic.Bool
}

// Open implements ReplicatedLogs.
func (c *clusterLogs) Open(group uint64, m replog.StateMachine, r ReplicationSettings, at *catalog.Placement) (ReplicatedLog, error) {
	l := &ClusterLog{peers: c.peers, host: c.host, group: group, machine: m.(replicatedMachine), maxQueuedBytes: c.host.MaxCommand(), placement: at}
	c.peers.mu.Lock()
	c.peers.mu.logs[group] = l
	c.peers.mu.Unlock()
	// A replica of a new log can be moved before its node learns of the log. The node must still
	// create it, because the move needs a majority of the initial replicas.
	if c.hasBegun.Load() && at.CurrentReplicas != nil && slices.Contains(at.CreatedOn, c.peers.node) {
		if err := l.Set(r, &catalog.Placement{CreatedOn: at.CreatedOn}); err != nil {
			return l, err
		}
	}
	return l, l.Set(r, at)
}

// Begin implements ReplicatedLogs.
func (c *clusterLogs) Begin(groups ...uint64) error {
	err := c.host.Begin(groups...)
	if len(groups) == 0 {
		c.hasBegun.Store(true)
	}
	for _, l := range c.peers.allLogs() {
		l.mu.Lock()
		if l.local == nil && l.leader == 0 {
			l.scheduleFlush()
		}
		l.mu.Unlock()
	}
	return err
}

// Nodes implements ReplicatedLogs.
func (c *clusterLogs) Nodes() int { return len(*c.peers.nodes.Load()) }

// Remove implements ReplicatedLogs. Proposals from nodes that have not applied the deletion yet
// fail with catalog.ErrNotFound, and so do those that wait for a leader.
func (c *clusterLogs) Remove(group uint64) error {
	c.peers.mu.Lock()
	if l := c.peers.mu.logs[group]; l != nil {
		l.isRemoved.Store(true)
	}
	delete(c.peers.mu.logs, group)
	if c.peers.mu.deleted == nil {
		c.peers.mu.deleted = map[uint64]bool{}
	}
	c.peers.mu.deleted[group] = true
	c.peers.mu.Unlock()
	time.AfterFunc(leaderTimeout, func() { // other nodes stop retrying by then
		c.peers.mu.Lock()
		defer c.peers.mu.Unlock()
		delete(c.peers.mu.deleted, group)
	})
	if !slices.Contains(c.StoredGroups(), group) {
		return nil
	}
	return c.host.Remove(group)
}

// leaderAwareMachine wraps a state machine so that leader changes are also reported to its
// ClusterLog.
type leaderAwareMachine struct {
	replicatedMachine
	log *ClusterLog
}

// Lead implements replog.StateMachine.
func (m leaderAwareMachine) Lead(l replog.Leadership) {
	m.replicatedMachine.Lead(l)
	m.log.handleLocalLeadership(l)
}

// Set implements ReplicatedLog. If the placement assigns a replica to this node and none exists,
// Set creates one, which then catches up from the leader.
func (l *ClusterLog) Set(r ReplicationSettings, at *catalog.Placement) error {
	l.replicaMu.Lock()
	defer l.replicaMu.Unlock()
	l.mu.Lock()
	moved := !l.placement.Equal(at)
	l.placement, l.settings = at, r
	local := l.local
	if l.isOrphan() {
		l.checkMembership(minOrphanCheckDelay)
	}
	l.mu.Unlock()
	if moved {
		l.peers.scheduleReconcile(l)
	}
	if local != nil {
		local.SetSettings(r.settings())
		return nil
	}
	return l.openReplica()
}

func (r *ReplicationSettings) settings() replog.GroupSettings {
	return replog.GroupSettings{Mode: r.Mode, MinInSync: r.MinInSync}
}

// openReplica opens this node's replica of the log. If a replica already exists on disk, that one
// is opened even if the placement no longer assigns it, because it may still count towards the
// quorum. Otherwise, and always for the catalog's log, openReplica opens the replica that the
// placement assigns to this node, if any. It must be called with replicaMu held.
func (l *ClusterLog) openReplica() error {
	l.mu.Lock()
	at, how := l.placement, l.settings
	l.mu.Unlock()
	mine, wanted := at.ReplicaOn(l.peers.node)
	if l.group != catalog.Group {
		kept, known, err := l.host.StoredReplica(l.group)
		switch {
		case err != nil:
			return err
		case known:
			mine.ID, wanted = kept, true
		}
	}
	if !wanted {
		return nil
	}
	c := replog.GroupConfig{ID: l.group, Replica: mine.ID, Machine: leaderAwareMachine{l.machine, l}, Settings: how.settings(), ReserveShare: l.chooseReserveShare}
	// Exempt the catalog from pacing, which runs Raft groups less often on a busy node (see
	// replog/pace.go). Every node acts on the catalog's contents, so followers must apply its
	// entries without delay.
	c.Unpaced = l.group == catalog.Group
	if m, ok := l.machine.(PartitionMachine); ok {
		c.BorrowsData, c.HasFlowControl, c.Received = true, true, m.Received
	}
	if m, ok := l.machine.(sessionMachine); ok {
		c.Machine = leaderAwareDurableMachine{m, l}
		c.PacedEarly, c.IsCostlyToMove = true, true
	}
	if founders := at.InitialNodes(); mine.ID <= uint64(len(founders)) {
		for i, node := range founders {
			c.Members = append(c.Members, replog.Member{Replica: uint64(i + 1), Node: node})
		}
	}
	local, err := l.host.Open(c)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.local = local
	l.shared.Store(local)
	if l.isOrphan() {
		l.checkMembership(minOrphanCheckDelay)
	}
	return nil
}

// deleteReplica deletes this node's replica. Afterwards this node accesses the log through other
// nodes.
func (l *ClusterLog) deleteReplica() error {
	l.mu.Lock()
	l.local = nil
	l.shared.Store(nil)
	l.leader = 0
	l.term = 0
	l.scheduleFlush()
	l.mu.Unlock()
	if err := l.host.Remove(l.group); err != nil {
		return err
	}
	if m, ok := l.machine.(sessionMachine); ok {
		return m.Discard()
	}
	return l.machine.Restore(0, nil) // reset the state machine, which no longer receives updates
}

func (l *ClusterLog) replica() *replog.Group {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.local
}

func (peers *Peers) allLogs() []*ClusterLog {
	peers.mu.Lock()
	defer peers.mu.Unlock()
	list := make([]*ClusterLog, 0, len(peers.mu.logs))
	for _, l := range peers.mu.logs {
		list = append(list, l)
	}
	return list
}

// scheduleReconcile queues a log for reconcileLoop.
func (peers *Peers) scheduleReconcile(l *ClusterLog) {
	peers.mu.Lock()
	defer peers.mu.Unlock()
	peers.mu.arrange[l] = true
	wake.Signal(peers.reconcileWake)
}

const (
	// reconcileInterval is the minimum time between two reconciliation passes.
	reconcileInterval = 50 * time.Millisecond
	// reconcileStepWait is how long reconcileLoop waits for one log before it moves on to the next.
	// Reconciling a log can take longer if it has no quorum or its consumers have many
	// unacknowledged messages.
	reconcileStepWait = 500 * time.Millisecond
)

// reconcileLoop runs until the stop channel is closed. For each log that this node leads, it moves
// the replicas and the leadership towards the desired placement. It handles one log at a time, but
// lets a slow step continue in the background.
func (peers *Peers) reconcileLoop(stop <-chan struct{}) {
	peers.runReconciler(stop, (*ClusterLog).reconcile)
}

func (peers *Peers) runReconciler(stop <-chan struct{}, arrange func(*ClusterLog) (done bool)) {
	for {
		select {
		case <-stop:
			return
		case <-peers.reconcileWake:
		}
		peers.mu.Lock()
		work := slices.Collect(maps.Keys(peers.mu.arrange))
		peers.mu.arrange = map[*ClusterLog]bool{}
		peers.mu.Unlock()
		// Reconcile the catalog first. While the catalog has only one replica, losing that
		// replica's node would make it impossible to reconcile any other log.
		slices.SortFunc(work, func(a, b *ClusterLog) int { return cmp.Compare(min(a.group, 1), min(b.group, 1)) })
		for _, l := range work {
			if l.reconciling.Swap(true) { // an earlier pass is still reconciling this log
				peers.scheduleReconcile(l)
				continue
			}
			stepped := make(chan struct{})
			go func() { // exits when the step returns, at the latest when the log is closed
				done := arrange(l)
				l.reconciling.Store(false)
				if !done {
					peers.scheduleReconcile(l)
				}
				close(stepped)
			}()
			select {
			case <-stop:
				return
			case <-stepped:
			case <-time.After(reconcileStepWait):
			}
		}
		select {
		case <-stop:
			return
		case <-time.After(reconcileInterval):
		}
	}
}

// reconcile performs one step towards the log's desired replicas and leader. It reports whether no
// further step is needed.
func (l *ClusterLog) reconcile() (done bool) {
	l.mu.Lock()
	local, want := l.local, l.placement.Replicas()
	leads := l.leader == l.peers.node
	l.mu.Unlock()
	if !leads {
		return true // only the leader reconciles a log
	}
	have := local.Status().Replicas
	if l.mustShedLeadership() {
		// This node should give up the leadership. Schedule another attempt in advance, in case the
		// transfer below fails or no replica is eligible yet.
		l.retryHandover()
		if successor := l.findRelief(have); successor != 0 {
			l.handOver(successor)
			return true
		}
	}
	if l.isSessionShard() && l.peers.hasFlag(l.peers.node, flagMoving) {
		return false
	}
	changes, done := nextChange(have, want, l.peers.node)
	if len(changes) > 0 && l.peers.isSafeChange(have, changes) {
		answers := make(OutcomeChannel, 1)
		if err := local.ChangeMembers(changes, answers); err == nil && <-answers == nil {
			for _, c := range changes {
				if c.Remove {
					l.peers.dismiss(c.Node, l.group, c.Replica)
				}
			}
		}
	}
	if !done {
		if r, stays := l.assignedReplica(); (!stays || r.Learner) && len(changes) == 0 && !l.awaitsPreferredLeader() {
			if successor := l.bestFollower(); successor != 0 && !l.mustDelayMove() {
				l.handOverPaced(successor) // the new leader will remove or demote this replica
			}
		}
		return false
	}
	successor, wait := l.preferredLeader(have)
	if successor != 0 && l.mustDelayMove() {
		return false
	}
	if successor != 0 && !l.handOverPaced(successor) {
		l.retryHandover()
	}
	return !wait
}

// retryHandover reconciles the log again after handoverRetryDelay, unless a retry is pending.
func (l *ClusterLog) retryHandover() {
	if l.retrying.Swap(true) {
		return
	}
	time.AfterFunc(handoverRetryDelay, func() { // fires once, and its goroutine then exits
		l.retrying.Store(false)
		l.peers.scheduleReconcile(l)
	})
}

// isSafeChange reports whether the given membership changes may be proposed now. The catalog places
// replicas without regard to node health, so a change could remove a healthy voter and keep one
// that is down or low on disk space. Such a change must wait if the Raft group would tolerate fewer
// node failures afterwards than it does now.
func (peers *Peers) isSafeChange(have []replog.ReplicaProgress, changes []replog.MemberChange) bool {
	var before, after []uint64
	for _, h := range have {
		c := replog.MemberChange{Member: h.Member}
		if i := slices.IndexFunc(changes, func(c replog.MemberChange) bool { return c.Replica == h.Replica }); i >= 0 {
			c = changes[i]
		}
		if !h.Learner {
			before = append(before, h.Node)
		}
		if !c.Remove && !c.Learner {
			after = append(after, h.Node)
		}
	}
	return peers.assessVoters(after).countSpareNodes() >= min(max(0, peers.assessVoters(before).countSpareNodes()), (len(after)-1)/2)
}

// maxCatchUpLag is the largest lag, in entries, at which a replica may become a voter or the
// leader. A replica can catch up on this many entries almost immediately.
const maxCatchUpLag = 1000

// assignedReplica returns the replica that the catalog assigns to this node, if any.
func (l *ClusterLog) assignedReplica() (r catalog.Replica, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.placement.ReplicaOn(l.peers.node)
}

// nextChange returns the next membership changes that move a Raft group from its current replicas
// (have) towards its desired replicas (want). The done result is true if no work remains. The self
// parameter is the number of the leader's node.
//
// New replicas are added as learners. Once they have caught up, all promotions and removals happen
// in a single change, so that the number of voters stays odd. The leader never removes or demotes
// itself. Instead it transfers leadership after the new replicas have become voters.
func nextChange(have []replog.ReplicaProgress, want []catalog.Replica, self uint64) (changes []replog.MemberChange, done bool) {
	find := func(node uint64) *replog.ReplicaProgress {
		for i := range have {
			if have[i].Node == node {
				return &have[i]
			}
		}
		return nil
	}
	for _, w := range want {
		switch h := find(w.Node); {
		case h == nil:
			changes = append(changes, replog.MemberChange{Member: replog.Member{Replica: w.ID, Node: w.Node, Learner: true}})
		case h.Learner && h.Replica < w.ID:
			// The node has a learner with an older replica ID, left over from an earlier placement.
			// Remove that learner. The node may have skipped the earlier placement and created only
			// the replica with the newer ID, and the old learner would then never catch up.
			return []replog.MemberChange{{Member: h.Member, Remove: true}}, false
		}
	}
	if len(changes) > 0 {
		return changes, false
	}
	done = true
	for _, w := range want {
		h := find(w.Node)
		if h.Learner == w.Learner {
			continue
		}
		if h.Node == self {
			done = false
			continue
		}
		if !w.Learner && (h.Match == 0 || h.Lag > maxCatchUpLag) {
			return nil, false
		}
		changes = append(changes, replog.MemberChange{Member: replog.Member{Replica: h.Replica, Node: w.Node, Learner: w.Learner}})
	}
	for _, h := range have {
		switch {
		case slices.ContainsFunc(want, func(w catalog.Replica) bool { return w.Node == h.Node }):
		case h.Node == self:
			done = false
		default:
			changes = append(changes, replog.MemberChange{Member: h.Member, Remove: true})
		}
	}
	return changes, done && len(changes) == 0
}
