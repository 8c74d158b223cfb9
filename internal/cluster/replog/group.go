package replog

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Group is the local replica of a replicated log. Its methods are safe for concurrent use.
type Group struct {
	// These fields do not change after creation.
	host           *Host
	id             uint64
	replica        uint64
	machine        StateMachine
	maxCommand     int
	paceFrom       int64 // the group is paced once the host has this many busy groups
	borrows        bool
	hasFlowControl bool
	isCostlyToMove bool
	received       func(Entry)
	ended          chan struct{} // closed when the group has stopped

	// These fields control how the replica uses the disk reserve, the space that is set aside for
	// when the disk is full; see admitAppend.
	reserveShare func(*Group, bool) ReserveShare // immutable
	catchUp      atomic.Pointer[catchUpAllowance]
	admitted     int64 // bytes reserved in this turn; owned by the worker

	// The worker writes these fields, and any goroutine may read them.
	leadership atomic.Pointer[Leadership]
	commit     atomic.Uint64
	applied    atomic.Uint64
	tooFew     atomic.Bool
	voters     atomic.Pointer[publishedVoters]
	missed     atomic.Uint64 // highest index that was committed before it was sent to this voter
	settings   atomic.Pointer[GroupSettings]
	sent       sentEntries

	// mu guards the pending input and the scheduling state. See scheduler.go.
	mu struct {
		sync.Mutex
		run     groupRunState
		in      groupInbox
		spare   groupInbox // empty inbox whose slices are reused
		waiting int        // bytes of proposals that have no outcome yet
		ran     bool       // the group has processed entries since its last tick
		ended   bool
	}

	// These fields are owned by the worker that is running the group.
	raft         *raftCore
	store        *raftStorage
	lead         Leadership // the value last passed to publishLeadership
	term         uint64
	state        raft.StateType
	ready        bool             // this leader has applied the first entry of its term
	dirty        bool             // Raft received input in this turn
	awaitsRelief bool             // see holdsProposals
	appliedIndex uint64           // all entries up to this index are applied
	handedIndex  uint64           // index of the last entry passed to StateMachine.Apply
	writing      *pendingLogWrite // the newest WAL write in progress
	inFlight     []pendingCommandFrame
	numbered     int                 // number of inFlight frames that have been assigned an index
	change       pendingMemberChange // membership change that this leader is carrying out
	// leaving is the membership change that removes this replica. It is not applied until the entry
	// that completes the change (the seal) is committed.
	leaving *raftpb.Entry
	// otherNodes maps replicas that are not in the local membership to their nodes.
	otherNodes map[uint64]uint64
	deferred   []commandFrame // command batches to propose again once Raft or the disk accepts them
	unacked    []pendingAck   // applied entries that must reach more replicas
	sync       inSyncVoters   // the in-sync set; leader only
	growth     logSizeHistory // log growth over time; leader only
	notices    commitNotice   // limits commit index announcements to followers
	pace       paceState      // pacing state, used while the host has many busy groups; see pace.go
	idleTicks  int            // ticks since the group last had pending work
	timeouts   leaderTimeouts // leader only
	election   electionState  // used while the group has no leader
	// successors lists the voters that can take over after this leader has failed; see
	// promptSuccessors.
	successors []uint64
	ticking    bool                // the group is in the host's active set
	reads      []*pendingReadIndex // pending ReadIndex calls
	lastRead   uint64              // ID of the newest ReadIndex call
	err        error               // the error that stopped the group
	snap       snapshotter         // snapshot schedule
	entries    []Entry             // reusable buffer for StateMachine.Apply
	commands   []Command

	catchUps          []catchUpAppend // see withoutCongestion
	appliedSinceCheck int             // bytes; see discardDead
	lastCheck         reclaimCheck    // owned by the caller of Host.DiscardDead
}

// groupInbox holds the input that has arrived since a worker last ran the group.
type groupInbox struct {
	messages []receivedMessage
	frames   []commandFrame
	written  []*pendingLogWrite
	controls []func()
	ticked   bool
}

