package replog

import (
	"encoding/binary"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/confchange"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
	"google.golang.org/protobuf/proto"

	"github.com/millrace-mq/millrace/internal/wire"
)

// Changes of the members.
//
// Raft changes the members when the entry that says so is applied. Where several
// voters change at once there are two entries: one from which on the old and the
// new ones must both agree, and one that leaves this joint membership.
//
// A replica that restarts must not fall back to members of before: alone or with
// others who have left it could elect itself. Two things see to that.
//
//   - A leader proposes a change only when it has applied the one before. So who
//     finds a change in its log knows that all earlier ones were decided, whatever
//     its disk says of the commit index. See Group.replay.
//   - The last change is sealed: its leader proposes another entry behind it, and
//     whoever writes that writes the commit index with it. Only when the seal is
//     committed is the change done, and the replicas that have left may be removed.
//
// A replica that leaves does not apply that before it is sealed. Until then it may be
// the only one that knows how far the others can go, and must be able to lead them
// there. A leader hands over then, and nothing depends on whether its last message
// arrives.

// MemberChange adds a replica, promotes a learner, or removes one.
type MemberChange struct {
	Member
	Remove bool
}

// pendingMemberChange is a change of members that this leader carries out.
type pendingMemberChange struct {
	running bool       // it is proposed and not done
	who     []Proposer // told when it is done; set when it is applied
	joint   bool       // it is to be proposed to leave the joint membership
	open    bool       // the seal is to be proposed
}

// resumeChange has a new leader end what others began, when it has applied all that they said.
func (g *Group) resumeChange() {
	if g.store.changed > 0 {
		g.change.running = true
		g.nextStep()
	}
}

// nextStep decides what is to be proposed after a change was applied.
func (g *Group) nextStep() {
	g.change.joint = g.conf().joint() && g.leaving == nil
	g.change.open = !g.change.joint
}

// ChangeMembers proposes a change of the members, one replica at a time or
// several at once (then by a joint membership). The Proposer is told when it is
// done: then replicas that were removed are not needed any more, also if everybody
// loses power. Only the leader can, and only one change at a time: else it is ErrBusy.
// A leader may remove itself, and hands over to another one. ErrNoChange is the answer
// to a change that is none, or would leave no voter.
func (g *Group) ChangeMembers(changes []MemberChange, p Proposer) error {
	cc := &raftpb.ConfChangeV2{}
	var ctx []byte
	for _, c := range changes {
		t := raftpb.ConfChangeAddNode
		switch {
		case c.Remove:
			t = raftpb.ConfChangeRemoveNode
		case c.Learner:
			t = raftpb.ConfChangeAddLearnerNode
		}
		cc.Changes = append(cc.Changes, &raftpb.ConfChangeSingle{Type: t.Enum(), NodeId: new(c.Replica)})
		if !c.Remove {
			ctx = binary.AppendUvarint(binary.AppendUvarint(ctx, c.Replica), c.Node)
		}
	}
	cc.Context = ctx
	if l := g.Leadership(); !l.Mine {
		return &NotLeaderError{Group: g.id, Leader: l.Leader, Node: l.Node}
	}
	g.control(func() {
		if err := g.proposeChange(cc, p); err != nil {
			g.refuseFrames([]commandFrame{{who: []Proposer{p}}}, err)
		}
	})
	return nil
}

func (g *Group) proposeChange(cc *raftpb.ConfChangeV2, p Proposer) error {
	switch {
	case !g.leads():
		return &NotLeaderError{Group: g.id, Leader: g.lead.Leader, Node: g.lead.Node}
	case g.change.running || g.conf().joint():
		return ErrBusy
	}
	next, err := g.conf().after(cc)
	if err != nil {
		return err
	}
	if len(cc.Changes) > 1 || !slices.Contains(next.Voters, g.replica) {
		// Raft would leave it by itself, but not while it hands over.
		cc.Transition = raftpb.ConfChangeTransitionJointExplicit.Enum()
	}
	data, err := proto.Marshal(cc)
	if err != nil {
		return err
	}
	if g.step([]commandFrame{{data: data, who: []Proposer{p}, typ: raftpb.EntryConfChangeV2}}) != nil {
		return ErrBusy
	}
	g.change.running = true
	return nil
}

// after gives the membership that a change leads to. A change that raft cannot make
// would end every replica that applies it.
func (c *memberConfig) after(cc *raftpb.ConfChangeV2) (*raftpb.ConfState, error) {
	if len(cc.GetChanges()) == 0 {
		return nil, fmt.Errorf("%w: it is empty", ErrNoChange)
	}
	changer := confchange.Changer{Tracker: tracker.MakeProgressTracker(1, 0)}
	var err error
	if changer.Tracker.Config, changer.Tracker.Progress, err = confchange.Restore(changer, c.state); err == nil {
		changer.Tracker.Config, changer.Tracker.Progress, err = changer.EnterJoint(false, cc.GetChanges()...)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoChange, err)
	}
	return changer.Tracker.ConfState(), nil
}

// goOn proposes what comes next in a change, after what was applied, and tells whether
// there was anything.
func (g *Group) goOn() bool {
	c := &g.change
	switch {
	case !g.leads():
		return false
	case c.joint:
		c.joint = false
		g.leaveJoint()
		return true
	case c.open && g.step([]commandFrame{{data: append(takeBuffer(), frameVersion), who: c.who}}) == nil:
		c.open, c.who = false, nil
		return true
	}
	return false // a tick tries again
}

// leaveJoint proposes to leave a joint membership, if that was not done.
func (g *Group) leaveJoint() {
	if g.leaving != nil {
		return // that is decided
	}
	e := &raftpb.Entry{Type: raftpb.EntryConfChangeV2.Enum()}
	// a tick tries again
	_ = g.raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(g.replica), Entries: []*raftpb.Entry{e}})
}

