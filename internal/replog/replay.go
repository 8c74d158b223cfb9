package replog

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/wal"
)

// The start.
//
// A machine that is restored from its snapshot lacks the entries since. Raft would ask for them
// group by group, and read the whole log for each, as all groups share it. So groups are opened
// first, and then their machines are given what is known to be committed with one pass over the
// log; only then raft is made, which finds all of it applied.
//
// Committed is what the hard state on disk says, and in a group with one voter everything that it
// has on its disk. Entries behind a change of members are left to raft: they may have needed the
// new ones. But the whole log is looked through for such changes; see memberchanges.go.

// Open restores a replica of a group as Start does, but for the entries since its snapshot: it
// begins to run with the next Begin.
func (h *Host) Open(cfg GroupConfig) (*Group, error) {
	if h.Group(cfg.ID) != nil {
		return nil, fmt.Errorf("replog: group %d runs already", cfg.ID)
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

// Begin has groups run that were opened, those with the given numbers or, without any, all of them:
// with one pass over the log. After an error, also from the Progress of the log's Options, they
// have ended. A log that cannot be read stops, as when raft cannot read it.
func (h *Host) Begin(ids ...uint64) error {
	h.beginning.Lock()
	defer h.beginning.Unlock()
	groups := h.takeOpened(ids)
	err := h.replay(groups)
	for i := 0; i < len(groups) && err == nil; i++ {
		err = groups[i].join()
	}
	if errors.Is(err, wal.ErrCorrupt) {
		h.opt.Log.Fail(err)
	}
	for _, g := range groups {
		if err != nil {
			h.drop(g.id)
			g.end(ErrStopped)
			continue
		}
		g.mu.Lock()
		g.mu.run = idle
		g.mu.Unlock()
		h.activate(g)
		g.control(g.begin)
	}
	return err
}

// takeOpened gives those groups that wait for Begin, or all that do.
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

// replay brings machines up to what is committed.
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

// committed is the last entry that is known to be committed.
func (g *Group) committed() uint64 {
	if g.onlyVoter() {
		return g.store.last
	}
	return g.store.state.Commit
}

// replay applies an entry, unless raft has to do it. more is false after an error.
func (g *Group) replay(e *wal.Entry) (more bool) {
	s := g.store
	switch change := raftpb.EntryType(e.Tag) != raftpb.EntryNormal && e.Index > g.conf().index; {
	case change:
		// this one was proposed when the one before was applied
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
	g.count(len(e.Data) + 64)
	return true
}

// join makes raft, which goes on behind what was applied.
func (g *Group) join() error {
	s := g.store
	if g.onlyVoter() {
		// Goes to the disk with the term of the election. The log can end before the snapshot, if
		// the making of the group was interrupted.
		s.state.Commit = max(s.state.Commit, min(g.appliedIndex, s.last))
	}
	s.state.Commit = max(s.state.Commit, s.decided)
	applied := g.appliedIndex
	if s.redoFrom > 0 {
		applied = min(applied, s.redoFrom-1)
	}
	node, err := raft.NewRawNode(&raft.Config{
		ID: g.replica, ElectionTick: electionTicks, HeartbeatTick: heartbeatTicks, Storage: s,
		// Entries up to there were applied before the snapshot was taken, or just now.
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
	g.raft = &raftCore{node, s, g.unreadable}
	g.applied.Store(g.appliedIndex)
	g.commit.Store(s.state.Commit)
	g.ticking = true
	g.election.term = s.state.Term
	return nil
}
