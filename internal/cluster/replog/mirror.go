package replog

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// MirroredMachine is the state machine of a group in a Mirror. It is also a MirroredStore or a
// MirroredQueue, unless its snapshot is its whole state.
type MirroredMachine interface {
	StateMachine
	// ApplyKeeping is like Apply, but removes no message that may have moved to another group.
	ApplyKeeping(entries []Entry) error
}

// MirroredStore is a MirroredMachine that keeps its state on disk.
type MirroredStore interface {
	Durable() uint64 // see DurableMachine
	// Replace is like DurableMachine.Import, but also accepts an older state.
	Replace(from io.Reader) error
	// Sync writes the applied state to disk.
	Sync() error
}

// MirroredQueue is a MirroredMachine that reads its messages from the log.
type MirroredQueue interface {
	// DropMessages makes the machine independent of all entries so far.
	DropMessages()
}

// Mirror holds copies of Raft groups that are no members of them. It stores committed entries that
// the caller has fetched, and applies them when the caller says so. It is safe for concurrent use.
// See docs/design/standby.md.
type Mirror struct {
	log       *wal.Log
	machineOf func(group uint64) MirroredMachine

	mu        sync.Mutex
	groups    map[uint64]*mirroredGroup
	importing map[uint64]bool // the groups whose MirroredStore is being replaced
}

// mirroredGroup is one group of a Mirror. In its hard state, Term is that of the last entry, Commit
// is the applied index, and Vote holds MirrorPosition.Source above the flag wasReplaced.
type mirroredGroup struct {
	recoveredReplica
	base         uint64
	snapshot     uint64 // index of the newest snapshot
	snapshotSize int64
}

// wasReplaced marks a group whose earlier copy was discarded for a snapshot.
const wasReplaced = 1

// errMirrorMoved means that another caller has changed the group, so the input no longer fits.
var errMirrorMoved = errors.New("replog: the mirrored log has changed in the meantime")

// OpenMirror loads the groups in log. machineOf returns the state machine of a group, which
// OpenMirror and Reset then restore.
func OpenMirror(log *wal.Log, machineOf func(group uint64) MirroredMachine) (*Mirror, error) {
	m := &Mirror{log: log, machineOf: machineOf, groups: map[uint64]*mirroredGroup{}, importing: map[uint64]bool{}}
	applied := map[uint64]uint64{}
	for _, id := range log.Groups() {
		store, env, err := openStorage(log, id, new(wal.Reader), log.ReadSnapshot)
		if err != nil {
			return nil, err
		}
		g := &mirroredGroup{base: store.base.Index, snapshot: env.applied, snapshotSize: int64(len(env.data))}
		g.recoveredReplica = recoveredReplica{machine: machineOf(id), state: store.state, applied: env.applied, last: store.last}
		if g.state.Term, err = log.Term(id, g.last); err == nil {
			err = g.machine.Restore(machineIndex(env.applied), env.data)
		}
		if err != nil {
			return nil, fmt.Errorf("replog: Raft group %d: %w", id, err)
		}
		m.groups[id], applied[id] = g, g.state.Commit
	}
	return m, m.Apply(applied)
}

// ListPositions returns the position of each group, including the entries that are not synced yet.
func (m *Mirror) ListPositions() map[uint64]MirrorPosition {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := make(map[uint64]MirrorPosition, len(m.groups))
	for id, g := range m.groups {
		all[id] = MirrorPosition{Group: id, Last: g.last, Term: g.state.Term, Source: g.state.Vote >> 1}
	}
	return all
}

// Append adds entries to a group's log, and skips those that it has. The caller must sync the WAL.
// It returns ErrFull instead of waiting for disk space.
func (m *Mirror) Append(group, source uint64, entries []wal.Entry, isEssential bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	g := m.groups[group]
	if g == nil || g.state.Vote>>1 != source || entries[0].Index > g.last+1 {
		return errMirrorMoved
	}
	if entries = entries[min(uint64(len(entries)), g.last+1-entries[0].Index):]; len(entries) == 0 {
		return nil
	}
	bytes := 0
	for i := range entries {
		bytes += len(entries[i].Data)
	}
	room, isAdmitted := m.log.Admit(group, len(entries), bytes, isEssential)
	if !isAdmitted {
		return ErrFull
	}
	last := &entries[len(entries)-1]
	u := wal.GroupUpdate{Group: group, Entries: entries, Admitted: room}
	if last.Term != g.state.Term {
		u.State = &g.state
	}
	g.last, g.state.Term = last.Index, last.Term
	return m.log.Append(&u, nil)
}

// Reset replaces a group with a snapshot. state is the export of a MirroredStore, and is otherwise
// not read. After the transfer, Reset passes the step that starts the new log to guard, so that the
// caller can hold a lock of its own for it.
func (m *Mirror) Reset(group, source uint64, s *MirrorSnapshot, state io.Reader, guard func(install func() error) error) error {
	machine := m.machineOf(group)
	if store, ok := machine.(MirroredStore); ok {
		if err := m.detach(group, store); err != nil {
			return err
		}
		defer func() {
			m.mu.Lock()
			defer m.mu.Unlock()
			delete(m.importing, group)
		}()
		if err := store.Replace(state); err != nil {
			return err
		}
	}
	return guard(func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		if err := machine.Restore(machineIndex(s.Applied), s.Data); err != nil {
			return fmt.Errorf("replog: Raft group %d: %w", group, err)
		}
		return m.restart(group, machine, s, source)
	})
}

