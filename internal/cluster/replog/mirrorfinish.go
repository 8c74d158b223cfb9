package replog

import (
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// ListInterrupted returns the groups that have discarded their earlier copy for a snapshot, and
// still lack messages of that snapshot.
func (m *Mirror) ListInterrupted() (groups []uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(m.groups)) {
		if g := m.groups[id]; g.lacksMessages() && g.state.Vote&wasReplaced != 0 {
			groups = append(groups, id)
		}
	}
	return groups
}

func (g *mirroredGroup) lacksMessages() bool {
	return g.last < g.applied && g.machine.Floor() <= g.applied
}

// Finish prepares the WAL for a DisasterRecovery, and ends the use of the Mirror. It applies the
// remaining entries with ApplyKeeping. A group that lacks messages loses all of them, but keeps the
// rest of its state. stores lists the groups whose machines are a MirroredStore.
func (m *Mirror) Finish(stores []uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	ends := map[uint64]uint64{}
	for id, g := range m.groups {
		ends[id] = g.last
	}
	if err := m.apply(ends, true); err != nil {
		return err
	}
	for _, id := range stores {
		if err := m.finishStore(id); err != nil {
			return err
		}
	}
	for _, id := range slices.Sorted(maps.Keys(m.groups)) {
		g := m.groups[id]
		var err error
		if q, ok := g.machine.(MirroredQueue); ok && g.lacksMessages() {
			q.DropMessages()
			err = m.restartAt(id, g.machine, g.applied+1, g.state.Term)
		} else if g.applied > g.snapshot {
			err = m.takeSnapshot(id, g, g.applied)
		}
		if err != nil {
			return err
		}
	}
	return m.log.Sync()
}

// finishStore syncs a store, and moves its log forward if an import has left that behind.
func (m *Mirror) finishStore(id uint64) error {
	machine := m.machineOf(id)
	store, g := machine.(MirroredStore), m.groups[id]
	switch err := store.Sync(); {
	case err != nil:
		return err
	case g == nil && store.Durable() > 0:
		return m.restartAt(id, machine, store.Durable(), 1)
	case g != nil && store.Durable() > g.applied:
		return m.restartAt(id, machine, store.Durable(), g.state.Term)
	}
	return nil
}

// restartAt gives a group an empty log that follows its machine's current state.
func (m *Mirror) restartAt(id uint64, machine StateMachine, index, term uint64) error {
	data, err := machine.Snapshot(nil)
	if err != nil {
		return err
	}
	return m.restart(id, machine, &MirrorSnapshot{Base: wal.CompactionPoint{Index: index, Term: term}, Applied: index, Data: data}, 0)
}
