package replog

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Elections.
//
// Raft's own timeout is long, so that no load makes a leader fall that lives: a
// follower is patient for a second. What makes a failover quick is that nodes
// watch each other: NodeDown says that a leader is dead, and its followers find
// another one within a few trips.
//
//   - The living voters stand in turn, in the order of replica ids from the former
//     leader on: the first at once, the others one after the other if nobody
//     leads by then. The gap is longer than an election (two writes and two trips),
//     or candidates would end each other's elections. It doubles with each round, and
//     after the first one the order is by chance: members may disagree about it.
//   - A voter that is asked for its vote by one that lacks entries refuses, and the
//     next one in turn stands at once. So a successor that the last message of
//     the leader did not reach costs a trip, not a timeout.
//   - A vote that is asked for while the leader still counts as alive here is kept
//     until the news of its death arrives: one node may hear it before another.
//
// A leader that hears another replica ask for votes speaks: that one has restarted, or
// has not heard from it for long.

// standGap is how many ticks an election is given before the next voter stands.
const standGap = 3

// electionState is what a replica knows of a group without a leader.
type electionState struct {
	former uint64          // the replica that led last; 0 unknown
	early  *raftpb.Message // asks for a vote, and came while the leader counted as alive
	term   uint64          // at the last tick
	ticks  int             // of the round
	rounds int             // that ended without a leader
}

// line gives the living voters in the order in which they stand for election after
// a replica led. In a new group nobody did: there the order depends on the group,
// so that leaders are spread over the nodes.
func (g *Group) line(former uint64) []uint64 {
	voters := g.conf().voters()
	if len(voters) == 0 {
		return nil
	}
	at, _ := slices.BinarySearch(voters, former+1)
	if former == 0 {
		at = int(g.id % uint64(len(voters)))
	}
	voters = append(voters[at:len(voters):len(voters)], voters[:at]...)
	return slices.DeleteFunc(voters, func(id uint64) bool { return g.host.isDown(g.nodeOf(id)) })
}

// quorumUp tells whether a majority of the voters is on nodes that live.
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

// tickLeaderless does a tick of a group without a leader.
func (g *Group) tickLeaderless() {
	s, v := g.raft.BasicStatus(), &g.election
	if s.Lead != raft.None {
		if v.ticks++; g.conf().isVoter(s.Lead) {
			v.ticks = 0
		} else if v.ticks > standGap {
			g.replaceLeader(s.Lead) // it has left, and nobody heard that it handed over
		}
		return
	}
	if s.GetTerm() != v.term { // somebody stands, and has time for it
		v.term, v.ticks = s.GetTerm(), 0
		v.rounds++
		return
	}
	line := g.line(v.former)
	rank := slices.Index(line, g.replica)
	if rank < 0 || !g.quorumUp() {
		return
	}
	gap := v.gap()
	turn, end := rank*gap, len(line)*gap
	if v.rounds > 0 {
		turn, end = gap+int(g.scatter(uint64(v.rounds))%uint64(end)), end+gap
	}
	if v.ticks == turn {
		g.stand()
	}
	if v.ticks++; v.ticks >= end {
		v.ticks = 0
		v.rounds++
	}
}

// gap is how many ticks an election is given in this round.
func (v *electionState) gap() int { return standGap << min(v.rounds, 5) }

// electing tells whether this replica has voted for another candidate so recently that he
// may still win. One that does not know yet that it votes has no ticks to tell by.
func (g *Group) electing(s *raft.BasicStatus, candidate uint64) bool {
	v := &g.election
	return g.conf().isVoter(g.replica) && s.Lead == raft.None && s.GetVote() != raft.None && s.GetVote() != candidate &&
		(s.GetTerm() != v.term || v.rounds > 0 && v.ticks < v.gap())
}

// scatter gives a number that is another one on each replica, in each term and round.
func (g *Group) scatter(round uint64) uint64 {
	x := g.replica*0x9e3779b97f4a7c15 ^ g.term*0xbf58476d1ce4e5b9 ^ round*0x94d049bb133111eb
	x ^= x >> 29
	x *= 0xff51afd7ed558ccd
	return x ^ x>>32
}

// stand makes this replica stand for election, unless a change of members is to be
// applied first: then it has another turn.
func (g *Group) stand() { _ = g.raft.Campaign() }

// replaceLeader makes the group find a leader in place of one that is gone.
func (g *Group) replaceLeader(leader uint64) {
	_ = g.raft.ForgetLeader() // cannot fail
	early := g.election.early
	g.election = electionState{former: leader, term: g.raft.BasicStatus().GetTerm()}
	if line := g.line(leader); len(line) > 0 && line[0] == g.replica && g.quorumUp() {
		g.stand()
		g.election.ticks = 1
	}
	if early != nil {
		g.stepVote(early)
	}
}

// stepVote hands raft another replica's wish for a vote, and does what follows from it.
func (g *Group) stepVote(m *raftpb.Message) {
	s := g.raft.BasicStatus()
	switch {
	case s.Lead == m.GetFrom() && m.GetTerm() > s.GetTerm():
		// Who asks for votes leads no longer. Idle followers are not ticked, so that
		// without this they would hold to a leader that has resigned.
		_ = g.raft.ForgetLeader() // cannot fail
	case s.Lead != raft.None && s.Lead != g.replica:
		g.election.early = m
	case m.GetType() == raftpb.MsgPreVote && g.electing(&s, m.GetFrom()):
		return
	}
	_ = g.raft.Step(m) // errors are for replicas that are no members any more
	switch s := g.raft.BasicStatus(); {
	case s.Lead == g.replica:
		g.heartbeat()
	case s.Lead == raft.None && g.isBehind(m):
		if line := g.line(m.GetFrom()); len(line) > 0 && line[0] == g.replica {
			g.stand()
		}
	}
}

// isBehind tells whether a candidate lacks entries that this replica has.
func (g *Group) isBehind(m *raftpb.Message) bool {
	term, err := g.store.Term(g.store.last)
	return err == nil && (m.GetLogTerm() < term || m.GetLogTerm() == term && m.GetIndex() < g.store.last)
}

// heartbeat has a leader send each replica a heartbeat.
func (g *Group) heartbeat() { g.stepLocal(raftpb.MsgBeat) }

// resign makes a leader a follower that knows no leader. Raft does so when a check
// finds that no majority has answered since the last one.
func (g *Group) resign() {
	g.stepLocal(raftpb.MsgCheckQuorum)
	g.stepLocal(raftpb.MsgCheckQuorum)
}

// stepLocal gives raft a message that its own timers give it otherwise.
func (g *Group) stepLocal(t raftpb.MessageType) {
	// cannot fail
	_ = g.raft.Step(&raftpb.Message{Type: t.Enum(), From: new(raft.LocalAppendThread)})
}

// stepDown has the others replace a replica that led and has stopped after an error,
// while its node lives on: nobody else would tell them. It goes on until one of them
// has a newer term.
func (g *Group) stepDown(in *groupInbox) {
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
	if g.quiet++; g.quiet%standGap == 1 {
		g.send(g.timeoutNow(g.successors[g.quiet/standGap%len(g.successors)]))
	}
}

// timeoutNow has another replica stand for election at once, whoever still believes in
// this one.
func (g *Group) timeoutNow(replica uint64) *raftpb.Message {
	return &raftpb.Message{Type: raftpb.MsgTimeoutNow.Enum(), From: new(g.replica), To: new(replica), Term: new(g.term)}
}
