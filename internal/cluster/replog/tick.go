package replog

import (
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// Liveness.
//
// Raft's timers run only for groups with pending work, so idle groups use no CPU time. An idle
// group therefore never times out. Anything that a group waits for must either count as pending
// work (see Group.busy) or wake the group when it happens. NodeDown and NodeUp signal node failures
// and recoveries; election.go describes how groups react.

const (
	// transferTicks is the timeout for a leadership transfer. Proposals are blocked until the
	// transfer completes or is aborted.
	transferTicks = 5
	// noQuorumTicks is the number of ticks that a leader waits before stepping down when a majority
	// of the voters are on dead nodes.
	noQuorumTicks = 2
	// patientTicks replaces noQuorumTicks under GroupConfig.IsCostlyToMove. It outlasts a short
	// pause of the other nodes, and ends before clients give up on their messages.
	patientTicks = 150
	// leaveTicks is the interval between attempts to leave a joint configuration.
	leaveTicks = 3
	// stuckTicks is the number of ticks that a leader waits for a write to its own disk. After
	// that, it transfers leadership to a follower that has synced more entries. No entries are
	// applied while the leader waits.
	stuckTicks = 15
)

// tick advances the group's timers by one tick.
func (g *Group) tick() {
	// Raft's own quorum check would end the wait for a quorum early.
	flows := !(g.isCostlyToMove && g.leads() && !g.quorumUp()) && g.tickRaft()
	g.tickReads()
	if !g.leads() {
		g.tickLeaderless()
		return
	}
	g.notices.announced = g.notices.announced && flows
	g.tickInSync()
	g.store.ageWindows()
	g.growth.record(g.store.last, g.host.now())
	g.checkLeaderTimeouts()
}

// leaderTimeouts counts the ticks that a leader has spent in each state that has a timeout.
type leaderTimeouts struct {
	transfer, noQuorum, joint, stuck int
	// write is the WAL write in progress. The stuck field counts the ticks spent waiting for it
	// since Host.StarvedTime last rose to starved.
	write   *pendingLogWrite
	starved time.Duration
}

// checkLeaderTimeouts advances the leader's timeouts. It handles a stalled leadership transfer, a
// lost quorum, a stuck disk and an unfinished joint configuration.
func (g *Group) checkLeaderTimeouts() {
	count := func(n *int, on bool, limit int) (due bool) {
		*n++
		if !on {
			*n = 0
		}
		due = *n > limit
		if due {
			*n = 0
		}
		return due
	}
	d, transfers := &g.timeouts, g.raft.BasicStatus().LeadTransferee != raft.None
	transferLimit := transferTicks
	if transfers {
		transferLimit += g.ticksOfRoundTrips(3)
	}
	if count(&d.transfer, transfers, transferLimit) {
		g.raft.TransferLeader(g.replica) // a transfer to itself aborts the pending transfer
	}
	quorumLimit := noQuorumTicks
	if g.isCostlyToMove {
		quorumLimit = patientTicks
	}
	if count(&d.noQuorum, !g.quorumUp(), quorumLimit) {
		g.resign() // the majority may already have elected another leader
	}
	if starved := g.host.StarvedTime(); d.write == nil || d.write.done || starved != d.starved {
		d.write, d.stuck, d.starved = g.writing, 0, starved
	}
	if count(&d.stuck, d.write != nil && !transfers, stuckTicks) {
		g.transferToFasterVoter()
	}
	if count(&d.joint, g.conf().joint() && !transfers, leaveTicks) {
		g.change.joint = true
	}
}

// transferToFasterVoter transfers leadership to the live voter with the longest synced log, if that
// log is longer than this leader's.
func (g *Group) transferToFasterVoter() {
	best, successor := g.store.durable, raft.None
	g.forEachPeer(func(id uint64, p tracker.Progress) {
		if p.Match > best && !g.host.isDown(g.nodeOf(id)) {
			best, successor = p.Match, id
		}
	})
	if successor != raft.None {
		g.host.opt.Logger.Warn("leader's disk is slow, transferring leadership to another replica", "group", g.id, "replica", successor, "node", g.nodeOf(successor))
		// Make the successor campaign immediately. Raft's TransferLeader would first wait until the
		// successor has every entry, including the ones that are stuck waiting for this node's
		// disk.
		g.send(g.timeoutNow(successor))
		g.host.stuckTransfers.Add(1)
	}
}

// CountStuckTransfers returns how many leaderships this node has given up because a write to its
// disk took too long.
func (h *Host) CountStuckTransfers() uint64 { return h.stuckTransfers.Load() }

// busy reports whether the group has pending work that requires ticks.
func (g *Group) busy() bool {
	s := g.raft.BasicStatus()
	switch {
	case len(g.deferred) > 0 || len(g.reads) > 0:
		return true
	case s.RaftState != raft.StateLeader && s.Lead == raft.None:
		// A group without a leader needs ticks to elect one. But without a live quorum no election
		// can succeed, so it waits for NodeUp instead.
		return g.conf().isVoter(g.replica) && g.quorumUp()
	case s.RaftState != raft.StateLeader:
		// A follower needs ticks if its leader has left the group. It also needs them while it has
		// uncommitted entries, because the leader may fail before it sends the commit index.
		return g.conf().isVoter(g.replica) && !g.conf().isVoter(s.Lead) || s.GetCommit() < g.store.last
	case g.change.running || s.LeadTransferee != raft.None:
		return true
	case len(g.conf().nodes) == 1:
		return false // a sole replica needs no timers
	case len(g.inFlight) > 0 || len(g.unacked) > 0 || len(g.sync.behind) > 0 && g.anyLaggingReplicaUp():
		return true
	case g.conf().joint() || !g.quorumUp():
		return true
	}
	behind := false
	g.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		behind = behind || id != g.replica && p.Match < g.store.last && !g.host.isDown(g.nodeOf(id))
	})
	return behind
}

