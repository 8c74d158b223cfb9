package replog

import (
	"fmt"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/wal"
)

// apply hands committed entries to the machine, and their results to whoever
// proposed them.
func (g *Group) apply(es []*raftpb.Entry) bool {
	g.entries, g.commands = g.entries[:0], g.commands[:0]
	bytes := 0
	for _, e := range es {
		bytes += len(e.GetData()) + 64
		switch {
		case e.GetType() != raftpb.EntryNormal:
			if !g.applyToMachine() || !g.applyConfChange(e) {
				return false
			}
		case isSeal(e.GetData()):
			if !g.applyToMachine() {
				return false
			}
			g.appliedIndex = max(g.appliedIndex, e.GetIndex())
			if !g.sealed(e) {
				return false
			}
		case len(e.GetData()) == 0: // the first entry of a leader
			if !g.applyToMachine() {
				return false
			}
			g.appliedIndex = max(g.appliedIndex, e.GetIndex())
			if e.GetTerm() == g.term && g.leads() && !g.ready {
				g.ready = true
				g.resumeChange()
				g.showRole(g.replica)
			}
		case e.GetIndex() <= g.appliedIndex:
			// Contained in the snapshot that the machine was restored from.
		default:
			if !g.addEntry(e.GetIndex(), e.GetTerm(), e.GetData()) {
				return false
			}
		}
	}
	if !g.applyToMachine() {
		return false
	}
	g.applied.Store(g.appliedIndex)
	g.count(bytes)
	return true
}

// count notes how much was applied.
func (g *Group) count(bytes int) {
	g.snap.bytes += bytes
	g.host.tails.Add(int64(bytes))
	g.store.unwritten += bytes
	g.store.unbased += bytes
}

// addEntry decodes an entry for the next call of the machine.
func (g *Group) addEntry(index, term uint64, data []byte) bool {
	from := len(g.commands)
	var err error
	if g.commands, err = appendCommands(g.commands, data); err != nil {
		g.fail(fmt.Errorf("group %d, entry %d: %w", g.id, index, err))
		return false
	}
	// The commands are cut out of g.commands only when it has stopped growing.
	g.entries = append(g.entries, Entry{Index: index, Term: term, Commands: g.commands[from:]})
	return true
}

// applyToMachine applies the entries that were gathered.
func (g *Group) applyToMachine() bool {
	if len(g.entries) == 0 {
		return true
	}
	cutCommands(g.entries, g.commands)
	g.machine.Apply(g.entries)
	g.appliedIndex = g.entries[len(g.entries)-1].Index
	g.handedIndex = g.appliedIndex
	for i := range g.entries {
		g.answer(&g.entries[i])
	}
	clear(g.entries)
	clear(g.commands)
	g.entries, g.commands = g.entries[:0], g.commands[:0]
	const most = 4096 // entries and commands that are kept room for
	if cap(g.commands) > most {
		g.entries, g.commands = nil, nil
	}
	return true
}

// answer takes an applied entry to its proposers, or to those who wait for
// replicas.
func (g *Group) answer(e *Entry) {
	p, ok := g.takeApplied(e.Index, e.Term)
	if !ok || p.done {
		return
	}
	a := pendingAck{index: e.Index, term: e.Term, who: p.who}
	if len(g.unacked) > 0 || !g.enough(e.Index) {
		a.results = make([]CommandResult, len(e.Commands))
		for i := range e.Commands {
			a.results[i] = e.Commands[i].Result
		}
		g.unacked = append(g.unacked, a)
		return
	}
	for i, w := range a.who {
		if w != nil && i < len(e.Commands) {
			w.Proposed(Outcome{Index: e.Index, Term: e.Term, Command: i, Result: e.Commands[i].Result})
		}
	}
}

