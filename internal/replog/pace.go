package replog

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// Pacing.
//
// With a thousand busy groups a turn costs the same whatever is done in it: nothing of the group
// is in the processor's caches. So while a host has many (Options.PaceFrom), those of them in which
// all is well are paced, and get few turns:
//
//   - Input that changes nothing by itself waits for the next turn: a write that the leader has
//     and nobody else, an answer for what is applied, a write whose answer has left.
//   - One in paceTicks ticks is for them, and goes with a turn that they have anyway.
//   - A leader whose entries are committed sends no heartbeats, nor messages for the commit index.
//   - A leader has one entry on its way, and gathers the next until that is applied or it is full.
//
// Raft gets all that it would get, some of it later, as from a slow network and a slow clock: its
// safety depends on neither. A group that stalls for stallTicks of its own ticks, or has anything
// else to do than to append, is not paced. So what is found by timers (a stuck disk, a silent
// leader, a slow replica) is found about half a second later, and the death of a node as soon.

const (
	paceTicks  = 8
	stallTicks = 3
)

// paceState is what a group knows of its pace. It is written by the worker, and read by others
// under Group.mu while no worker has the group.
type paceState struct {
	on       bool
	answered bool   // of a leader: another replica has more than is applied
	applied  uint64 // at the last tick
	stalled  int    // ticks without an entry applied or, of a follower, a word from its leader
}

// mayPace tells whether nothing is lost by it but a little time, and a tick is sure to come.
func (g *Group) mayPace() bool {
	if !g.host.crowded.Load() || g.prompt || !g.ticking || g.err != nil || g.pace.stalled >= stallTicks || len(g.reads) > 0 {
		return false
	}
	if g.state == raft.StateFollower {
		return g.conf().isVoter(g.lead.Leader)
	}
	if !g.lead.Mine || g.change.running || len(g.deferred) > 0 || len(g.conf().state.Voters) < 2 || g.conf().joint() {
		return false
	}
	well, lacking := true, false
	g.pace.answered = false
	g.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		if id == g.replica {
			return
		}
		g.pace.answered = g.pace.answered || p.Match > g.appliedIndex
		if p.State != tracker.StateReplicate || p.MsgAppFlowPaused || p.Next <= g.store.last || g.sync.behind[id] > 0 {
			well, lacking = well && g.host.isDown(g.nodeOf(id)), true
		}
	})
	return well && (!lacking || g.quorumUp()) && g.raft.BasicStatus().LeadTransferee == raft.None
}

// due tells whether the input is worth a turn. g.mu is held, and no worker has the group.
func (g *Group) due() bool {
	in := &g.mu.in
	switch {
	case len(in.controls) > 0, len(in.frames) > 0 && !g.gathers():
		return true
	case !g.pace.on:
		return in.ticked || len(in.messages)+len(in.written) > 0
	case g.state == raft.StateLeader:
		return g.dueToLeader(in)
	}
	return len(in.messages) > 0 || slices.ContainsFunc(in.written, (*pendingLogWrite).urgent)
}

// dueToLeader is due for a leader that is paced. It applies what it has on its own disk and on
// another, so that the later of the two is worth a turn.
func (g *Group) dueToLeader(in *groupInbox) bool {
	switch {
	case len(in.messages)+len(in.written) == 0:
		return false
	case len(g.unacked) > 0, slices.ContainsFunc(in.written, (*pendingLogWrite).urgent):
		return true
	case len(in.written) > 0 && g.Settings().Mode == ModeLeader:
		return true
	}
	answered := g.pace.answered
	for _, r := range in.messages {
		switch m := r.m; {
		case m.GetTerm() != g.term:
			return true
		case m.GetType() == raftpb.MsgAppResp && !m.GetReject():
			answered = answered || m.GetIndex() > g.appliedIndex
		case m.GetType() != raftpb.MsgHeartbeatResp || len(m.GetContext()) > 0:
			return true
		}
	}
	return answered && (len(in.written) > 0 || g.store.durable > g.appliedIndex)
}

// urgent tells whether another replica waits to hear of a write, or it has failed.
func (w *pendingLogWrite) urgent() bool { return w.awaited || w.err != nil }

// tickRaft lets raft's time pass, and tells whether the group is a paced leader that has got on
// since the last tick. That says all that heartbeats and the check of the quorum are to find out.
func (g *Group) tickRaft() (flows bool) {
	p, leads := &g.pace, g.leads()
	flows, p.applied = g.appliedIndex > p.applied, g.appliedIndex
	if p.stalled++; leads && (flows || g.appliedIndex == g.store.last) {
		p.stalled = 0
	}
	switch {
	case !p.on || !leads:
		g.quiet++
		g.raft.Tick()
		return false
	case !flows:
		g.quiet += paceTicks
		for range heartbeatTicks {
			g.raft.Tick()
		}
	}
	return flows
}
