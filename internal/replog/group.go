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

	"github.com/millrace-mq/millrace/internal/wal"
)

// Group is a replica of a replicated log. Its methods may be called by any
// goroutine.
type Group struct {
	// constant
	host       *Host
	id         uint64
	replica    uint64
	machine    StateMachine
	maxCommand int
	prompt     bool
	borrows    bool
	ended      chan struct{} // closed when the group has stopped

	// shown to others, set by the worker
	shown    atomic.Pointer[Leadership]
	commit   atomic.Uint64
	applied  atomic.Uint64
	tooFew   atomic.Bool
	settings atomic.Pointer[GroupSettings]

	// mu guards the input. See scheduler.go.
	mu struct {
		sync.Mutex
		run     groupRunState
		in      groupInbox
		spare   groupInbox // empty, with its arrays
		waiting int        // bytes proposed and without an outcome
		ran     bool       // with entries, since its last tick
		ended   bool
	}

	// owned by the worker that runs the group
	raft         *raftCore
	store        *raftStorage
	lead         Leadership // as shown
	term         uint64
	state        raft.StateType
	ready        bool             // the first entry of this term is applied
	dirty        bool             // raft got input in this turn
	appliedIndex uint64           // the machine has applied everything up to here
	handedIndex  uint64           // the last entry that the machine was handed to Apply
	writing      *pendingLogWrite // the last one that is under way
	inFlight     []pendingCommandFrame
	numbered     int                 // of inFlight, those whose index is known
	change       pendingMemberChange // of members, that this leader carries out
	leaving      *raftpb.Entry       // the change by which this replica leaves, until it is sealed
	// nodes of replicas that are no members, as far as this one knows
	otherNodes map[uint64]uint64
	deferred   []commandFrame      // waits for raft to take proposals again
	unacked    []pendingAck        // applied, waits for replicas
	sync       inSyncVoters        // which replicas are
	trail      logSizeHistory      // how long the log was when, while this replica leads
	notices    commitNotice        // for followers
	pace       paceState           // while the host has many busy groups
	quiet      int                 // ticks since the last business
	duties     leaderTimeouts      // of a leader
	election   electionState       // of a group that has none
	successors []uint64            // who may lead after this one, which has failed; see stepDown
	ticking    bool                // is among the active
	reads      []*pendingReadIndex // calls of ReadIndex
	lastRead   uint64              // the number of the last one
	err        error               // why the group stopped working
	snap       snapshotter         // when to take the next one
	entries    []Entry             // for reuse
	commands   []Command
}

// groupInbox is what has arrived for a group since a worker last ran it.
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

// newGroup restores a replica from the newest snapshot in the log; see replay.go.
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
		maxCommand: h.MaxCommand(), prompt: cfg.Prompt, borrows: cfg.Borrows,
	}
	store.g = g
	g.settings.Store(&cfg.Settings)
	g.shown.Store(&Leadership{})
	if err := g.machine.Restore(machineIndex(env.applied), env.data); err != nil {
		return nil, fmt.Errorf("replog: group %d: restoring its machine: %w", g.id, err)
	}
	g.tookSnapshot(&env, len(env.data))
	g.mu.run = opened
	return g, nil
}

// machineIndex is what a machine is told of an index: 0 in a new group, whose
// first entry is not the machine's.
func machineIndex(i uint64) uint64 {
	if i <= firstIndex {
		return 0
	}
	return i
}

// ID is the group's number, Replica this replica's.
func (g *Group) ID() uint64      { return g.id }
func (g *Group) Replica() uint64 { return g.replica }

// Leadership tells who leads, as far as this replica knows.
func (g *Group) Leadership() Leadership { return *g.shown.Load() }

// Applied is the index up to which the machine has applied the log, Commit the
// index up to which it is known to be committed.
func (g *Group) Applied() uint64 { return g.applied.Load() }
func (g *Group) Commit() uint64  { return g.commit.Load() }

// Settings are those in force.
func (g *Group) Settings() GroupSettings { return *g.settings.Load() }

// SetSettings changes them; it binds proposals that have no outcome yet, too.
func (g *Group) SetSettings(s GroupSettings) {
	g.settings.Store(&s)
	g.control(func() {})
}

// onlyVoter tells whether what this replica has on its disk is committed: it is the only voter.
func (g *Group) onlyVoter() bool {
	c := g.conf().state
	return len(c.Voters) == 1 && c.Voters[0] == g.replica && len(c.VotersOutgoing) == 0
}

// begin lets a lone voter lead at once.
func (g *Group) begin() {
	if g.onlyVoter() {
		// refused only while a change of members is pending; then the timer does it
		_ = g.raft.Campaign()
	}
}