// detach leaves a store with all its entries applied, and without a log. If the transfer that
// follows is interrupted, no entry is thus applied to the state of another log.
func (m *Mirror) detach(group uint64, store MirroredStore) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.importing[group] {
		return errMirrorMoved
	}
	if g := m.groups[group]; g != nil {
		err := m.log.Sync()
		if err == nil {
			err = errors.Join(m.apply(map[uint64]uint64{group: g.last}, true), store.Sync())
		}
		if err == nil {
			delete(m.groups, group)
			err = errors.Join(m.log.Remove(group, nil), m.log.Sync())
		}
		if err != nil {
			return err
		}
	}
	m.importing[group] = true
	return nil
}

// restart gives a group an empty log, for a machine that is at snapshot s. The caller must hold mu.
func (m *Mirror) restart(group uint64, machine StateMachine, s *MirrorSnapshot, source uint64) error {
	data, err := encodeSoleEnvelope(s.Applied)
	if err != nil {
		return err
	}
	g := &mirroredGroup{base: s.Base.Index, snapshot: s.Applied, snapshotSize: int64(len(s.Data))}
	g.recoveredReplica = recoveredReplica{machine: machine, applied: s.Applied, last: s.Base.Index}
	g.state = wal.HardState{Term: s.Base.Term, Vote: source << 1, Commit: s.Base.Index}
	if old := m.groups[group]; old != nil {
		g.state.Vote |= wasReplaced
		if old.snapshot >= s.Applied || old.base > s.Base.Index { // the WAL would keep the old ones
			if err := m.log.Remove(group, nil); err != nil {
				return err
			}
		}
	}
	m.groups[group] = g
	return m.log.Append(&wal.GroupUpdate{
		Group: group, Snapshot: &wal.Snapshot{Index: s.Applied, Data: append(data, s.Data...)},
		Base: &wal.CompactionPoint{Index: s.Base.Index, Term: s.Base.Term, Reset: true}, State: &g.state,
	}, nil)
}

// Remove deletes a group, which must not be a MirroredStore.
func (m *Mirror) Remove(group uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.groups[group] == nil {
		return nil
	}
	delete(m.groups, group)
	return m.log.Remove(group, nil)
}

// Apply applies the entries of each given group up to an index. They must be synced.
func (m *Mirror) Apply(upTo map[uint64]uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.apply(upTo, false)
}

func (m *Mirror) apply(upTo map[uint64]uint64, isKeeping bool) error {
	var spans []wal.EntryRange
	for _, id := range slices.Sorted(maps.Keys(upTo)) {
		if g := m.groups[id]; g != nil && g.applied < min(upTo[id], g.last) {
			spans = append(spans, wal.EntryRange{Group: id, First: g.applied + 1, End: min(upTo[id], g.last) + 1})
		}
	}
	if len(spans) == 0 {
		return nil
	}
	var failed error
	err := m.log.Replay(spans, func(id uint64, e *wal.Entry) bool {
		g := m.groups[id]
		apply := g.machine.Apply
		if isKeeping {
			apply = g.machine.(MirroredMachine).ApplyKeeping
		}
		if failed == nil {
			failed = g.apply(e, apply)
		}
		return failed == nil
	})
	if err = errors.Join(failed, err); err != nil {
		return err
	}
	for _, s := range spans {
		if g := m.groups[s.Group]; !isKeeping && g.state.Commit < g.applied {
			g.state.Commit = g.applied
			err = errors.Join(err, m.log.Append(&wal.GroupUpdate{Group: s.Group, State: &g.state}, nil))
		}
	}
	return err
}

// DiscardDead is like Host.DiscardDead.
func (m *Mirror) DiscardDead() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(m.groups)) {
		if err := m.discardDead(id, m.groups[id]); err != nil {
			return fmt.Errorf("replog: Raft group %d: %w", id, err)
		}
	}
	return nil
}

// maxMirrorTail is the size of the entries after which a group takes a snapshot, unless that is
// large. A start applies them again.
const maxMirrorTail = 8 << 20

func (m *Mirror) discardDead(id uint64, g *mirroredGroup) error {
	at := min(g.applied, g.last)
	if store, ok := g.machine.(MirroredStore); ok {
		at = min(at, store.Durable())
	}
	base := min(at, max(g.machine.Floor(), 1)-1)
	hasDead := base > g.base && m.log.SizeBetween(id, g.base+1, base+1) >= max(minDeadBytes, shortTailRatio*g.snapshotSize)
	hasTail := at > g.snapshot && m.log.SizeBetween(id, g.snapshot+1, at+1) >= max(maxMirrorTail, tailRatio*g.snapshotSize)
	if at > g.snapshot && (hasDead || hasTail) {
		if err := m.takeSnapshot(id, g, at); err != nil {
			return err
		}
	}
	if !hasDead {
		return nil
	}
	term, err := m.log.Term(id, base)
	if err != nil {
		return err
	}
	g.base = base
	return m.log.Append(&wal.GroupUpdate{Group: id, Base: &wal.CompactionPoint{Index: base, Term: term}}, nil)
}

func (m *Mirror) takeSnapshot(id uint64, g *mirroredGroup, at uint64) error {
	data, err := encodeSoleEnvelope(at)
	if err == nil {
		data, err = g.machine.Snapshot(data)
	}
	if err != nil {
		return err
	}
	g.snapshot, g.snapshotSize = at, int64(len(data))
	return m.log.Append(&wal.GroupUpdate{Group: id, Snapshot: &wal.Snapshot{Index: at, Data: data}}, nil)
}