// receivedMessage is a message and the node that it came from.
type receivedMessage struct {
	node uint64
	from *inboundByteCount
	m    *raftpb.Message
	size int64
}

// newGroup restores a replica from its newest snapshot in the WAL. Later entries are applied by
// Host.Begin; see replay.go.
func newGroup(h *Host, cfg GroupConfig) (*Group, error) {
	r := readers.Get().(*wal.Reader)
	defer readers.Put(r)
	store, env, err := openStorage(h.opt.Log, cfg.ID, r, h.opt.Log.ReadSnapshot)
	if err != nil {
		return nil, err
	}
	g := &Group{
		host: h, id: cfg.ID, replica: cfg.Replica, machine: cfg.Machine, store: store,
		ended: make(chan struct{}), appliedIndex: env.applied,
		maxCommand: h.MaxCommand(), paceFrom: h.choosePaceFrom(cfg.Unpaced, cfg.PacedEarly), borrows: cfg.BorrowsData, reserveShare: cfg.ReserveShare,
		hasFlowControl: cfg.HasFlowControl, isCostlyToMove: cfg.IsCostlyToMove, received: cfg.Received,
	}
	store.g = g
	g.settings.Store(&cfg.Settings)
	g.leadership.Store(&Leadership{})
	if err := g.machine.Restore(machineIndex(env.applied), env.data); err != nil {
		return nil, fmt.Errorf("replog: Raft group %d: failed to restore the state machine: %w", g.id, err)
	}
	g.recordSnapshot(&env, len(env.data))
	g.mu.run = opened
	return g, nil
}

// machineIndex converts a snapshot index to the index passed to StateMachine.Restore. It returns 0
// for a new group, whose initial snapshot holds only the membership.
func machineIndex(i uint64) uint64 {
	if i <= firstIndex {
		return 0
	}
	return i
}

// ID returns the group ID, and Replica returns the ID of this replica.
func (g *Group) ID() uint64      { return g.id }
func (g *Group) Replica() uint64 { return g.replica }

// Leadership returns this replica's current view of the group's leader.
func (g *Group) Leadership() Leadership { return *g.leadership.Load() }

// Applied returns the index up to which the state machine has applied the log. Commit returns the
// highest index known to be committed.
func (g *Group) Applied() uint64 { return g.applied.Load() }
func (g *Group) Commit() uint64  { return g.commit.Load() }

// Settings returns the group's current settings.
func (g *Group) Settings() GroupSettings { return *g.settings.Load() }

// SetSettings replaces the group's settings. The new settings also apply to proposals that are
// already in flight.
func (g *Group) SetSettings(s GroupSettings) {
	g.settings.Store(&s)
	g.control(func() {})
}

// onlyVoter reports whether this replica is the only voter, in which case every entry on its disk
// is committed.
func (g *Group) onlyVoter() bool {
	c := g.conf().state
	return len(c.Voters) == 1 && c.Voters[0] == g.replica && len(c.VotersOutgoing) == 0
}

// campaignIfOnlyVoter elects this replica immediately if it is the only voter.
func (g *Group) campaignIfOnlyVoter() {
	if g.onlyVoter() {
		// Campaign has no effect while a membership change is pending. In that case, a later tick
		// starts the election.
		_ = g.raft.Campaign()
	}
}

// Transfer starts a leadership transfer to another replica. It does nothing unless this replica is
// the leader.
func (g *Group) Transfer(replica uint64) {
	g.control(func() {
		if g.leads() {
			g.raft.TransferLeader(replica)
		}
	})
}

// CanTransferTo reports whether leadership can move to replica without disruption: that replica has
// the whole log, and no proposal is pending.
func (g *Group) CanTransferTo(replica uint64) bool {
	c := make(chan bool, 1)
	g.control(func() {
		ready := false
		if g.leads() && len(g.inFlight)+len(g.unacked)+len(g.deferred) == 0 && !g.change.running {
			g.forEachPeer(func(id uint64, p tracker.Progress) { ready = ready || id == replica && p.Match == g.store.last })
		}
		g.mu.Lock()
		ready = ready && g.mu.waiting == 0
		g.mu.Unlock()
		c <- ready
	})
	if g.host.opt.Manual {
		g.host.Run()
	}
	select {
	case ready := <-c:
		return ready
	case <-g.ended:
		return false
	}
}

