package replog

import (
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// pendingAck is an entry that was applied and waits for more replicas before it is
// acknowledged.
type pendingAck struct {
	index, term uint64
	who         []Proposer
	results     []CommandResult
}

func (a *pendingAck) tell(err error) {
	for i, w := range a.who {
		switch {
		case w == nil:
		case err != nil:
			w.Proposed(Outcome{Err: err})
		default:
			w.Proposed(Outcome{Index: a.index, Term: a.term, Command: i, Result: a.results[i]})
		}
	}
}

// lagTicks is how long a replica may be behind by more than a tick before it
// leaves the in-sync set.
const lagTicks = 10

// inSyncVoters is the leader's view of which voters keep up. A replica that is not
// within one tick of the commit index for lagTicks in a row leaves; once it is, it
// is back. While a group is idle nothing changes, since everybody has everything.
type inSyncVoters struct {
	behind map[uint64]int // ticks; not in it: in sync
	commit uint64         // at the last tick
}

func (s *inSyncVoters) forget() { *s = inSyncVoters{} }

// left tells whether a replica has left.
func (s *inSyncVoters) left(replica uint64) bool { return s.behind[replica] > lagTicks }

// peers visits the progress of the other voters.
func (g *Group) peers(visit func(replica uint64, p tracker.Progress)) {
	g.raft.WithProgress(func(id uint64, t raft.ProgressType, p tracker.Progress) {
		if id != g.replica && t == raft.ProgressTypePeer {
			visit(id, p)
		}
	})
}

// followLag does a tick of the in-sync set.
func (g *Group) followLag() {
	s := &g.sync
	g.peers(func(id uint64, p tracker.Progress) {
		switch {
		case g.host.isDown(g.nodeOf(id)):
			s.set(id, lagTicks+1)
		case p.Match >= s.commit:
			delete(s.behind, id)
		default:
			s.set(id, s.behind[id]+1)
		}
	})
	s.commit = g.commit.Load()
}

func (s *inSyncVoters) set(id uint64, ticks int) {
	if s.behind == nil {
		s.behind = make(map[uint64]int)
	}
	s.behind[id] = ticks
}

// logSizeHistory records the size of a log over time.
type logSizeHistory []struct {
	last uint64
	at   time.Duration
}

// mark notes the last entry that there is. Older marks become sparser, so that there are few.
func (t *logSizeHistory) mark(last uint64, at time.Duration) {
	const most = 64
	marks := *t
	if n := len(marks); n > 0 && marks[n-1].last >= last {
		return
	}
	if len(marks) == most {
		for i := range most / 2 {
			marks[i] = marks[2*i]
		}
		marks = marks[:most/2]
	}
	*t = append(marks, struct {
		last uint64
		at   time.Duration
	}{last, at})
}

// age is how long an entry has been there.
func (t logSizeHistory) age(index uint64, now time.Duration) time.Duration {
	for _, m := range t {
		if m.last >= index {
			return now - m.at
		}
	}
	return 0
}

// judgeInSync tells Propose whether enough replicas are in sync.
func (g *Group) judgeInSync() {
	least := g.Settings().MinInSync
	if least <= 1 {
		g.tooFew.Store(false)
		return
	}
	n := 1
	g.peers(func(id uint64, _ tracker.Progress) {
		if !g.sync.left(id) {
			n++
		}
	})
	g.tooFew.Store(n < least)
}

// enough tells whether an applied entry may be acknowledged. What is enough for
// an entry is enough for those before it.
func (g *Group) enough(index uint64) bool {
	s := g.Settings()
	if s.Mode == ModeLeader || s.Mode == ModeQuorum && s.MinInSync <= 1 {
		return true
	}
	have, all := 0, true
	if g.store.durable >= index {
		have++
	}
	g.peers(func(id uint64, p tracker.Progress) {
		if p.Match >= index {
			have++
		} else if !g.sync.left(id) {
			all = false
		}
	})
	return have >= s.MinInSync && (all || s.Mode == ModeQuorum)
}

// acknowledge tells the outcome of what enough replicas have. What fewer than
// MinInSync will have, because the others have left, is stored all the same: its
// outcome is unknown, not a refusal.
func (g *Group) acknowledge() {
	if !g.leads() {
		return
	}
	g.judgeInSync()
	n := 0
	for n < len(g.unacked) && g.enough(g.unacked[n].index) {
		g.unacked[n].tell(nil)
		n++
	}
	g.unacked = g.unacked[n:]
	if g.tooFew.Load() {
		for i := range g.unacked {
			g.unacked[i].tell(ErrUnknown)
		}
		g.unacked = nil
	}
	if len(g.unacked) == 0 {
		g.unacked = nil
	}
}

// acknowledgeLocal tells the outcome of what is on this disk, under ModeLeader, as far
// as it is certain.
func (g *Group) acknowledgeLocal(index uint64) {
	for i := 0; i < g.numbered && g.inFlight[i].index <= index; i++ {
		p := &g.inFlight[i]
		if p.ours || p.done {
			continue
		}
		if !g.succeeds(p.index) {
			return // and what follows depends on it
		}
		p.tell(Outcome{Index: p.index, Term: p.term, Early: true})
		p.done = true
	}
}

// succeeds asks the machine about an entry that is not applied yet.
func (g *Group) succeeds(index uint64) bool {
	m, ok := g.machine.(SuccessPredictor)
	if !ok {
		return true
	}
	raw := g.store.newest(index, index)[0]
	cs, err := appendCommands(g.commands[:0], raw.GetData())
	defer clear(cs)
	return err == nil && m.Succeeds(&Entry{Index: index, Term: raw.GetTerm(), Commands: cs})
}
