package replog

import (
	"fmt"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// apply passes committed entries to the state machine and returns the results to their proposers.
// It returns false if the group has failed.
func (g *Group) apply(es []*raftpb.Entry) bool {
	if g.err != nil {
		return false // the state machine may have failed on an earlier entry
	}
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
			if !g.applySeal(e) {
				return false
			}
		case len(e.GetData()) == 0: // the empty entry that starts a leader's term
			if !g.applyToMachine() {
				return false
			}
			g.appliedIndex = max(g.appliedIndex, e.GetIndex())
			if e.GetTerm() == g.term && g.leads() && !g.ready {
				g.ready = true
				g.resumeChange()
				g.publishLeader(g.replica)
			}
		case e.GetIndex() <= g.appliedIndex:
			// Skip the entry: the snapshot that the state machine was restored from includes it.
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
	g.countAppliedBytes(bytes)
	return true
}

// countAppliedBytes adds to the byte counters that trigger snapshots, commit index writes and
// compaction.
func (g *Group) countAppliedBytes(bytes int) {
	g.snap.bytes += bytes
	g.appliedSinceCheck += bytes
	g.host.totalTailBytes.Add(int64(bytes))
	g.store.unwritten += bytes
	g.store.uncompactedBytes += bytes
}

// addEntry decodes an entry and adds it to the batch for the next applyToMachine call. If decoding
// fails, it stops the group and returns false.
func (g *Group) addEntry(index, term uint64, data []byte) bool {
	from := len(g.commands)
	var err error
	if g.commands, err = appendCommands(g.commands, data); err != nil {
		g.fail(fmt.Errorf("replog: Raft group %d, entry %d: %w", g.id, index, err))
		return false
	}
	// The Commands slice is provisional, because a later append may reallocate g.commands.
	// applyToMachine calls cutCommands to set the final slices once the batch is complete.
	g.entries = append(g.entries, Entry{Index: index, Term: term, Commands: g.commands[from:]})
	return true
}

// applyToMachine applies the batch collected by addEntry. If the state machine fails, it stops the
// group and returns false.
func (g *Group) applyToMachine() bool {
	if len(g.entries) == 0 {
		return true
	}
	cutCommands(g.entries, g.commands)
	if err := g.machine.Apply(g.entries); err != nil {
		g.fail(fmt.Errorf("replog: Raft group %d: %w", g.id, err))
		return false
	}
	g.appliedIndex = g.entries[len(g.entries)-1].Index
	g.handedIndex = g.appliedIndex
	for i := range g.entries {
		g.completeProposal(&g.entries[i])
	}
	clear(g.entries)
	clear(g.commands)
	g.entries, g.commands = g.entries[:0], g.commands[:0]
	const limit = 4096 // maximum buffer capacity kept for reuse, in commands
	if cap(g.commands) > limit {
		g.entries, g.commands = nil, nil
	}
	return true
}

// completeProposal sends the results of an applied entry to its proposers. If the entry must first
// reach more replicas, it is queued in unacked instead.
func (g *Group) completeProposal(e *Entry) {
	p, ok := g.popInFlight(e.Index, e.Term)
	if !ok || p.done {
		return
	}
	a := pendingAck{index: e.Index, term: e.Term, proposers: p.proposers}
	if len(g.unacked) > 0 || !g.canAcknowledge(e.Index) {
		a.results = make([]CommandResult, len(e.Commands))
		for i := range e.Commands {
			a.results[i] = e.Commands[i].Result
		}
		g.unacked = append(g.unacked, a)
		return
	}
	for i, w := range a.proposers {
		if w != nil && i < len(e.Commands) {
			w.Proposed(Outcome{Index: e.Index, Term: e.Term, Command: i, Result: e.Commands[i].Result})
		}
	}
}

// installSnapshot installs a snapshot received from the leader. It adds the snapshot to the WAL
// update u, resets the Raft storage and restores the state machine. It returns false if the group
// has failed.
func (g *Group) installSnapshot(snap *raftpb.Snapshot, u *wal.GroupUpdate) bool {
	env, err := decodeEnvelope(snap.GetData())
	meta := snap.GetMetadata()
	if err == nil && env.applied < meta.GetIndex() {
		err = errEnvelope
	}
	if err != nil {
		g.fail(fmt.Errorf("replog: Raft group %d: invalid snapshot from the leader: %w", g.id, err))
		return false
	}
	u.Snapshot = &wal.Snapshot{Index: env.applied, Data: snap.GetData()}
	u.Base = &wal.CompactionPoint{Index: meta.GetIndex(), Term: meta.GetTerm(), Reset: true}
	g.store.reset(wal.CompactionPoint{Index: meta.GetIndex(), Term: meta.GetTerm()})
	// Switch to the membership stored in the snapshot, which Raft now uses. Any later membership
	// changes are applied again from the log.
	g.store.conf, g.leaving = env.conf, nil
	if env.reapplyFrom > 0 || env.applied < g.appliedIndex {
		g.store.redoTo = max(env.applied, g.appliedIndex)
	}
	if env.applied <= g.appliedIndex {
		return true // the state machine is already at or past the snapshot
	}
	if err := g.machine.Restore(machineIndex(env.applied), env.data); err != nil {
		g.fail(fmt.Errorf("replog: Raft group %d: failed to restore the leader's snapshot: %w", g.id, err))
		return false
	}
	g.appliedIndex = env.applied
	g.applied.Store(g.appliedIndex)
	g.recordSnapshot(&env, len(env.data))
	return true
}

// snapshotter holds the state that determines when the next snapshot is due.
type snapshotter struct {
	index       uint64 // index of the last snapshot
	reapplyFrom uint64 // first entry to reapply after restoring the last snapshot; 0 if none
	size        int    // size of the last snapshot in bytes
	bytes       int    // bytes applied since the last snapshot
	discarded   int64  // bytes of entries discarded since the last snapshot
	due         bool   // forces a snapshot, however few bytes were applied
	// persisting is true while a DurableMachine.Persist call is in progress.
	persisting bool
	// early is true if the last snapshot was taken before it was due, only to shorten the next
	// startup. See earlySnapshotDue.
	early bool
}

func (g *Group) recordSnapshot(e *snapshotEnvelope, size int) {
	g.host.totalTailBytes.Add(-int64(g.snap.bytes))
	g.snap = snapshotter{index: e.applied, reapplyFrom: e.reapplyFrom, size: size, persisting: g.snap.persisting}
}

// A group's tail is the part of its log that was applied since its last snapshot. The tail must be
// replayed at startup, and the startup time depends on the total size of all groups' tails. So once
// that total exceeds maxTotalTailBytes, a group may take a snapshot as soon as its own tail reaches
// minTailBytes.
const (
	maxTotalTailBytes = 32 << 20
	minTailBytes      = 64 << 10
)

// These ratios limit the space that snapshots add to the log. A snapshot is due only when the bytes
// applied since the previous snapshot reach tailRatio times that snapshot's size. A partition with
// a large backlog has large snapshots, and therefore takes them less often. shortTailRatio replaces
// tailRatio while the tails of all groups total more than maxTotalTailBytes.
const (
	tailRatio      = 32
	shortTailRatio = 8
)

// snapshotDue reports whether the group should take a snapshot now.
func (g *Group) snapshotDue() bool {
	least, times := g.host.opt.SnapshotBytes, tailRatio
	if _, durable := g.machine.(DurableMachine); !durable && g.host.totalTailBytes.Load() > maxTotalTailBytes {
		least, times = min(least, minTailBytes), shortTailRatio
	}
	if g.snap.bytes >= minTailBytes && g.host.opt.Log.HasQuota(g.id) && g.machine.Floor() > g.snap.index+1 {
		return true // the last snapshot pins entries that the state machine no longer needs
	}
	return g.snap.bytes >= max(least, times*g.snap.size) || g.snap.due || g.store.snapshotRequested
}

// earlySnapshotDivisor limits how often a group takes an early snapshot (see earlySnapshotDue).
// After its last snapshot, the group must first apply a minimum number of bytes. That minimum is
// Options.SnapshotBytes divided by earlySnapshotDivisor, or 64 KiB by default.
const earlySnapshotDivisor = 128

// earlySnapshotDue reports whether a DurableMachine has persisted entries beyond the last snapshot.
// A new snapshot then avoids replaying those entries at startup. Such a snapshot is cheap: it takes
// only a few bytes and does not require the state machine to flush.
func (g *Group) earlySnapshotDue() bool {
	m, ok := g.machine.(DurableMachine)
	return ok && g.snap.bytes >= g.host.opt.SnapshotBytes/earlySnapshotDivisor && g.maySnapshotAt(m.Durable())
}

// maySnapshotAt reports whether the applied entry at index is newer than the last snapshot and not
// older than the latest membership change.
func (g *Group) maySnapshotAt(index uint64) bool {
	return index > g.snap.index && index >= g.conf().index
}

// recentBytes is how many bytes of its newest entries a busy group keeps in memory to send to other
// replicas.
const recentBytes = 256 << 10

// snapshotAndCompact takes a snapshot if one is due, and discards entries that a snapshot covers
// and the state machine no longer needs. Neither step forces a sync: the resulting records reach
// the disk with the next write.
func (g *Group) snapshotAndCompact() {
	if due := g.snapshotDue(); due || g.earlySnapshotDue() {
		if !g.takeSnapshot() {
			return
		}
		g.snap.early = !due
	}
	if g.dirty { // The compaction limit can change only if Raft received input in this turn.
		g.compact()
	}
	keep := 0
	// Keep recent entries in memory, so that they can be sent to followers. A paced group (one that
	// runs less often because the host is busy; see pace.go) does not need to, because it has
	// already sent all its entries.
	if len(g.conf().nodes) > 1 && !g.pace.on {
		keep = recentBytes
	}
	g.store.evictApplied(g.appliedIndex, keep)
}

// compact discards the oldest log entries, as far as the state machine, the last snapshot and Raft
// allow.
func (g *Group) compact() {
	if g.snap.index <= g.store.base.Index || !g.store.worthCompacting(g.snap.index) {
		return // the last snapshot covers too few of the remaining entries
	}
	if g.snap.early && len(g.conf().nodes) > 1 && g.store.uncompactedBytes < g.host.opt.SnapshotBytes {
		return // keep the log, or a slightly lagging follower would need a full state transfer
	}
	if base := g.compactionLimit(); base > g.store.base.Index && g.store.worthCompacting(base) {
		g.discardUpTo(base)
	}
}

// compactionLimit returns the highest index up to which entries may be discarded.
func (g *Group) compactionLimit() uint64 {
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
	return base
}

// discardUpTo makes base the log's compaction point.
func (g *Group) discardUpTo(base uint64) {
	g.snap.discarded += g.bytesUpTo(base)
	if err := g.store.compact(base); err != nil {
		g.fail(fmt.Errorf("replog: Raft group %d: failed to compact the log up to entry %d: %w", g.id, base, err))
		return
	}
	g.check(g.host.opt.Log.Append(&wal.GroupUpdate{Group: g.id, Base: &g.store.base}, nil))
}

func (g *Group) takeSnapshot() bool {
	index, ok := g.snapshotIndex()
	if !ok {
		return true // the state machine has not persisted enough yet; a later turn retries
	}
	var w wal.SyncWaiter
	if g.store.snapshotRequested {
		w = snapshotSyncWaiter{g} // a follower is waiting for the snapshot
	}
	g.store.snapshotRequested, g.snap.due = false, false
	if index <= g.snap.index {
		if w != nil { // the previous snapshot may not be on disk yet
			return g.check(g.host.opt.Log.Append(&wal.GroupUpdate{Group: g.id}, w))
		}
		return true
	}
	env, data, ok := g.encodeSnapshot(index)
	return ok && g.writeSnapshot(&env, data, w)
}

// encodeSnapshot returns a snapshot at index, and its encoding. It returns false if the group has
// failed.
func (g *Group) encodeSnapshot(index uint64) (env snapshotEnvelope, data []byte, ok bool) {
	env = snapshotEnvelope{applied: index, conf: g.store.conf}
	if redo := g.reapplyFrom(); redo <= index {
		env.reapplyFrom = redo
	}
	data, err := env.append(nil)
	head := len(data)
	if err == nil {
		data, err = g.machine.Snapshot(data)
	}
	if err != nil {
		g.fail(fmt.Errorf("replog: Raft group %d: failed to take a snapshot: %w", g.id, err))
		return env, nil, false
	}
	env.data = data[head:]
	return env, data, true
}

// writeSnapshot appends the result of encodeSnapshot to the WAL. w may be nil.
func (g *Group) writeSnapshot(env *snapshotEnvelope, data []byte, w wal.SyncWaiter) bool {
	g.recordSnapshot(env, len(env.data))
	return g.check(g.host.opt.Log.Append(&wal.GroupUpdate{Group: g.id, Snapshot: &wal.Snapshot{Index: env.applied, Data: data}}, w))
}

// reapplyFrom returns the index from which Raft must reapply the log after a restart, or 0 if
// nothing needs to be reapplied. The state machine can have applied entries that follow a
// membership change before that change takes effect in Raft. A restart must then reapply the log,
// so that Raft does not miss the change.
func (g *Group) reapplyFrom() uint64 {
	if g.leaving != nil {
		return g.leaving.GetIndex()
	}
	if next := g.raft.BasicStatus().Applied + 1; next <= g.store.redoTo {
		return next
	}
	return 0
}

// snapshotIndex returns the log index that a snapshot taken now would cover. That is normally the
// applied index. For a DurableMachine that has not persisted all applied commands, it is the lower
// index that Durable returns. If maySnapshotAt rejects that lower index, snapshotIndex returns
// false and calls Persist so that a later attempt can succeed.
func (g *Group) snapshotIndex() (uint64, bool) {
	m, ok := g.machine.(DurableMachine)
	if !ok {
		return g.appliedIndex, true
	}
	switch d := m.Durable(); {
	case d >= g.handedIndex:
		return g.appliedIndex, true // all later entries are internal to Raft
	case g.maySnapshotAt(d):
		return d, true
	}
	if !g.snap.persisting {
		g.snap.persisting = true
		m.Persist(func() { g.control(func() { g.snap.persisting = false }) })
	}
	return 0, false
}

// snapshotSyncWaiter resumes sending to followers once the snapshot that they need is on disk.
type snapshotSyncWaiter struct{ g *Group }

// Durable implements wal.SyncWaiter.
func (w snapshotSyncWaiter) Durable(err error) {
	w.g.control(func() {
		if w.g.check(err) {
			w.g.sendFrom(0)
		}
	})
}