func (g *Group) leads() bool { return g.state == raft.StateLeader && g.err == nil }

// Export opens a stream of a DurableMachine's state, which a Transport sends along with a snapshot
// message. It returns nil if the snapshot message already contains the state. The caller must close
// the stream.
func (g *Group) Export() (io.ReadCloser, error) {
	if m, ok := g.machine.(DurableMachine); ok {
		return m.Export()
	}
	return nil, nil
}

// Import reads a stream produced by Export on another replica, and blocks until the state is on
// disk. The caller then passes the snapshot message to Host.Receive.
func (g *Group) Import(from io.Reader) error {
	if m, ok := g.machine.(DurableMachine); ok {
		return m.Import(from)
	}
	return fmt.Errorf("replog: Raft group %d does not support streamed snapshots", g.id)
}

// receive queues a message from another replica. The message is processed the next time a worker
// runs the group.
func (g *Group) receive(r receivedMessage) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.ended {
		return
	}
	// Drop the message if too many are queued. Raft retransmits it.
	const limit = 4096
	if len(g.mu.in.messages) >= limit || r.from.Load() > maxInboundBytes {
		return
	}
	r.from.Add(r.size)
	r.from.total.Add(r.size)
	g.mu.in.messages = append(g.mu.in.messages, r)
	g.wakeIfNeeded()
}

// control schedules f to be called the next time a worker runs the group. If the group has stopped,
// f is discarded.
func (g *Group) control(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.ended {
		return
	}
	g.mu.in.controls = append(g.mu.in.controls, f)
	g.wake()
}

// takeInput removes and returns the pending input. Proposals stay queued if shouldBatch reports
// true. It must be called with g.mu held.
func (g *Group) takeInput() groupInbox {
	in, gathers := g.mu.in, g.shouldBatch()
	g.mu.in, g.mu.spare = g.mu.spare, groupInbox{}
	in.releaseInboundBytes()
	if gathers {
		in.frames, g.mu.in.frames = g.mu.in.frames, in.frames
	}
	return in
}

// releaseInboundBytes subtracts the queued messages from the inbound byte counts of their sending
// nodes.
func (in *groupInbox) releaseInboundBytes() {
	for i := range in.messages {
		in.messages[i].from.Add(-in.messages[i].size)
	}
}

// shouldBatch reports whether new proposals should stay queued to form a larger entry. It returns
// true only while an entry is in flight. The completion of that entry wakes the group, so queued
// proposals never wait forever. It must be called with g.mu held.
func (g *Group) shouldBatch() bool {
	switch {
	case g.holdsProposals():
		return true
	case len(g.inFlight) == 0:
		return false
	case g.awaitsPacedSync():
		return true
	case g.pace.on && len(g.mu.in.frames) <= 1 && g.Settings().Mode != ModeLeader:
		return true
	}
	return g.host.queue.length.Load() >= batchingQueueLength
}

// awaitsPacedSync reports whether the leader's last entry waits for a sync that wal.CommitPacer
// delays. The proposals until then form one entry, which saves each follower the same number of
// messages and syncs. It must be called with g.mu held, and while no worker is running the group.
func (g *Group) awaitsPacedSync() bool {
	return g.host.opt.Log.IsPacing() && g.store.durable < g.store.last && len(g.mu.in.frames) == 1 && !g.pace.on && len(g.conf().nodes) > 1
}

// recycleInbox saves the slices of a processed inbox for reuse. It must be called with g.mu held.
func (g *Group) recycleInbox(in *groupInbox) {
	const limit = 1024 // do not retain large slices after a load spike
	if cap(in.messages)+cap(in.frames)+cap(in.written) > limit {
		return
	}
	clear(in.messages)
	clear(in.frames)
	clear(in.written)
	clear(in.controls)
	g.mu.spare = groupInbox{
		messages: in.messages[:0], frames: in.frames[:0], written: in.written[:0], controls: in.controls[:0],
	}
}

