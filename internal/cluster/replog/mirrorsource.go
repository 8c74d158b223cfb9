package replog

import (
	"errors"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// MirrorPosition is the end of a group's log in a Mirror.
type MirrorPosition struct {
	Group      uint64
	Last, Term uint64 // Last is 0 if the Mirror has no log for the group
	// Source is the node from which a group was copied that each node has for itself, and else 0.
	Source uint64
}

// MirrorSnapshot starts a group in a Mirror. The entries after Base must follow.
type MirrorSnapshot struct {
	Base    wal.CompactionPoint
	Applied uint64
	Data    []byte // of the state machine
}

// Continues reports whether this replica's log continues that of a Mirror. applied is a result of
// ReadIndex. The logs can differ after a quorum repair.
func (g *Group) Continues(p MirrorPosition, applied uint64) (bool, error) {
	if p.Last == 0 || p.Last > applied {
		return false, nil
	}
	term, err := g.host.opt.Log.Term(g.id, p.Last)
	if errors.Is(err, wal.ErrCompacted) {
		return false, nil
	}
	return term == p.Term, err
}

// ReadMirrorSnapshot returns the newest snapshot. A DurableMachine's state must be exported after
// the call.
func (g *Group) ReadMirrorSnapshot() (*MirrorSnapshot, error) {
	store, env, err := openStorage(g.host.opt.Log, g.id, new(wal.Reader), g.host.opt.Log.ReadSnapshot)
	if err != nil {
		return nil, err
	}
	return &MirrorSnapshot{Base: store.base, Applied: env.applied, Data: env.data}, nil
}
