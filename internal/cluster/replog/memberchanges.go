package replog

import (
	"encoding/binary"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/confchange"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
	"google.golang.org/protobuf/proto"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// Membership changes.
//
// Raft changes the membership when the entry with the change is applied. Changing several voters at
// once takes two entries. The first enters a joint configuration, in which both the old and the new
// voters need a majority. The second leaves it.
//
// A replica must not revert to an earlier membership after a restart, or it could elect itself,
// alone or with votes from removed replicas. Two rules prevent this:
//
//   - A leader proposes a change only after it has applied the previous one. So a replica that
//     finds a change in its log can treat all earlier changes as committed, regardless of its
//     stored commit index. See Group.replay.
//   - The last change is sealed: the leader proposes one more entry, the seal, and each replica
//     writes the commit index together with that entry. The change is complete only when the seal
//     is committed. Only then may the removed replicas be deleted.
//
// A replica does not apply its own removal until the change is sealed. The replica must remain able
// to lead until then, because it may be the only one that has the current commit index. A removed
// leader transfers leadership after the seal. Correctness does not depend on the delivery of the
// message that starts this transfer.

// MemberChange adds a replica, promotes a learner or removes a replica.
type MemberChange struct {
	Member
	Remove bool
}

// pendingMemberChange tracks the membership change that this leader is carrying out.
type pendingMemberChange struct {
	running   bool       // the change is proposed but not complete
	proposers []Proposer // notified on completion; set when the change is applied
	joint     bool       // the next step is to leave the joint configuration
	// The next step is to propose the seal, the entry that completes the change.
	needsSeal bool
}

// resumeChange continues a membership change that an earlier leader started. A new leader calls it
// after applying all entries of earlier terms.
func (g *Group) resumeChange() {
	if g.store.changed > 0 {
		g.change.running = true
		g.nextStep()
	}
}

// nextStep selects what to propose after a membership change is applied. This is either the exit
// from the joint configuration or the seal, the entry that completes the change.
func (g *Group) nextStep() {
	g.change.joint = g.conf().joint() && g.leaving == nil
	g.change.needsSeal = !g.change.joint
}

// ChangeMembers proposes a membership change. A change of several replicas at once uses joint
// consensus. p is notified when the change is complete. From then on the removed replicas are not
// needed, even if all nodes lose power. A leader may remove itself, and then transfers leadership.
//
// It must be called on the leader. The outcome is ErrBusy if another change is in progress, and
// ErrNoChange if the change is empty or would leave no voter.
func (g *Group) ChangeMembers(changes []MemberChange, p Proposer) error {
	cc := newConfChange(changes)
	if l := g.Leadership(); !l.Mine {
		return &NotLeaderError{Group: g.id, Leader: l.Leader, Node: l.Node}
	}
	g.control(func() {
		if err := g.proposeChange(cc, p); err != nil {
			g.rejectFrames([]commandFrame{{proposers: []Proposer{p}}}, err)
		}
	})
	return nil
}

// newConfChange converts changes to Raft's form. The Context field of the result holds the replica
// and node IDs of the added replicas; addedNodes decodes it.
func newConfChange(changes []MemberChange) *raftpb.ConfChangeV2 {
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
	return cc
}

func (g *Group) proposeChange(cc *raftpb.ConfChangeV2, p Proposer) error {
	switch {
	case !g.leads():
		return &NotLeaderError{Group: g.id, Leader: g.lead.Leader, Node: g.lead.Node}
	case g.change.running || g.conf().joint():
		return ErrBusy
	}
	next, err := g.conf().validateChange(cc)
	if err != nil {
		return err
	}
	if len(cc.Changes) > 1 || !slices.Contains(next.Voters, g.replica) {
		// Use a joint configuration that the leader must leave with an explicit proposal. Raft's
		// automatic exit does not happen during a leadership transfer.
		cc.Transition = raftpb.ConfChangeTransitionJointExplicit.Enum()
	}
	data, err := proto.Marshal(cc)
	if err != nil {
		return err
	}
	if g.proposeFrames([]commandFrame{{data: data, proposers: []Proposer{p}, typ: raftpb.EntryConfChangeV2}}) != nil {
		return ErrBusy
	}
	g.change.running = true
	return nil
}

// validateChange returns the membership that cc would produce, or ErrNoChange if Raft cannot apply
// cc. An invalid change must never be proposed, because it would crash every replica that applies
// it.
func (c *memberConfig) validateChange(cc *raftpb.ConfChangeV2) (*raftpb.ConfState, error) {
	if len(cc.GetChanges()) == 0 {
		return nil, fmt.Errorf("%w: no replicas to add or remove", ErrNoChange)
	}
	changer := confchange.Changer{Tracker: tracker.MakeProgressTracker(1, 0)}
	var err error
	changer.Tracker.Config, changer.Tracker.Progress, err = confchange.Restore(changer, c.state)
	if err == nil {
		changer.Tracker.Config, changer.Tracker.Progress, err = changer.EnterJoint(false, cc.GetChanges()...)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoChange, err)
	}
	return changer.Tracker.ConfState(), nil
}

// proposeNextStep proposes the next entry of a membership change in progress, and reports whether
// it did.
func (g *Group) proposeNextStep() bool {
	c := &g.change
	switch {
	case !g.leads():
		return false
	case c.joint:
		c.joint = false
		g.leaveJoint()
		return true
	case c.needsSeal && g.proposeFrames([]commandFrame{{data: append(getBuffer(), frameVersion), proposers: c.proposers}}) == nil:
		c.needsSeal, c.proposers = false, nil
		return true
	}
	return false // a failed proposal is retried on the next tick
}