// turn runs the group once on a worker. It processes one batch of input and then handles Raft's
// resulting output.
func (g *Group) turn(in *groupInbox) {
	g.dirty = in.ticked || len(in.messages)+len(in.controls) > 0 || !g.bypassesRaft()
	if g.err == nil {
		for _, w := range in.written {
			g.finishWrite(w)
		}
		if len(in.messages) > 0 {
			g.catchUpRaft(g.store.last)
		}
		for _, r := range g.withinQuota(g.withoutCongestion(in.messages)) {
			if _, ok := g.conf().nodes[r.m.GetFrom()]; !ok {
				g.learnNode(r.m.GetFrom(), r.node)
			}
			g.stepMessage(r.m)
		}
	}
	for _, f := range in.controls {
		f()
	}
	if g.err != nil {
		g.rejectFrames(in.frames, ErrStopped)
		g.promptSuccessors(in)
		return
	}
	if in.ticked {
		g.tick()
	}
	if g.dirty {
		g.syncRaftState()
	}
	g.proposeAll(in.frames)
	if g.store.worthReporting() {
		g.catchUpRaft(g.store.durable)
	}
	for g.err == nil && g.dirty && (g.processReady() || g.proposeNextStep()) {
	}
	if g.err != nil {
		return
	}
	g.acknowledge()
	if len(g.reads) > 0 {
		g.endReads(g.isReadApplied, nil)
	}
	g.snapshotAndCompact()
	if g.dirty {
		g.quiesce(in)
	}
}

// learnNode records which node hosts a replica that is not in the local membership. This is needed
// while that replica or the local one is joining or leaving the group, because the two then have
// different views of the membership.
func (g *Group) learnNode(replica, node uint64) {
	const limit = 16
	if g.otherNodes == nil || len(g.otherNodes) >= limit {
		g.otherNodes = make(map[uint64]uint64)
	}
	g.otherNodes[replica] = node
}

// stepMessage passes a message from another replica to Raft.
func (g *Group) stepMessage(m *raftpb.Message) {
	switch m.GetType() {
	case raftpb.MsgVote, raftpb.MsgPreVote:
		g.stepVote(m)
		return
	case raftpb.MsgApp:
		catchingUp := m.GetCommit() > m.GetIndex()+uint64(len(m.GetEntries()))
		if !g.admitAppend(m, catchingUp) {
			return // drop the message; the leader resends it until there is disk space
		}
		if catchingUp && g.conf().isVoter(g.replica) {
			g.missed.Store(m.GetCommit())
		}
	}
	if m.GetFrom() == g.lead.Leader {
		g.election.early, g.pace.stalled = nil, 0 // the leader is alive
	}
	if g.acceptsMessage(m) {
		_ = g.raft.Step(m) // fails only for replicas that are no longer members
	}
}

// fail stops the group after a disk or state machine error.
func (g *Group) fail(err error) {
	if g.err != nil {
		return
	}
	led := g.leads()
	g.err, g.pace.on = err, false
	g.host.opt.Logger.Error("Raft group stopped after an error", "group", g.id, "err", err)
	g.failPending(ErrStopped, ErrUnknown)
	g.store.dropWindows(allWindows)
	g.endReads(func(*pendingReadIndex) bool { return true }, ErrStopped)
	g.publishLeadership(Leadership{Term: g.term})
	if led {
		g.successors = g.campaignOrder(g.replica)
		g.successors = slices.DeleteFunc(g.successors, func(id uint64) bool { return id == g.replica })
		g.idleTicks = 0
	}
	if len(g.successors) > 0 {
		g.host.activate(g)
	} else {
		g.host.deactivate(g)
	}
	g.host.opt.Broken(err)
}