// install takes a snapshot from the leader over: into the update for the disk,
// the storage and the machine.
func (g *Group) install(snap *raftpb.Snapshot, u *wal.GroupUpdate) bool {
	env, err := decodeEnvelope(snap.GetData())
	meta := snap.GetMetadata()
	if err == nil && env.applied < meta.GetIndex() {
		err = errEnvelope
	}
	if err != nil {
		g.fail(fmt.Errorf("group %d: snapshot from the leader: %w", g.id, err))
		return false
	}
	u.Snapshot = &wal.Snapshot{Index: env.applied, Data: snap.GetData()}
	u.Base = &wal.CompactionPoint{Index: meta.GetIndex(), Term: meta.GetTerm(), Reset: true}
	g.store.reset(wal.CompactionPoint{Index: meta.GetIndex(), Term: meta.GetTerm()})
	// Raft has the members of the snapshot now. Newer ones come again with the log.
	g.store.conf, g.leaving = env.conf, nil
	if env.reapplyFrom > 0 || env.applied < g.appliedIndex {
		g.store.redoTo = max(env.applied, g.appliedIndex)
	}
	if env.applied <= g.appliedIndex {
		return true // the machine is further
	}
	if err := g.machine.Restore(machineIndex(env.applied), env.data); err != nil {
		g.fail(fmt.Errorf("group %d: restoring the leader's snapshot: %w", g.id, err))
		return false
	}
	g.appliedIndex = env.applied
	g.applied.Store(g.appliedIndex)
	g.tookSnapshot(&env, len(env.data))
	return true
}

// snapshotter knows when the machine's next snapshot is due.
type snapshotter struct {
	index       uint64 // of the last one
	reapplyFrom uint64 // of the last one: the log is needed from there on
	size        int    // of the last one
	bytes       int    // applied since
	due         bool   // whatever bytes says
	// persisting: a DurableMachine machine was asked for what a snapshot waits for.
	persisting bool
	// early: the last one was not due, and is for the next start alone; see storedMore.
	early bool
}

func (g *Group) tookSnapshot(e *snapshotEnvelope, size int) {
	g.host.tails.Add(-int64(g.snap.bytes))
	g.snap = snapshotter{index: e.applied, reapplyFrom: e.reapplyFrom, size: size, persisting: g.snap.persisting}
}

// What groups have applied since their snapshots a start has to apply again. Once all have more
// than tailsBytes of it together, each that has more than tailBytes takes a snapshot: many groups
// with a little each are as much as one that has it all.
const (
	tailsBytes = 32 << 20
	tailBytes  = 64 << 10
)

// A tail is also at least so many times as long as the snapshot before it, which bounds what
// snapshots add to the log: tailTimes as a rule, and shortTailTimes beyond tailsBytes. The snapshot
// of a partition grows with its backlog, and so does its tail.
const (
	tailTimes      = 32
	shortTailTimes = 8
)

// snapshotDue tells whether the machine's next snapshot is.
func (g *Group) snapshotDue() bool {
	least, times := g.host.opt.SnapshotBytes, tailTimes
	if _, durable := g.machine.(DurableMachine); !durable && g.host.tails.Load() > tailsBytes {
		least, times = min(least, tailBytes), shortTailTimes
	}
	if g.snap.bytes >= tailBytes && g.host.opt.Log.HasQuota(g.id) && g.machine.Floor() > g.snap.index+1 {
		return true // the last one keeps entries on the disk that the machine has given up
	}
	return g.snap.bytes >= max(least, times*g.snap.size) || g.snap.due || g.store.asked
}

// earlyShare is the part of Options.SnapshotBytes, as its denominator, that is applied at least
// between two snapshots that storedMore asks for.
const earlyShare = 128

// storedMore tells whether a DurableMachine has put on disk what a start would read from the log
// for nothing. A snapshot of a few bytes spares it that, and asks nothing of the machine.
func (g *Group) storedMore() bool {
	m, ok := g.machine.(DurableMachine)
	return ok && g.snap.bytes >= g.host.opt.SnapshotBytes/earlyShare && g.maySnapshotAt(m.Durable())
}

// maySnapshotAt tells whether an entry that was applied is newer than the last snapshot, and knows
// the members.
func (g *Group) maySnapshotAt(index uint64) bool {
	return index > g.snap.index && index >= g.conf().index
}

// recentBytes is how much of the newest log a busy group with other replicas
// keeps in memory for them.
const recentBytes = 256 << 10