// leaveJoint proposes leaving the joint configuration, unless that entry is already committed.
func (g *Group) leaveJoint() {
	if g.leaving != nil {
		return // the exit is already committed, and is applied when the change completes
	}
	e := &raftpb.Entry{Type: raftpb.EntryConfChangeV2.Enum()}
	// If this fails, a later tick retries.
	_ = g.raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(g.replica), Entries: []*raftpb.Entry{e}})
}

// applySeal handles the committed seal e, the entry that completes a membership change. If the
// change removes this replica, the removal takes effect now. It returns false if the group has
// failed.
func (g *Group) applySeal(e *raftpb.Entry) bool {
	if p, ok := g.popInFlight(e.GetIndex(), e.GetTerm()); ok {
		p.notifyProposers(Outcome{Index: p.index, Term: p.term})
	}
	g.change, g.store.changed = pendingMemberChange{}, 0
	if g.leaving == nil {
		return true
	}
	if g.leads() {
		g.handOver(e.GetIndex())
	}
	return g.applyOwnRemoval()
}

// handOver transfers leadership away from a leader that is being removed. It sends MsgTimeoutNow to
// the first voter in campaign order whose log reaches index.
func (g *Group) handOver(index uint64) {
	has := make(map[uint64]bool)
	g.forEachPeer(func(id uint64, p tracker.Progress) { has[id] = p.Match >= index })
	for _, id := range g.campaignOrder(g.replica) {
		if has[id] {
			g.send(g.timeoutNow(id))
			return
		}
	}
}

// applyOwnRemoval applies the deferred change that removes this replica from the voters.
func (g *Group) applyOwnRemoval() bool {
	e := g.leaving
	g.leaving = nil
	cc, err := decodeChange(e)
	if err == nil {
		g.setMembers(e.GetIndex(), cc)
	}
	return g.checkEntry(e, err)
}

// applyConfChange applies a membership change, unless the replica's snapshot already includes it.
// Such a change can reach this method because Raft may still deliver log entries that are older
// than the snapshot. Raft does not need it, because it was initialized with the snapshot's
// membership.
func (g *Group) applyConfChange(e *raftpb.Entry) bool {
	g.appliedIndex = max(g.appliedIndex, e.GetIndex())
	if e.GetIndex() <= g.conf().index {
		return true
	}
	cc, err := decodeChange(e)
	// If this replica's own removal is still deferred, apply it first. A later membership change
	// proves that the removal is committed.
	if !g.checkEntry(e, err) || g.leaving != nil && !g.applyOwnRemoval() {
		return false
	}
	if p, ok := g.popInFlight(e.GetIndex(), e.GetTerm()); ok {
		g.change.proposers = p.proposers
	}
	if g.removesSelf(cc) {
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

// checkEntry reports whether err, the result of decoding the entry e, is nil. If err is not nil,
// checkEntry stops the group.
func (g *Group) checkEntry(e *raftpb.Entry, err error) bool {
	if err != nil {
		g.fail(fmt.Errorf("replog: Raft group %d, entry %d: %w", g.id, e.GetIndex(), err))
	}
	return err == nil
}

// setMembers applies the membership change cc from the entry at index.
func (g *Group) setMembers(index uint64, cc *raftpb.ConfChangeV2) {
	old := g.conf().nodes
	g.store.conf = g.conf().next(index, g.raft.ApplyConfChange(cc), addedNodes(cc))
	for replica, node := range old {
		if g.conf().nodes[replica] == 0 {
			// Remember the node of each removed replica, because a removed leader may keep leading
			// until the change is acknowledged.
			g.learnNode(replica, node)
		}
	}
	g.sync.reset()
	g.snap.due = true // take a snapshot, so that a restart finds the new membership in it
}

// encodeWithOwnRemoval encodes the snapshot env as if this replica's deferred removal were already
// applied, so that the snapshot's membership matches that of the other replicas.
//
// A follower must not receive a snapshot with the old membership, because the mistake could not be
// corrected. The WAL stores only one snapshot per index, so the next leader could not replace that
// snapshot.
func (g *Group) encodeWithOwnRemoval(env *snapshotEnvelope) ([]byte, error) {
	cc, err := decodeChange(g.leaving)
	if err != nil {
		return nil, err
	}
	state, err := env.conf.confStateAfter(cc)
	if err != nil {
		return nil, err
	}
	env.conf, env.reapplyFrom = env.conf.next(g.leaving.GetIndex(), state, addedNodes(cc)), 0
	return env.append(nil)
}

// confStateAfter returns the membership that Raft computes when it applies cc.
func (c *memberConfig) confStateAfter(cc *raftpb.ConfChangeV2) (*raftpb.ConfState, error) {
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

// addedNodes maps each replica that cc adds to its node.
func addedNodes(cc *raftpb.ConfChangeV2) map[uint64]uint64 {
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

// removesSelf reports whether cc removes this replica from the voters.
func (g *Group) removesSelf(cc *raftpb.ConfChangeV2) bool {
	if cc.LeaveJoint() {
		// cc leaves the joint configuration. If AutoLeave is set, return false so that the caller
		// applies cc at once. Raft proposes such an exit by itself, and would propose it a second
		// time if cc were deferred.
		return !slices.Contains(g.conf().state.Voters, g.replica) && !g.conf().state.GetAutoLeave()
	}
	if _, joint := cc.EnterJoint(); joint {
		return false
	}
	next, err := g.conf().validateChange(cc)
	return err == nil && !slices.Contains(next.Voters, g.replica)
}