// Campaign makes this replica stand for election.
func (g *Group) Campaign() {
	g.control(func() { _ = g.raft.Campaign() }) // as in begin
}

// Transfer asks the leader, if this is it, to hand over to another replica.
func (g *Group) Transfer(replica uint64) {
	g.control(func() {
		if g.leads() {
			g.raft.TransferLeader(replica)
		}
	})
}

// Ready tells whether another replica could lead at once, and nobody would notice: it has the whole
// log, and everything that was proposed has its outcome.
func (g *Group) Ready(replica uint64) bool {
	c := make(chan bool, 1)
	g.control(func() {
		ready := false
		if g.leads() && len(g.inFlight)+len(g.unacked)+len(g.deferred) == 0 && !g.change.running {
			g.peers(func(id uint64, p tracker.Progress) { ready = ready || id == replica && p.Match == g.store.last })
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

// Export opens the state that belongs to a snapshot message of this group, for
// a Transport to send beside it; nil if the message has it in it. The caller
// closes it. Import takes it on the other side, and blocks until it is on disk:
// the snapshot message is for Host.Receive afterwards.
func (g *Group) Export() (io.ReadCloser, error) {
	if m, ok := g.machine.(DurableMachine); ok {
		return m.Export()
	}
	return nil, nil
}

// Import: see Export.
func (g *Group) Import(from io.Reader) error {
	if m, ok := g.machine.(DurableMachine); ok {
		return m.Import(from)
	}
	return fmt.Errorf("replog: group %d has its state in its snapshots", g.id)
}

// receive takes a message from another replica.
func (g *Group) receive(r receivedMessage) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.ended {
		return
	}
	// Who floods a slow replica is cut off: raft sends it again.
	const most = 4096
	if len(g.mu.in.messages) >= most || r.from.Load() > inboundBytes {
		return
	}
	r.from.Add(r.size)
	g.mu.in.messages = append(g.mu.in.messages, r)
	g.offer()
}

// control runs f in the next turn, or at once if the group has ended.
func (g *Group) control(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.ended {
		return
	}
	g.mu.in.controls = append(g.mu.in.controls, f)
	g.wake()
}

// takeInput takes what there is. g.mu is held.
func (g *Group) takeInput() groupInbox {
	in, gathers := g.mu.in, g.gathers()
	g.mu.in, g.mu.spare = g.mu.spare, groupInbox{}
	in.leaveInbound()
	if gathers {
		in.frames, g.mu.in.frames = g.mu.in.frames, in.frames
	}
	return in
}

// leaveInbound gives back the room that messages took while they waited.
func (in *groupInbox) leaveInbound() {
	for i := range in.messages {
		in.messages[i].from.Add(-in.messages[i].size)
	}
}

// gathers says whether proposals stay where they are for now. What is on its
// way has an outcome sooner or later, and the turn that brings it takes them. g.mu is held.
func (g *Group) gathers() bool {
	switch {
	case len(g.inFlight) == 0:
		return false
	case g.pace.on && len(g.mu.in.frames) <= 1 && g.Settings().Mode != ModeLeader:
		return true
	}
	return g.host.queue.length.Load() >= crowd
}

// giveBack keeps the arrays of an input that was worked on. g.mu is held.
func (g *Group) giveBack(in *groupInbox) {
	const most = 1024 // a group that was busy once keeps no large arrays
	if cap(in.messages)+cap(in.frames)+cap(in.written) > most {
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

// turn works on input, then on what raft makes of it.
func (g *Group) turn(in *groupInbox) {
	g.dirty = in.ticked || len(in.messages)+len(in.controls) > 0 || !g.bypassesRaft()
	if g.err == nil {
		for _, w := range in.written {
			g.written(w)
		}
		if len(in.messages) > 0 {
			g.catchUpRaft(g.store.last)
		}
		for _, r := range g.withinQuota(in.messages) {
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
		g.refuseFrames(in.frames, ErrStopped)
		g.stepDown(in)
		return
	}
	if in.ticked {
		g.tick()
	}
	if g.dirty {
		g.noteState()
	}
	g.proposeAll(in.frames)
	if g.store.worthReporting() {
		g.catchUpRaft(g.store.durable)
	}
	for g.err == nil && g.dirty && (g.work() || g.goOn()) {
	}
	if g.err != nil {
		return
	}
	g.acknowledge()
	if len(g.reads) > 0 {
		g.endReads(g.hasRead, nil)
	}
	g.upkeep()
	if g.dirty {
		g.quiesce(in)
	}
}

// learnNode remembers where a replica is that is no member here. One of the two has just
// joined, and does not know it yet, or leaves.
func (g *Group) learnNode(replica, node uint64) {
	const most = 16
	if g.otherNodes == nil || len(g.otherNodes) >= most {
		g.otherNodes = make(map[uint64]uint64)
	}
	g.otherNodes[replica] = node
}

// stepMessage hands a message from another replica to raft.
func (g *Group) stepMessage(m *raftpb.Message) {
	switch m.GetType() {
	case raftpb.MsgVote, raftpb.MsgPreVote:
		g.stepVote(m)
		return
	case raftpb.MsgApp:
		if g.host.opt.Log.Full() {
			return // sent again when there is room
		}
	}
	if m.GetFrom() == g.lead.Leader {
		g.election.early, g.pace.stalled = nil, 0 // it lives
	}
	if g.takesRead(m) {
		_ = g.raft.Step(m) // errors are for messages of replicas that are no members any more
	}
}

// fail stops the group after an error of its disk or machine.
func (g *Group) fail(err error) {
	if g.err != nil {
		return
	}
	led := g.leads()
	g.err, g.pace.on = err, false
	g.host.opt.Logger.Error("group stopped", "group", g.id, "err", err)
	g.abandon(ErrStopped, ErrUnknown)
	g.store.dropWindows(allWindows)
	g.endReads(func(*pendingReadIndex) bool { return true }, ErrStopped)
	g.show(Leadership{Term: g.term})
	if led {
		g.successors = g.line(g.replica)
		g.successors = slices.DeleteFunc(g.successors, func(id uint64) bool { return id == g.replica })
		g.quiet = 0
	}
	if len(g.successors) > 0 {
		g.host.activate(g)
	} else {
		g.host.deactivate(g)
	}
	g.host.opt.Broken(err)
}

// unreadable stops the group, and the log with the whole node: who is alone must
// not go on with a hole, and who is not is replaced when its node is gone.
func (g *Group) unreadable(err error) {
	g.fail(err)
	g.host.opt.Log.Fail(err)
}

// end stops the group for good.
func (g *Group) end(err error) {
	g.mu.Lock()
	if g.mu.ended {
		g.mu.Unlock()
		return
	}
	g.mu.ended = true
	frames := g.mu.in.frames
	g.mu.in.leaveInbound()
	g.mu.in = groupInbox{}
	g.mu.Unlock()
	g.refuseFrames(frames, err)
	if g.err == nil {
		g.err = err
		g.abandon(err, ErrUnknown)
		g.store.dropWindows(allWindows)
		g.show(Leadership{Term: g.term})
	}
	g.host.tails.Add(-int64(g.snap.bytes))
	g.host.deactivate(g)
	close(g.ended)
}

// send hands messages for other replicas to the transport.
func (g *Group) send(m *raftpb.Message) {
	if g.host.opt.Transport == nil {
		return
	}
	if node := g.nodeOf(m.GetTo()); node != 0 {
		g.host.opt.Transport.Send(node, g.id, m)
	}
}

// show tells the machine and everyone else who leads.
func (g *Group) show(l Leadership) {
	if l == g.lead {
		return
	}
	g.lead = l
	g.shown.Store(&l)
	g.machine.Lead(l)
}

// noteState follows a change of raft's role or term.
func (g *Group) noteState() {
	if g.err != nil {
		return // it has said that it leads no longer
	}
	s := g.raft.BasicStatus()
	g.commit.Store(max(s.GetCommit(), g.appliedIndex))
	if s.GetTerm() == g.term && s.RaftState == g.state && s.Lead == g.lead.Leader && g.nodeOf(s.Lead) == g.lead.Node {
		return
	}
	if s.GetTerm() != g.term || s.RaftState != raft.StateLeader {
		g.ready, g.duties = false, leaderTimeouts{}
		// Whatever is on its way may be committed by the next leader, or not.
		g.abandon(&NotLeaderError{Group: g.id, Leader: s.Lead, Node: g.nodeOf(s.Lead)}, ErrLeadershipLost)
		g.endReads(func(r *pendingReadIndex) bool { return r.quorumCheck }, ErrLeadershipLost)
		g.change = pendingMemberChange{} // the next leader does the rest
		g.sync.forget()
		g.trail = nil
		g.store.dropWindows(allWindows)
		g.tooFew.Store(false)
	}
	g.term, g.state = s.GetTerm(), s.RaftState
	if s.Lead != raft.None {
		g.election = electionState{former: s.Lead, term: s.GetTerm()}
	}
	g.showRole(s.Lead)
}

func (g *Group) showRole(leader uint64) {
	g.show(Leadership{
		Term: g.term, Leader: leader, Node: g.nodeOf(leader),
		Mine: leader == g.replica && g.state == raft.StateLeader && g.ready,
	})
}

// nodeOf gives the node of a replica. One that joins knows its leader before it knows the members.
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
