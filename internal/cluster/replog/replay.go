package replog

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Startup.
//
// A state machine restored from a snapshot still needs the entries after that snapshot. If Raft
// requested them group by group, the shared WAL would be read once per group. Instead, all groups
// are opened first, and the entries known to be committed are applied in a single pass over the
// WAL. The Raft nodes are created afterwards, with these entries already applied.
//
// An entry is known to be committed if the stored commit index covers it, or if this replica is the
// only voter. Entries after a membership change are left to Raft, because their quorum may depend
// on the new members. The rest of the log is still scanned for membership changes; see
// memberchanges.go.

// Open creates or restores a replica like Start, but does not apply the entries after its snapshot.
// The replica does not run until Begin is called.
func (h *Host) Open(cfg GroupConfig) (*Group, error) {
	if h.Group(cfg.ID) != nil {
		return nil, fmt.Errorf("replog: Raft group %d is already running", cfg.ID)
	}
	if _, err := h.opt.Log.Info(cfg.ID); errors.Is(err, wal.ErrNoGroup) {
		if err := h.create(cfg); err != nil {
			return nil, err
		}
	} else if err != nil {
		return nil, err
	}
	g, err := newGroup(h, cfg)
	if err != nil {
		return nil, err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.closed || h.mu.groups[cfg.ID] != nil {
		return nil, ErrStopped
	}
	h.mu.groups[cfg.ID] = g
	h.mu.opened = append(h.mu.opened, g)
	return g, nil
}

// Begin starts the opened groups with the given IDs, or all opened groups if ids is empty. It
// replays their entries in a single pass over the WAL. On any error, including one from the WAL's
// Progress callback, all of these groups are stopped. If the WAL is corrupt, Begin also fails the
// WAL.
func (h *Host) Begin(ids ...uint64) error {
	h.beginMu.Lock()
	defer h.beginMu.Unlock()
	groups := h.takeOpened(ids)
	err := h.replay(groups)
	for i := 0; i < len(groups) && err == nil; i++ {
		err = groups[i].startRaft()
	}
	if errors.Is(err, wal.ErrCorrupt) {
		h.opt.Log.Fail(err)
	}
	for _, g := range groups {
		if err != nil {
			h.unregister(g.id)
			g.shutdown(ErrStopped)
			continue
		}
		g.mu.Lock()
		g.mu.run = idle
		g.mu.Unlock()
		h.activate(g)
		g.control(g.campaignIfOnlyVoter)
	}
	return err
}

// takeOpened removes and returns the opened groups with the given IDs, or all opened groups if ids
// is empty.
func (h *Host) takeOpened(ids []uint64) (taken []*Group) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var left []*Group
	for _, g := range h.mu.opened {
		if len(ids) == 0 || slices.Contains(ids, g.id) {
			taken = append(taken, g)
		} else {
			left = append(left, g)
		}
	}
	h.mu.opened = left
	return taken
}

// replay applies the entries known to be committed to the state machines of groups, in one pass
// over the WAL.
func (h *Host) replay(groups []*Group) error {
	byID := make(map[uint64]*Group, len(groups))
	var spans []wal.EntryRange
	for _, g := range groups {
		if g.appliedIndex < g.store.last {
			byID[g.id] = g
			spans = append(spans, wal.EntryRange{Group: g.id, First: g.appliedIndex + 1, End: g.store.last + 1})
		}
	}
	var failed error
	err := h.opt.Log.Replay(spans, func(id uint64, e *wal.Entry) bool {
		g := byID[id]
		more := failed == nil && g.replay(e)
		if g.err != nil {
			failed = g.err
		}
		return more
	})
	return errors.Join(failed, err)
}

// committed returns the highest index known at startup to be committed.
func (g *Group) committed() uint64 {
	if g.onlyVoter() {
		return g.store.last
	}
	return g.store.state.Commit
}

// replay applies one entry at startup, unless the entry must be left to Raft. It returns false
// after an error.
func (g *Group) replay(e *wal.Entry) (more bool) {
	s := g.store
	switch change := raftpb.EntryType(e.Tag) != raftpb.EntryNormal && e.Index > g.conf().index; {
	case change:
		// A leader proposes a membership change only after it has applied the previous one. Finding
		// this change therefore proves that the previous one, at index s.changed, is committed.
		s.decided, s.changed = s.changed, e.Index
		return true
	case s.changed > 0 || e.Index > g.committed():
		return true
	case raftpb.EntryType(e.Tag) == raftpb.EntryNormal && hasCommands(e.Data):
		data := e.Data
		if !g.borrows {
			data = bytes.Clone(data)
		}
		if !g.addEntry(e.Index, e.Term, data) || !g.applyToMachine() {
			return false
		}
	}
	g.appliedIndex = e.Index
	g.countAppliedBytes(len(e.Data) + 64)
	return true
}

// startRaft creates the group's Raft node, which resumes after the replayed entries.
func (g *Group) startRaft() error {
	s := g.store
	if g.onlyVoter() {
		// This replica is the only voter, so all applied entries are committed. Raise the commit
		// index in memory; it reaches the disk when the next election writes its term. The index is
		// capped at s.last, because the log can end before the snapshot's index if creation of the
		// group was interrupted.
		s.state.Commit = max(s.state.Commit, min(g.appliedIndex, s.last))
	}
	s.state.Commit = max(s.state.Commit, s.decided)
	applied := g.appliedIndex
	if s.redoFrom > 0 {
		applied = min(applied, s.redoFrom-1)
	}
	node, err := raft.NewRawNode(&raft.Config{
		ID: g.replica, ElectionTick: electionTicks, HeartbeatTick: heartbeatTicks, Storage: s,
		// Entries up to this index are covered by the snapshot or were just replayed.
		Applied:            min(applied, s.state.Commit),
		AsyncStorageWrites: true, CheckQuorum: true, PreVote: true, StepDownOnRemoval: true,
		MaxSizePerMsg: 1 << 20, MaxCommittedSizePerReady: 4 << 20,
		MaxInflightMsgs: 256, MaxInflightBytes: 16 << 20,
		MaxUncommittedEntriesSize: uint64(g.host.opt.MaxUncommitted),
		DisableProposalForwarding: true, Logger: raftLogger{g.host.opt.Logger.With("group", g.id)},
	})
	if err != nil {
		return err
	}
	g.raft = &raftCore{node, s, g.failUnreadable}
	g.applied.Store(g.appliedIndex)
	g.commit.Store(s.state.Commit)
	g.ticking = true
	g.election.term = s.state.Term
	return nil
}
