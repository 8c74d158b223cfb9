package replog

import (
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// pendingAck is an applied entry that must reach more replicas before it is acknowledged to its
// proposers.
type pendingAck struct {
	index, term uint64
	proposers   []Proposer
	results     []CommandResult
}

func (a *pendingAck) notifyProposers(err error) {
	for i, w := range a.proposers {
		switch {
		case w == nil:
		case err != nil:
			w.Proposed(Outcome{Err: err})
		default:
			w.Proposed(Outcome{Index: a.index, Term: a.term, Command: i, Result: a.results[i]})
		}
	}
}

// lagTicks is the number of consecutive ticks that a replica may lag before it is removed from the
// in-sync set.
const lagTicks = 10

// inSyncVoters is the leader's view of which voters are in sync. A voter lags if it has not reached
// the commit index of the previous tick. It leaves the set after lagging for more than lagTicks
// consecutive ticks, and rejoins as soon as it catches up. The set does not change while the group
// is idle, because every replica then has the whole log.
type inSyncVoters struct {
	behind map[uint64]int // consecutive lagging ticks per replica; absent if it is caught up
	commit uint64         // commit index at the previous tick
}

func (s *inSyncVoters) reset() { *s = inSyncVoters{} }

// isOutOfSync reports whether a replica has left the in-sync set.
func (s *inSyncVoters) isOutOfSync(replica uint64) bool { return s.behind[replica] > lagTicks }

// forEachPeer calls visit with the replication progress of every other voter.
func (g *Group) forEachPeer(visit func(replica uint64, p tracker.Progress)) {
	g.raft.WithProgress(func(id uint64, t raft.ProgressType, p tracker.Progress) {
		if id != g.replica && t == raft.ProgressTypePeer {
			visit(id, p)
		}
	})
}

// tickInSync updates each voter's lag count for one tick. A voter on a node that is down leaves the
// in-sync set immediately.
func (g *Group) tickInSync() {
	s := &g.sync
	g.forEachPeer(func(id uint64, p tracker.Progress) {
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

// logSizeHistory holds samples of the log's last index over time. The leader uses it to estimate
// how long a replica has been lagging.
type logSizeHistory []struct {
	last uint64
	at   time.Duration
}

// record adds a sample of the log's last index. When the history is full, every other sample is
// discarded, so older samples become sparser.
func (h *logSizeHistory) record(last uint64, at time.Duration) {
	const limit = 64
	marks := *h
	if n := len(marks); n > 0 && marks[n-1].last >= last {
		return
	}
	if len(marks) == limit {
		for i := range limit / 2 {
			marks[i] = marks[2*i]
		}
		marks = marks[:limit/2]
	}
	*h = append(marks, struct {
		last uint64
		at   time.Duration
	}{last, at})
}

// age returns the approximate time since the entry at index was appended.
func (h logSizeHistory) age(index uint64, now time.Duration) time.Duration {
	for _, m := range h {
		if m.last >= index {
			return now - m.at
		}
	}
	return 0
}

// checkMinInSync sets tooFew if fewer than MinInSync replicas are in sync. Propose rejects commands
// while the flag is set.
func (g *Group) checkMinInSync() {
	least := g.Settings().MinInSync
	if least <= 1 {
		g.tooFew.Store(false)
		return
	}
	n := 1
	g.forEachPeer(func(id uint64, _ tracker.Progress) {
		if !g.sync.isOutOfSync(id) {
			n++
		}
	})
	g.tooFew.Store(n < least)
}

// canAcknowledge reports whether enough replicas have stored the applied entry at index for it to
// be acknowledged. If that entry can be acknowledged, so can all earlier entries.
func (g *Group) canAcknowledge(index uint64) bool {
	s := g.Settings()
	if s.Mode == ModeLeader || s.Mode == ModeQuorum && s.MinInSync <= 1 {
		return true
	}
	have, all := 0, true
	if g.store.durable >= index {
		have++
	}
	g.forEachPeer(func(id uint64, p tracker.Progress) {
		if p.Match >= index {
			have++
		} else if !g.sync.isOutOfSync(id) {
			all = false
		}
	})
	return have >= s.MinInSync && (all || s.Mode == ModeQuorum)
}

// acknowledge reports success for the pending entries that enough replicas have stored. If fewer
// than MinInSync replicas remain in sync, the remaining entries fail with ErrUnknown. These entries
// are already committed, so they must not be reported as rejected.
func (g *Group) acknowledge() {
	if !g.leads() {
		return
	}
	g.checkMinInSync()
	n := 0
	for n < len(g.unacked) && g.canAcknowledge(g.unacked[n].index) {
		g.unacked[n].notifyProposers(nil)
		n++
	}
	g.unacked = g.unacked[n:]
	if g.tooFew.Load() {
		for i := range g.unacked {
			g.unacked[i].notifyProposers(ErrUnknown)
		}
		g.unacked = nil
	}
	if len(g.unacked) == 0 {
		g.unacked = nil
	}
}

// acknowledgeLocal implements ModeLeader, in which a proposal is acknowledged as soon as it is on
// the leader's disk. It reports success for the proposals up to index, which are on the local disk
// but not yet applied. It stops at the first entry for which the state machine cannot guarantee
// success.
func (g *Group) acknowledgeLocal(index uint64) {
	for i := 0; i < g.numbered && g.inFlight[i].index <= index; i++ {
		p := &g.inFlight[i]
		if p.internal || p.done {
			continue
		}
		if !g.willSucceed(p.index) {
			return // the results of later entries depend on this one
		}
		p.notifyProposers(Outcome{Index: p.index, Term: p.term, Early: true})
		p.done = true
	}
}

// willSucceed reports whether the state machine predicts success for an entry that is not yet
// applied. See SuccessPredictor.
func (g *Group) willSucceed(index uint64) bool {
	m, ok := g.machine.(SuccessPredictor)
	if !ok {
		return true
	}
	raw := g.store.newest(index, index)[0]
	cs, err := appendCommands(g.commands[:0], raw.GetData())
	defer clear(cs)
	return err == nil && m.Succeeds(&Entry{Index: index, Term: raw.GetTerm(), Commands: cs})
}
