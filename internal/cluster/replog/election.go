package replog

import (
	"cmp"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Elections.
//
// Raft's election timeout is long (one second), so that a live leader is not deposed under heavy
// load. Fast failover relies on failure detection between nodes instead. When NodeDown reports that
// a leader's node is dead, its followers elect a new leader within a few round trips.
//
//   - The live voters campaign in turn, starting after the former leader; see campaignOrder.
//     The first campaigns immediately, and each of the others only if there is still no leader. The
//     delay between them is longer than an election (two writes and two round trips), so that
//     candidates do not disrupt each other. The delay doubles with each round. After the first
//     round the order is pseudo-random, because replicas may disagree about whose turn it is.
//   - A voter rejects a candidate whose log is behind, and the next voter in order then campaigns
//     immediately. So if the first candidate missed the former leader's last entries, the election
//     is delayed by one round trip, not by a timeout.
//   - Nodes detect the failure at different times, so a vote request can reach a follower that
//     still considers the leader alive. The follower saves the request and handles it when NodeDown
//     is called.
//
// If a leader receives a vote request, the candidate has either restarted or received no message
// from the leader for a long time. The leader responds with heartbeats, which show the candidate
// that the group has a leader.

// campaignGapTicks is the time, in ticks, that a candidate is given to win the election before the
// next voter campaigns. Three round trips are added.
const campaignGapTicks = 3

// resumeTicks is how long a replica waits for its leader to reconnect after a pause of its own
// process. Two followers that were paused together would otherwise elect each other.
const resumeTicks = 15

// electionState tracks a replica's election progress while its group has no leader.
type electionState struct {
	former uint64          // the previous leader; 0 if unknown
	early  *raftpb.Message // vote request received while the leader was still considered alive
	term   uint64          // term at the last tick
	ticks  int             // ticks elapsed in the current round
	rounds int             // rounds that ended without a leader
	delay  int             // ticks before the first round; see resumeTicks
}

// campaignOrder returns the live voters in the order in which they campaign. The argument is the
// replica ID of the previous leader, or 0 for a new group. The order depends on the group ID, so
// that new groups, and those of a failed node, are spread across the nodes.
func (g *Group) campaignOrder(former uint64) []uint64 {
	voters := g.conf().voters()
	if len(voters) == 0 {
		return nil
	}
	at := int(g.id % uint64(len(voters)))
	if former != 0 {
		byRank := func(a, b uint64) int { return cmp.Compare(SuccessorRank(g.id, a), SuccessorRank(g.id, b)) }
		slices.SortFunc(voters, byRank)
		var isVoter bool
		at, isVoter = slices.BinarySearchFunc(voters, former, byRank)
		if isVoter {
			at++
		}
	}
	voters = append(voters[at:len(voters):len(voters)], voters[:at]...)
	return slices.DeleteFunc(voters, func(id uint64) bool { return g.host.isDown(g.nodeOf(id)) })
}

// quorumUp reports whether a majority of the voters are on live nodes.
func (g *Group) quorumUp() bool {
	up := func(voters []uint64) bool {
		n := 0
		for _, id := range voters {
			if id == g.replica || !g.host.isDown(g.nodeOf(id)) {
				n++
			}
		}
		return n > len(voters)/2
	}
	c := g.conf().state
	return up(c.Voters) && (len(c.VotersOutgoing) == 0 || up(c.VotersOutgoing))
}

// tickLeaderless handles a tick on a replica that is not the leader. If the group has no leader,
// the replica campaigns when its turn comes.
func (g *Group) tickLeaderless() {
	s, v := g.raft.BasicStatus(), &g.election
	if s.Lead != raft.None {
		v.ticks++
		if g.conf().isVoter(s.Lead) {
			v.ticks = 0
		} else if v.ticks > campaignGapTicks {
			g.replaceLeader(s.Lead) // the leader left the group and its handover message was lost
		}
		return
	}
	if v.delay > 0 {
		v.delay--
		return
	}
	if s.GetTerm() != v.term { // a new election has started; allow it time to finish
		v.term, v.ticks = s.GetTerm(), 0
		v.rounds++
		return
	}
	line := g.campaignOrder(v.former)
	rank := slices.Index(line, g.replica)
	if rank < 0 || !g.quorumUp() {
		return
	}
	gap := g.campaignGap()
	turn, end := rank*gap, len(line)*gap
	if v.rounds > 0 {
		turn, end = gap+int(g.electionJitter(uint64(v.rounds))%uint64(end)), end+gap
	}
	if v.ticks == turn {
		g.startElection()
	}
	v.ticks++
	if v.ticks >= end {
		v.ticks = 0
		v.rounds++
	}
}

// campaignGap returns the number of ticks between the campaigns of two consecutive candidates in
// the current round.
func (g *Group) campaignGap() int {
	return campaignGapTicks<<min(g.election.rounds, 5) + g.ticksOfRoundTrips(3)
}

// ticksOfRoundTrips returns how many ticks n round trips to the farthest live voter take.
func (g *Group) ticksOfRoundTrips(n int) int {
	roundTrip := g.host.opt.RoundTrip
	if roundTrip == nil {
		return 0
	}
	var longest time.Duration
	for _, id := range g.conf().voters() {
		if node := g.nodeOf(id); !g.host.isDown(node) {
			longest = max(longest, roundTrip(node))
		}
	}
	return int(time.Duration(n) * longest / g.host.opt.Tick)
}

// votedRecently reports whether this replica has just voted for someone other than the given
// candidate, in an election that may still succeed.
//
// It returns false if this replica is not yet a voter in its own view of the membership. Such a
// replica receives no ticks, so it cannot tell how long ago it voted.
func (g *Group) votedRecently(s *raft.BasicStatus, candidate uint64) bool {
	v := &g.election
	return g.conf().isVoter(g.replica) && s.Lead == raft.None && s.GetVote() != raft.None && s.GetVote() != candidate &&
		(s.GetTerm() != v.term || v.rounds > 0 && v.ticks < g.campaignGap())
}

// electionJitter returns a deterministic pseudo-random number that differs for each replica, term
// and round.
func (g *Group) electionJitter(round uint64) uint64 {
	return mixBits(g.replica, g.term, round)
}

// SuccessorRank orders the replicas of a group pseudo-randomly, and in the same way on every node.
func SuccessorRank(group, replica uint64) uint64 { return mixBits(replica, group, 0) }

func mixBits(a, b, c uint64) uint64 {
	x := a*0x9e3779b97f4a7c15 ^ b*0xbf58476d1ce4e5b9 ^ c*0x94d049bb133111eb
	x ^= x >> 29
	x *= 0xff51afd7ed558ccd
	return x ^ x>>32
}

// startElection makes this replica campaign. Raft ignores the call while a membership change is
// unapplied, and the replica then tries again in a later round.
func (g *Group) startElection() { _ = g.raft.Campaign() }

// replaceLeader starts the election of a successor to a leader that has died or left the group.
func (g *Group) replaceLeader(leader uint64) {
	_ = g.raft.ForgetLeader() // cannot fail
	early := g.election.early
	g.election = electionState{former: leader, term: g.raft.BasicStatus().GetTerm()}
	if hasResumed := g.host.opt.HasJustResumed; hasResumed != nil && hasResumed() {
		g.election.delay = resumeTicks
	} else if line := g.campaignOrder(leader); len(line) > 0 && line[0] == g.replica && g.quorumUp() {
		g.startElection()
		g.election.ticks = 1
	}
	if early != nil {
		g.stepVote(early)
	}
}

// stepVote passes a vote request to Raft. If this replica is the leader, it then responds with
// heartbeats. If the candidate's log is behind and this replica follows the candidate in campaign
// order, this replica starts its own campaign.
func (g *Group) stepVote(m *raftpb.Message) {
	s := g.raft.BasicStatus()
	switch {
	case s.Lead == m.GetFrom() && m.GetTerm() > s.GetTerm():
		// The request comes from this follower's own leader, which must therefore have stepped
		// down. Make Raft forget that leader. An idle follower receives no ticks, so it would
		// otherwise never time out and would keep following the former leader.
		_ = g.raft.ForgetLeader() // cannot fail
	case s.Lead != raft.None && s.Lead != g.replica:
		g.election.early = m
	case m.GetType() == raftpb.MsgPreVote && g.votedRecently(&s, m.GetFrom()):
		return
	}
	_ = g.raft.Step(m) // fails only for replicas that are no longer members
	switch s := g.raft.BasicStatus(); {
	case s.Lead == g.replica:
		g.heartbeat()
	case s.Lead == raft.None && g.isBehind(m):
		if line := g.campaignOrder(m.GetFrom()); len(line) > 0 && line[0] == g.replica {
			g.startElection()
		}
	}
}

// isBehind reports whether the log of the candidate that sent m is less up to date than the local
// log.
func (g *Group) isBehind(m *raftpb.Message) bool {
	term, err := g.store.Term(g.store.last)
	return err == nil && (m.GetLogTerm() < term || m.GetLogTerm() == term && m.GetIndex() < g.store.last)
}

// heartbeat makes a leader send a heartbeat to every other replica.
func (g *Group) heartbeat() { g.stepLocal(raftpb.MsgBeat) }

// resign makes a leader step down. Raft steps down when no quorum has responded between two quorum
// checks, so resign runs two checks back to back.
func (g *Group) resign() {
	g.stepLocal(raftpb.MsgCheckQuorum)
	g.stepLocal(raftpb.MsgCheckQuorum)
}

// stepLocal passes Raft a local message that its own timers normally generate.
func (g *Group) stepLocal(t raftpb.MessageType) {
	// Step cannot fail for a local message.
	_ = g.raft.Step(&raftpb.Message{Type: t.Enum(), From: new(raft.LocalAppendThread)})
}

// promptSuccessors triggers an election on behalf of a leader that has stopped after an error. The
// leader's node is still up, so the followers receive no NodeDown. The stopped leader therefore
// sends MsgTimeoutNow to one voter after another, until a message with a newer term arrives.
func (g *Group) promptSuccessors(in *groupInbox) {
	if len(g.successors) == 0 {
		return
	}
	for _, r := range in.messages {
		if r.m.GetTerm() > g.term {
			g.successors = nil
			g.host.deactivate(g)
			return
		}
	}
	if !in.ticked {
		return
	}
	g.idleTicks++
	if g.idleTicks%campaignGapTicks == 1 {
		g.send(g.timeoutNow(g.successors[g.idleTicks/campaignGapTicks%len(g.successors)]))
	}
}

// timeoutNow returns a message that makes replica campaign immediately, even if other voters still
// consider this leader alive.
func (g *Group) timeoutNow(replica uint64) *raftpb.Message {
	return &raftpb.Message{Type: raftpb.MsgTimeoutNow.Enum(), From: new(g.replica), To: new(replica), Term: new(g.term)}
}
