package replog

import (
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// Liveness.
//
// Raft's timers run for groups with unfinished business only, so a thousand
// idle groups cost nothing. Whatever a group waits for must therefore count as
// business, or be told by whoever knows of it: that nodes die and come back is
// told by NodeDown and NodeUp. See election.go for what follows from it.

const (
	// transferTicks is how long a handover may take. Until it is done or given up,
	// nothing can be proposed.
	transferTicks = 5
	// lonelyTicks is how long a leader goes on when a majority is on dead nodes.
	lonelyTicks = 2
	// leaveTicks is how often a joint membership is to be left.
	leaveTicks = 3
	// stuckTicks is how long a leader waits for its own disk when others have what it
	// writes on theirs. Nothing is applied meanwhile.
	stuckTicks = 15
)

// tick lets one unit of raft's time pass.
func (g *Group) tick() {
	flows := g.tickRaft()
	g.tickReads()
	if !g.leads() {
		g.tickLeaderless()
		return
	}
	g.notices.told = g.notices.told && flows
	g.followLag()
	g.store.ageWindows()
	g.trail.mark(g.store.last, g.host.now())
	g.endStates()
}

// leaderTimeouts counts for how many ticks a leader has been in states that must not last.
type leaderTimeouts struct {
	transfer, lonely, joint, stuck int
	write                          *pendingLogWrite // the last one when stuck began to count
}

// endStates ends what a leader must not leave as it is, though nothing is proposed.
func (g *Group) endStates() {
	count := func(n *int, on bool, most int) (due bool) {
		if *n++; !on {
			*n = 0
		}
		if due = *n > most; due {
			*n = 0
		}
		return due
	}
	d, transfers := &g.duties, g.raft.BasicStatus().LeadTransferee != raft.None
	if count(&d.transfer, transfers, transferTicks) {
		g.raft.TransferLeader(g.replica) // to itself: raft gives the other up
	}
	if count(&d.lonely, !g.quorumUp(), lonelyTicks) {
		g.resign() // another one may lead by now where the others are
	}
	if d.write == nil || d.write.done {
		d.write, d.stuck = g.writing, 0
	}
	if count(&d.stuck, d.write != nil && !transfers, stuckTicks) {
		g.leaveToFaster()
	}
	if count(&d.joint, g.conf().joint() && !transfers, leaveTicks) {
		g.change.joint = true
	}
}

// leaveToFaster hands over to a voter that has more on its disk than this leader.
func (g *Group) leaveToFaster() {
	best, successor := g.store.durable, raft.None
	g.peers(func(id uint64, p tracker.Progress) {
		if p.Match > best && !g.host.isDown(g.nodeOf(id)) {
			best, successor = p.Match, id
		}
	})
	if successor != raft.None {
		g.host.opt.Logger.Warn("the disk is slow: another replica is to lead", "group", g.id, "replica", successor, "node", g.nodeOf(successor))
		// raft itself would wait until the other has what this disk lacks
		g.send(g.timeoutNow(successor))
	}
}

// busy tells whether the group has business that needs the timers.
func (g *Group) busy() bool {
	s := g.raft.BasicStatus()
	switch {
	case len(g.deferred) > 0 || len(g.reads) > 0:
		return true
	case s.RaftState != raft.StateLeader && s.Lead == raft.None:
		// else nobody can be elected before NodeUp
		return g.conf().isVoter(g.replica) && g.quorumUp()
	case s.RaftState != raft.StateLeader:
		// its leader may be gone before it said what is committed
		return g.conf().isVoter(g.replica) && !g.conf().isVoter(s.Lead) || s.GetCommit() < g.store.last
	case g.change.running || s.LeadTransferee != raft.None:
		return true
	case len(g.conf().nodes) == 1:
		return false // a lone voter
	case len(g.inFlight) > 0 || len(g.unacked) > 0 || len(g.sync.behind) > 0 && g.anyoneUp():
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

// anyoneUp tells whether a replica that left the in-sync set may come back.
func (g *Group) anyoneUp() bool {
	for id := range g.sync.behind {
		if !g.host.isDown(g.nodeOf(id)) {
			return true
		}
	}
	return false
}

// quiesce decides whether the group needs ticks, and how many.
func (g *Group) quiesce(in *groupInbox) {
	busy := g.busy()
	if busy && len(g.reads) == 0 || len(in.frames) > 0 {
		g.quiet = 0
	}
	leads := g.state == raft.StateLeader && len(g.conf().nodes) > 1
	want := busy || leads && g.quiet < lingerTicks
	ticked, paced := g.ticking, g.pace.on
	g.ticking = want
	g.pace.on = g.mayPace()
	switch {
	case want == ticked && g.pace.on == paced:
	case want:
		g.host.activate(g)
	default:
		g.host.deactivate(g)
		g.store.forget(g.appliedIndex, 0)
		g.store.dropWindows(allWindows)
	}
}

func (g *Group) conf() *memberConfig { return &g.store.conf }

// nodeDown reacts to the death of a node.
func (g *Group) nodeDown(node uint64) {
	if g.err != nil {
		return
	}
	if g.leads() {
		g.peers(func(id uint64, _ tracker.Progress) {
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

// nodeUp reacts to the return of a node. It may have been away so briefly that nobody
// noticed, and its replicas know no leader then: the leader speaks. A group that waited
// for a majority looks for a leader at once.
func (g *Group) nodeUp() {
	switch {
	case g.err != nil:
	case g.leads():
		g.heartbeat()
	default:
		g.election.ticks, g.election.rounds = 0, 0
	}
}

// ReplicaProgress is how a leader sees a replica.
type ReplicaProgress struct {
	Member
	Match  uint64 // it has the entries up to here on disk
	InSync bool
	// Lag is how many entries it lacks, LagBytes about how much room they take in the log,
	// and LagTime about how long the leader has had the oldest of them: to within a tick, and
	// a fourth if it is long. Of entries from before it led it counts from then on.
	Lag      uint64
	LagBytes int64
	LagTime  time.Duration
}

// Status is a group at one moment.
type Status struct {
	Leadership
	Commit, Applied uint64
	First, Last     uint64 // entries in the log; First > Last if there are none
	// Replicas are all members, by id. Match, InSync and Lag are known to the
	// leader only.
	Replicas []ReplicaProgress
	// Changing says that a change of members is not done yet: a replica that is no
	// longer listed must not be removed.
	Changing bool
}

// Status asks the group's worker. After the group has stopped it is empty.
func (g *Group) Status() Status {
	c := make(chan Status, 1)
	g.control(func() { c <- g.status() })
	if g.host.opt.Manual {
		g.host.Run()
	}
	select {
	case s := <-c:
		return s
	case <-g.ended:
		return Status{}
	}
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
			r.Match, r.InSync = match[m.Replica], !g.sync.left(m.Replica)
			if r.Lag = s.Last - min(s.Last, r.Match); r.Lag > 0 {
				r.LagBytes = g.host.opt.Log.Size(g.id, r.Match+1)
				r.LagTime = g.trail.age(r.Match+1, g.host.now())
			}
		}
		s.Replicas = append(s.Replicas, r)
	}
	return s
}