// upkeep takes a snapshot if one is due, and drops what the machine no longer
// needs and a snapshot covers. Both go to the disk with whatever is written
// next: nothing depends on when.
func (g *Group) upkeep() {
	if due := g.snapshotDue(); due || g.storedMore() {
		if !g.takeSnapshot() {
			return
		}
		g.snap.early = !due
	}
	if g.dirty { // else raft needs what it needed before
		g.compact()
	}
	keep := 0
	if len(g.conf().nodes) > 1 && !g.pace.on { // the followers of a paced one were sent it all
		keep = recentBytes
	}
	g.store.forget(g.appliedIndex, keep)
}

// compact moves the base of the log up to where the machine, a snapshot and raft
// let it.
func (g *Group) compact() {
	if g.snap.index <= g.store.base.Index || !g.store.worthCompacting(g.snap.index) {
		return // whatever the others say
	}
	if g.snap.early && g.store.unbased < g.host.opt.SnapshotBytes {
		return // a follower that is a little behind would need the whole state
	}
	base := min(g.snap.index, g.raft.BasicStatus().Applied, g.store.durable)
	if f := g.machine.Floor(); f > 0 {
		base = min(base, f-1)
	} else {
		base = 0
	}
	for _, redo := range []uint64{g.reapplyFrom(), g.snap.reapplyFrom} {
		if redo > 0 {
			base = min(base, redo-1)
		}
	}
	if base <= g.store.base.Index || !g.store.worthCompacting(base) {
		return
	}
	if err := g.store.compact(base); err != nil {
		g.fail(fmt.Errorf("group %d: compacting to %d: %w", g.id, base, err))
		return
	}
	g.check(g.host.opt.Log.Append(&wal.GroupUpdate{Group: g.id, Base: &g.store.base}, nil))
}

func (g *Group) takeSnapshot() bool {
	index, ok := g.snapshotIndex()
	if !ok {
		return true // it comes again
	}
	var w wal.SyncWaiter
	if g.store.asked {
		w = snapshotSyncWaiter{g} // a follower waits for it
	}
	g.store.asked, g.snap.due = false, false
	if index <= g.snap.index {
		if w != nil { // that one may still wait to be written
			return g.check(g.host.opt.Log.Append(&wal.GroupUpdate{Group: g.id}, w))
		}
		return true
	}
	env := snapshotEnvelope{applied: index, conf: g.store.conf}
	if redo := g.reapplyFrom(); redo <= index {
		env.reapplyFrom = redo
	}
	data, err := env.append(nil)
	head := len(data)
	if err == nil {
		data, err = g.machine.Snapshot(data)
	}
	if err != nil {
		g.fail(fmt.Errorf("group %d: snapshot of its machine: %w", g.id, err))
		return false
	}
	g.tookSnapshot(&env, len(data)-head)
	return g.check(g.host.opt.Log.Append(&wal.GroupUpdate{Group: g.id, Snapshot: &wal.Snapshot{Index: index, Data: data}}, w))
}

// reapplyFrom is the first entry that may change the members and is not applied to them, though
// the machine is further; 0 if there is none.
func (g *Group) reapplyFrom() uint64 {
	if g.leaving != nil {
		return g.leaving.GetIndex()
	}
	if next := g.raft.BasicStatus().Applied + 1; next <= g.store.redoTo {
		return next
	}
	return 0
}

// snapshotIndex is the entry that a snapshot taken now is of. Of a machine that
// stores its state by itself it can be one that was applied before; false means
// that none is there yet that is newer than the last snapshot and knows the
// members, and that the machine was asked.
func (g *Group) snapshotIndex() (uint64, bool) {
	m, ok := g.machine.(DurableMachine)
	if !ok {
		return g.appliedIndex, true
	}
	switch d := m.Durable(); {
	case d >= g.handedIndex:
		return g.appliedIndex, true // the entries since are not the machine's
	case g.maySnapshotAt(d):
		return d, true
	}
	if !g.snap.persisting {
		g.snap.persisting = true
		m.Persist(func() { g.control(func() { g.snap.persisting = false }) })
	}
	return 0, false
}

// snapshotSyncWaiter goes on sending to followers once the snapshot that they wait for is on disk.
type snapshotSyncWaiter struct{ g *Group }

// Durable implements wal.SyncWaiter.
func (f snapshotSyncWaiter) Durable(err error) {
	f.g.control(func() {
		if f.g.check(err) {
			f.g.sendFrom(0)
		}
	})
}