// sealed ends a change, as the entry behind it is committed.
func (g *Group) sealed(e *raftpb.Entry) bool {
	if p, ok := g.takeApplied(e.GetIndex(), e.GetTerm()); ok {
		p.tell(Outcome{Index: p.index, Term: p.term})
	}
	g.change, g.store.changed = pendingMemberChange{}, 0
	if g.leaving == nil {
		return true
	}
	if g.leads() {
		g.handOver(e.GetIndex())
	}
	return g.leave()
}

// handOver has the next voter in turn stand for election that has the log up to an index.
func (g *Group) handOver(index uint64) {
	has := make(map[uint64]bool)
	g.peers(func(id uint64, p tracker.Progress) { has[id] = p.Match >= index })
	for _, id := range g.line(g.replica) {
		if has[id] {
			g.send(g.timeoutNow(id))
			return
		}
	}
}

// leave applies the change by which this replica leaves.
func (g *Group) leave() bool {
	e := g.leaving
	g.leaving = nil
	cc, err := decodeChange(e)
	if err == nil {
		g.setMembers(e.GetIndex(), cc)
	}
	return g.checkEntry(e, err)
}

// applyConfChange applies a change of the members. Those that the snapshot knew
// from which the replica started are passed over, as the machine passes over
// entries: raft was told the newest members, not those at the base of the log.
func (g *Group) applyConfChange(e *raftpb.Entry) bool {
	g.appliedIndex = max(g.appliedIndex, e.GetIndex())
	if e.GetIndex() <= g.conf().index {
		return true
	}
	cc, err := decodeChange(e)
	// another change has followed, so that one is known
	if !g.checkEntry(e, err) || g.leaving != nil && !g.leave() {
		return false
	}
	if p, ok := g.takeApplied(e.GetIndex(), e.GetTerm()); ok {
		g.change.who = p.who
	}
	if g.leavesBy(cc) {
		g.leaving = e
	} else {
		g.setMembers(e.GetIndex(), cc)
	}
	if g.leads() {
		g.change.running = true
		g.nextStep()
	}
	return true
}

// checkEntry stops the group after an entry that cannot be decoded.
func (g *Group) checkEntry(e *raftpb.Entry, err error) bool {
	if err != nil {
		g.fail(fmt.Errorf("group %d, entry %d: %w", g.id, e.GetIndex(), err))
	}
	return err == nil
}

// setMembers changes the members as an entry says.
func (g *Group) setMembers(index uint64, cc *raftpb.ConfChangeV2) {
	old := g.conf().nodes
	g.store.conf = g.conf().change(index, g.raft.ApplyConfChange(cc), added(cc))
	for replica, node := range old {
		if g.conf().nodes[replica] == 0 {
			g.learnNode(replica, node) // it may lead until it knows that this was heard
		}
	}
	g.sync.forget()
	g.snap.due = true // so that a restart knows the members early
}

// withoutMe gives a snapshot of this replica, which leaves, the members that all others have by
// now. Whoever starts with those of before, and is sent another snapshot of the same entry by the
// next leader, would keep them: a log has one snapshot for an index.
func (g *Group) withoutMe(env *snapshotEnvelope) ([]byte, error) {
	cc, err := decodeChange(g.leaving)
	if err != nil {
		return nil, err
	}
	state, err := env.conf.with(cc)
	if err != nil {
		return nil, err
	}
	env.conf, env.reapplyFrom = env.conf.change(g.leaving.GetIndex(), state, added(cc)), 0
	return env.append(nil)
}

// with gives the membership that raft makes of a change.
func (c *memberConfig) with(cc *raftpb.ConfChangeV2) (*raftpb.ConfState, error) {
	changer := confchange.Changer{Tracker: tracker.MakeProgressTracker(1, 0)}
	var err error
	t := &changer.Tracker
	if t.Config, t.Progress, err = confchange.Restore(changer, c.state); err != nil {
		return nil, err
	}
	if auto, joint := cc.EnterJoint(); cc.LeaveJoint() {
		t.Config, t.Progress, err = changer.LeaveJoint()
	} else if joint {
		t.Config, t.Progress, err = changer.EnterJoint(auto, cc.GetChanges()...)
	} else {
		t.Config, t.Progress, err = changer.Simple(cc.GetChanges()...)
	}
	return t.ConfState(), err
}

// added gives the nodes of the replicas that a change adds.
func added(cc *raftpb.ConfChangeV2) map[uint64]uint64 {
	nodes := make(map[uint64]uint64)
	for d := (wire.Decoder{Rest: cc.GetContext()}); len(d.Rest) > 0 && !d.Bad; {
		r := d.Uvarint()
		nodes[r] = d.Uvarint()
	}
	return nodes
}

func decodeChange(e *raftpb.Entry) (*raftpb.ConfChangeV2, error) {
	if e.GetType() == raftpb.EntryConfChange {
		v1 := &raftpb.ConfChange{}
		err := proto.Unmarshal(e.GetData(), v1)
		return v1.AsV2(), err
	}
	v2 := &raftpb.ConfChangeV2{}
	return v2, proto.Unmarshal(e.GetData(), v2)
}

// leavesBy tells whether this replica ceases to be a voter by a change.
func (g *Group) leavesBy(cc *raftpb.ConfChangeV2) bool {
	if cc.LeaveJoint() {
		// raft would leave again
		return !slices.Contains(g.conf().state.Voters, g.replica) && !g.conf().state.GetAutoLeave()
	}
	if _, joint := cc.EnterJoint(); joint {
		return false
	}
	next, err := g.conf().after(cc)
	return err == nil && !slices.Contains(next.Voters, g.replica)
}