// failUnreadable handles an entry or snapshot that cannot be read. It stops the group and marks the
// WAL as failed, which stops the whole node. If this is the group's only replica, it must not
// continue with a gap in its log. If there are other replicas, they take over once this node is
// down.
func (g *Group) failUnreadable(err error) {
	g.fail(err)
	g.host.opt.Log.Fail(err)
}

// shutdown stops the group permanently. Queued proposals fail with err, and proposals in flight
// fail with ErrUnknown.
func (g *Group) shutdown(err error) {
	g.mu.Lock()
	if g.mu.ended {
		g.mu.Unlock()
		return
	}
	g.mu.ended = true
	frames := g.mu.in.frames
	g.mu.in.releaseInboundBytes()
	g.mu.in = groupInbox{}
	g.mu.Unlock()
	g.rejectFrames(frames, err)
	if g.err == nil {
		g.err = err
		g.failPending(err, ErrUnknown)
		g.store.dropWindows(allWindows)
		g.publishLeadership(Leadership{Term: g.term})
	}
	g.host.totalTailBytes.Add(-int64(g.snap.bytes))
	g.host.deactivate(g)
	close(g.ended)
}

// send passes a message for another replica to the transport.
func (g *Group) send(m *raftpb.Message) {
	if g.host.opt.Transport == nil {
		return
	}
	if node := g.nodeOf(m.GetTo()); node != 0 {
		g.sent.note(node, m)
		g.host.opt.Transport.Send(node, g.id, m)
	}
}

// publishLeadership makes l visible through Leadership and notifies the state machine, unless l is
// unchanged.
func (g *Group) publishLeadership(l Leadership) {
	if l == g.lead {
		return
	}
	g.lead = l
	g.leadership.Store(&l)
	g.machine.Lead(l)
}

// syncRaftState copies the commit index from Raft and handles any change of role, term or leader.
func (g *Group) syncRaftState() {
	if g.err != nil {
		return // a stopped group has already published that it is not the leader
	}
	s := g.raft.BasicStatus()
	g.commit.Store(max(s.GetCommit(), g.appliedIndex))
	if s.GetTerm() == g.term && s.RaftState == g.state && s.Lead == g.lead.Leader && g.nodeOf(s.Lead) == g.lead.Node {
		return
	}
	if s.GetTerm() != g.term || s.RaftState != raft.StateLeader {
		g.ready, g.timeouts = false, leaderTimeouts{}
		// The next leader may or may not commit the proposals in flight.
		g.failPending(&NotLeaderError{Group: g.id, Leader: s.Lead, Node: g.nodeOf(s.Lead)}, ErrLeadershipLost)
		g.endReads(func(r *pendingReadIndex) bool { return r.quorumCheck }, ErrLeadershipLost)
		g.change = pendingMemberChange{} // the next leader completes the change
		g.sync.reset()
		g.growth = nil
		g.store.dropWindows(allWindows)
		g.tooFew.Store(false)
	}
	g.term, g.state = s.GetTerm(), s.RaftState
	if s.Lead != raft.None {
		g.election = electionState{former: s.Lead, term: s.GetTerm()}
	}
	g.publishLeader(s.Lead)
}

func (g *Group) publishLeader(leader uint64) {
	g.publishLeadership(Leadership{
		Term: g.term, Leader: leader, Node: g.nodeOf(leader),
		Mine: leader == g.replica && g.state == raft.StateLeader && g.ready,
	})
}

// nodeOf returns the node that hosts a replica, or 0 if it is unknown. It falls back to otherNodes
// because a joining replica must respond to the leader before it has received the membership.
func (g *Group) nodeOf(replica uint64) uint64 {
	if node, ok := g.conf().nodes[replica]; ok {
		return node
	}
	return g.otherNodes[replica]
}

func sortGroups(gs []*Group) {
	slices.SortFunc(gs, func(a, b *Group) int { return cmp.Compare(a.id, b.id) })
}

func snapshotStatus(ok bool) raft.SnapshotStatus {
	if ok {
		return raft.SnapshotFinish
	}
	return raft.SnapshotFailure
}

var _ wal.SyncWaiter = (*pendingLogWrite)(nil)
