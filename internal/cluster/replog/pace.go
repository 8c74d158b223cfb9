package replog

import (
	"math"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// Pacing.
//
// A turn is one run of a group on a worker. With a thousand busy groups, the cost of a turn is
// dominated by CPU cache misses and barely depends on the work done. So while a host has at least
// Options.PaceFrom busy groups, the healthy ones are paced and get fewer turns:
//
//   - Input that does not by itself let the group make progress waits for the next turn. For
//     example, a leader gets no turn for syncing an entry that no follower has stored yet, or for a
//     response about an entry that is already applied. A follower gets no turn for a completed
//     write whose response was already sent.
//   - A paced group receives only one tick out of every paceTicks, and handles that tick during a
//     turn that the group would run anyway.
//   - A leader that is committing entries sends no heartbeats or commit index announcements.
//   - A leader keeps one entry in flight. It collects new proposals in a batch until that entry is
//     applied or the batch is full.
//
// Raft receives the same input as without pacing, only later, as if the network and the clock were
// slow. Raft's safety does not depend on the speed of either. Pacing stops if a group receives
// stallTicks ticks without making progress, or has any work other than appending. Timers therefore
// still detect a stuck disk, a silent leader or a slow replica, but about half a second later than
// without pacing. Detection of node failures is not delayed.

const (
	paceTicks     = 8
	stallTicks    = 3
	earlyPaceFrom = 8 // see GroupConfig.PacedEarly
)

// choosePaceFrom returns how many busy groups the host must have before a group is paced.
func (h *Host) choosePaceFrom(never, early bool) int64 {
	switch {
	case never:
		return math.MaxInt64
	case early:
		return int64(min(earlyPaceFrom, h.opt.PaceFrom))
	}
	return int64(h.opt.PaceFrom)
}

// paceState is a group's pacing state. The worker writes it. Other goroutines may read it with
// Group.mu held while no worker is running the group.
type paceState struct {
	on       bool
	answered bool   // leader only: a follower has acknowledged an entry that is not yet applied
	applied  uint64 // applied index at the last tick
	// stalled counts the consecutive ticks without progress. Progress is an applied entry on a
	// leader, and a message from the leader on a follower.
	stalled int
}

// mayPace reports whether the group can be paced, that is, run less often. The group must be
// healthy, so that pacing adds only a short delay. The group must also be certain to receive
// another tick, so that postponed input is eventually processed.
func (g *Group) mayPace() bool {
	if g.host.busyGroups.Load() < g.paceFrom || !g.ticking || g.err != nil || g.pace.stalled >= stallTicks || len(g.reads) > 0 {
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

// needsTurn reports whether the pending input justifies running the group. It must be called with
// g.mu held and while no worker is running the group.
func (g *Group) needsTurn() bool {
	in := &g.mu.in
	switch {
	case len(in.controls) > 0, len(in.frames) > 0 && !g.shouldBatch():
		return true
	case !g.pace.on:
		return in.ticked || len(in.messages)+len(in.written) > 0
	case g.state == raft.StateLeader:
		return g.pacedLeaderNeedsTurn(in)
	}
	return len(in.messages) > 0 || slices.ContainsFunc(in.written, (*pendingLogWrite).urgent)
}

// pacedLeaderNeedsTurn implements needsTurn for a paced leader. An entry can be applied only after
// two events: the leader has synced it, and a follower has acknowledged it. The group therefore
// needs to run only after the later of the two.
func (g *Group) pacedLeaderNeedsTurn(in *groupInbox) bool {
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

// urgent reports whether the write failed or has responses that another replica is waiting for.
func (w *pendingLogWrite) urgent() bool { return w.awaited || w.err != nil }

// tickRaft advances Raft's logical clock. It reports whether the group is a paced leader that has
// applied entries since the last tick. In that case Raft is not ticked, because the progress makes
// heartbeats and quorum checks unnecessary.
func (g *Group) tickRaft() (flows bool) {
	p, leads := &g.pace, g.leads()
	flows, p.applied = g.appliedIndex > p.applied, g.appliedIndex
	p.stalled++
	if leads && (flows || g.appliedIndex == g.store.last) {
		p.stalled = 0
	}
	switch {
	case !p.on || !leads:
		g.idleTicks++
		g.raft.Tick()
		return false
	case !flows:
		g.idleTicks += paceTicks
		for range heartbeatTicks {
			g.raft.Tick()
		}
	}
	return flows
}