// anyLaggingReplicaUp reports whether any lagging replica is on a live node and can therefore catch
// up.
func (g *Group) anyLaggingReplicaUp() bool {
	for id := range g.sync.behind {
		if !g.host.isDown(g.nodeOf(id)) {
			return true
		}
	}
	return false
}

// quiesce runs each time a worker has processed the group's input. It decides whether the group
// needs further ticks and whether it is paced, that is, run less often (see pace.go).
func (g *Group) quiesce(in *groupInbox) {
	g.publishVoters()
	busy := g.busy()
	if busy && len(g.reads) == 0 || len(in.frames) > 0 {
		g.idleTicks = 0
	}
	leads := g.state == raft.StateLeader && len(g.conf().nodes) > 1
	want := busy || leads && g.idleTicks < lingerTicks
	ticked, paced := g.ticking, g.pace.on
	g.ticking = want
	g.pace.on = g.mayPace()
	switch {
	case want == ticked && g.pace.on == paced:
	case want:
		g.host.activate(g)
	default:
		g.host.deactivate(g)
		g.store.evictApplied(g.appliedIndex, 0)
		g.store.dropWindows(allWindows)
	}
}

func (g *Group) conf() *memberConfig { return &g.store.conf }

// nodeDown handles the failure of a node. A leader marks the node's replicas as out of sync, and a
// follower whose leader was on that node starts an election.
func (g *Group) nodeDown(node uint64) {
	if g.err != nil {
		return
	}
	if g.leads() {
		g.forEachPeer(func(id uint64, _ tracker.Progress) {
			if g.nodeOf(id) == node {
				g.raft.ReportUnreachable(id)
				g.sync.set(id, lagTicks+1)
			}
		})
		return
	}
	leader := g.raft.BasicStatus().Lead
	if leader == raft.None || g.nodeOf(leader) != node {
		return
	}
	g.replaceLeader(leader)
}

// nodeUp handles the return of a node.
//
// If this replica is the leader, it sends heartbeats, so that the replicas on the returning node
// learn who the leader is. They do not know if their node restarted without being detected as down.
// If this replica is not the leader, it resets its election backoff, so that a group that was
// waiting for a quorum elects a leader immediately.
func (g *Group) nodeUp() {
	switch {
	case g.err != nil:
	case g.leads():
		g.heartbeat()
	default:
		g.election.ticks, g.election.rounds = 0, 0
	}
}

// ReplicaProgress is the leader's view of a replica's replication progress.
type ReplicaProgress struct {
	Member
	Match  uint64 // highest index known to be on the replica's disk
	InSync bool
	// Lag is the number of entries that the replica is missing, and LagBytes is their approximate
	// size in the log. LagTime is the approximate age of the oldest missing entry. LagTime is
	// accurate to one tick, or to about 25% for long lags. For entries from earlier terms, the age
	// counts from when this replica became leader.
	Lag      uint64
	LagBytes int64
	LagTime  time.Duration
}

// Status is a point-in-time view of a group.
type Status struct {
	Leadership
	Commit, Applied uint64
	First, Last     uint64 // range of indexes in the log; First > Last if it is empty
	// Replicas lists all members, sorted by ID. Match, InSync and the lag fields are set only on
	// the leader.
	Replicas []ReplicaProgress
	// Changing is true if a membership change may still be in progress. While it is true, a replica
	// that is no longer listed in Replicas may still be needed and must not be deleted.
	Changing bool
}

// Status returns the group's status. It blocks until a worker has run the group, and returns the
// zero Status if the group has stopped.
func (g *Group) Status() Status {
	s, _ := runOnWorker(g, g.status)
	return s
}

func (g *Group) status() Status {
	s := Status{
		Leadership: g.lead, Commit: g.commit.Load(), Applied: g.appliedIndex,
		First: g.store.base.Index + 1, Last: g.store.last,
		Changing: g.change.running || g.conf().joint() || !g.lead.Mine,
	}
	match := map[uint64]uint64{g.replica: g.store.durable}
	if g.leads() {
		g.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
			if id != g.replica {
				match[id] = p.Match
			}
		})
	}
	for _, m := range g.conf().members() {
		r := ReplicaProgress{Member: m}
		if g.leads() {
			r.Match, r.InSync = match[m.Replica], !g.sync.isOutOfSync(m.Replica)
			r.Lag = s.Last - min(s.Last, r.Match)
			if r.Lag > 0 {
				r.LagBytes = g.host.opt.Log.Size(g.id, r.Match+1)
				r.LagTime = g.growth.age(r.Match+1, g.host.now())
			}
		}
		s.Replicas = append(s.Replicas, r)
	}
	return s
}
