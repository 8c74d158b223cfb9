package replog

import (
	"go.etcd.io/raft/v3/tracker"
)

// A log entry is dead once the state machine does not need it any more. A group under load discards
// dead entries as a side effect of its writes; see snapshotAndCompact. Host.DiscardDead does so
// without writes, whenever the dead entries are larger than the snapshot that replaces them.

const (
	// minDeadBytes is the size of the dead entries that a group may keep. minDeadBytesIfFull
	// applies instead on a full disk.
	minDeadBytes, minDeadBytesIfFull = 64 << 10, 4 << 10
	// quietBytes is how much a group may apply between two checks, and still count as quiet.
	quietBytes = 64 << 10
	// quietTailRatio replaces tailRatio for a quiet group, and on a full disk.
	quietTailRatio = 2
)

// DiscardDead makes each replica discard the entries that its state machine no longer needs, and
// blocks until all have done so. wal.Log.FreeDead then frees their space. It reports whether a
// later call may discard more, even without further writes. It must not be called concurrently.
func (h *Host) DiscardDead() (hasMore bool) {
	isFull := h.opt.Log.Full()
	for _, g := range h.Groups() {
		seen := reclaimCheck{applied: g.applied.Load(), isFull: isFull}
		if m, ok := g.machine.(DurableMachine); ok {
			seen.durable, seen.stateBytes = m.Durable(), m.StateBytes()
		}
		if seen == g.lastCheck || !g.hasBegun() {
			continue
		}
		if isDone, err := runOnWorker(g, func() bool { return g.discardDead(isFull) }); isDone {
			g.lastCheck = seen
		} else if err == nil {
			hasMore = true
		}
	}
	return hasMore
}

// reclaimCheck holds the inputs of Group.discardDead. While they are unchanged, so is its result.
type reclaimCheck struct {
	applied, durable uint64
	stateBytes       int64
	isFull           bool
}

func (g *Group) hasBegun() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.run != opened
}

// discardDead takes a snapshot and discards entries if that frees enough space. It returns false if
// it has left dead entries that it may discard later.
func (g *Group) discardDead(isFull bool) (isDone bool) {
	if g.err != nil {
		return true
	}
	isQuiet := g.appliedSinceCheck < quietBytes
	g.appliedSinceCheck = 0
	least, ratio := int64(minDeadBytes), int64(tailRatio)
	if isFull {
		least = minDeadBytesIfFull
	}
	if isFull || isQuiet {
		ratio = quietTailRatio
	}
	last := min(g.appliedIndex, max(g.machine.Floor(), 1)-1)
	if m, ok := g.machine.(DurableMachine); ok {
		if d := m.Durable(); d < g.handedIndex {
			last = min(last, d)
		}
		// A follower that misses discarded entries must be sent the whole state. Keep the entries
		// while they are small in comparison.
		if len(g.conf().nodes) > 1 {
			least = max(least, m.StateBytes()/2)
		}
	}
	replicated := min(last, g.lowestInSyncMatch())
	dead := g.bytesUpTo(replicated)
	// Entries that were discarded earlier count too, because the snapshot still describes them.
	needsSnapshot := dead+g.snap.discarded >= max(least, ratio*int64(g.snap.size))
	if !needsSnapshot && g.bytesUpTo(min(replicated, g.snap.index)) < least {
		return isQuiet && replicated == last || g.bytesUpTo(last)+g.snap.discarded < least
	}
	g.catchUpRaft(g.store.durable) // only entries that Raft knows can be discarded
	isDone = !needsSnapshot || g.takeSnapshotIfRoom(last)
	if base := min(replicated, g.compactionLimit()); g.err == nil && base > g.store.base.Index {
		g.discardUpTo(base)
	}
	if needsSnapshot && isDone {
		g.snap.discarded = 0 // the new snapshot does not describe the discarded entries
	}
	return isDone && (g.store.base.Index >= last || g.bytesUpTo(last) < least)
}

// takeSnapshotIfRoom takes a snapshot that covers the entry at index. It returns false if the disk
// or the state machine does not allow that yet. Unlike takeSnapshot, it never waits for disk space.
func (g *Group) takeSnapshotIfRoom(index uint64) bool {
	if _, isDurable := g.machine.(DurableMachine); g.err != nil || isDurable && index <= g.snap.index {
		return true
	}
	at, ok := g.snapshotIndex()
	if !ok || at <= g.snap.index {
		return ok
	}
	env, data, ok := g.encodeSnapshot(at)
	if !ok {
		return false
	}
	if log := g.host.opt.Log; log.Full() {
		room, isAdmitted := log.Admit(g.id, 1, min(len(data), minDeadBytes), true)
		g.admitted += room
		if !isAdmitted || int64(len(data)) > max(log.FreeBytes()/2, minDeadBytes) {
			return false
		}
	}
	return g.writeSnapshot(&env, data, nil)
}

// bytesUpTo returns the size of the entries from the log's base up to index.
func (g *Group) bytesUpTo(index uint64) int64 {
	return g.host.opt.Log.SizeBetween(g.id, g.store.base.Index+1, index+1)
}

// lowestInSyncMatch returns the index up to which all in-sync replicas have the log, as far as this
// replica knows. Discarding later entries would send a snapshot to a healthy follower.
func (g *Group) lowestInSyncMatch() uint64 {
	lowest := g.store.last
	if g.leads() {
		g.forEachPeer(func(id uint64, p tracker.Progress) {
			if !g.sync.isOutOfSync(id) && !g.host.isDown(g.nodeOf(id)) {
				lowest = min(lowest, p.Match)
			}
		})
	}
	return lowest
}
