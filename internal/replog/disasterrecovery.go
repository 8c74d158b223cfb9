package replog

import (
	"bytes"
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/wal"
)

// DisasterRecovery turns the replicas in the log of a stopped node, or of a copy of one, into
// groups of their own, after the other nodes are lost. Each group gets one replica, number 1 on
// node 1, whichever it had. Everything in the log counts from then on, also what the others had not
// confirmed.
//
// First Survey, then Replay, then Found. What was interrupted can be done again.
type DisasterRecovery struct {
	// Partial are groups of which this replica lacks something that the others had: it had just
	// begun. Found removes them.
	Partial []uint64

	log    *wal.Log
	groups map[uint64]*recoveredReplica
}

// recoveredReplica is one replica during a DisasterRecovery.
type recoveredReplica struct {
	machine       StateMachine
	state         wal.HardState
	applied, last uint64
	commands      []Command
}

// Survey looks at all groups, and changes nothing. machineOf gives a new machine for each. That of
// first, which says what else there is to be, has applied its log afterwards.
func Survey(log *wal.Log, first uint64, machineOf func(group uint64) StateMachine) (*DisasterRecovery, error) {
	a := &DisasterRecovery{log: log, groups: map[uint64]*recoveredReplica{}}
	for _, id := range log.Groups() {
		store, env, err := openStorage(log, id, new(wal.Reader), log.ReadSnapshot)
		if err != nil {
			return nil, err
		}
		s := &recoveredReplica{machine: machineOf(id), state: store.state, applied: env.applied, last: store.last}
		if err := s.machine.Restore(machineIndex(env.applied), env.data); err != nil {
			return nil, fmt.Errorf("replog: group %d: restoring its machine: %w", id, err)
		}
		if len(env.conf.nodes) == 0 || s.last < s.applied && s.machine.Floor() <= s.applied {
			a.Partial = append(a.Partial, id)
		} else {
			a.groups[id] = s
		}
	}
	return a, a.replay(func(id uint64) bool { return id == first })
}

// Replay has all machines apply their logs.
func (a *DisasterRecovery) Replay() error { return a.replay(func(uint64) bool { return true }) }

func (a *DisasterRecovery) replay(wanted func(group uint64) bool) error {
	var spans []wal.EntryRange
	for id, s := range a.groups {
		if wanted(id) && s.applied < s.last {
			spans = append(spans, wal.EntryRange{Group: id, First: s.applied + 1, End: s.last + 1})
		}
	}
	if len(spans) == 0 {
		return nil
	}
	var failed error
	err := a.log.Replay(spans, func(id uint64, e *wal.Entry) bool {
		if failed == nil {
			failed = a.groups[id].apply(e)
		}
		return failed == nil
	})
	return errors.Join(failed, err)
}

func (s *recoveredReplica) apply(e *wal.Entry) (err error) {
	s.applied = e.Index
	if raftpb.EntryType(e.Tag) != raftpb.EntryNormal || !hasCommands(e.Data) {
		return nil
	}
	// The machine may keep the commands.
	if s.commands, err = appendCommands(s.commands[:0], bytes.Clone(e.Data)); err != nil {
		return fmt.Errorf("replog: entry %d: %w", e.Index, err)
	}
	s.machine.Apply([]Entry{{Index: e.Index, Term: e.Term, Commands: s.commands}})
	return nil
}

// Found writes that each group has one replica. The state of DurableMachine machines must be on
// disk.
func (a *DisasterRecovery) Found() error {
	for _, id := range a.Partial {
		if err := a.log.Remove(id, nil); err != nil {
			return err
		}
	}
	for id, s := range a.groups {
		if err := s.found(a.log, id); err != nil {
			return fmt.Errorf("replog: group %d: %w", id, err)
		}
	}
	return a.log.Sync()
}

// found needs a snapshot that is newer than any before, and so another entry, which is one of
// raft's own.
func (s *recoveredReplica) found(log *wal.Log, id uint64) error {
	next := s.applied + 1
	c, err := newMemberConfig(next, []Member{{Replica: 1, Node: 1}})
	if err != nil {
		return err
	}
	data, err := (&snapshotEnvelope{applied: next, conf: c}).append(nil)
	if err == nil {
		data, err = s.machine.Snapshot(data)
	}
	if err != nil {
		return err
	}
	term := max(1, s.state.Term)
	u := wal.GroupUpdate{Group: id, Entries: []wal.Entry{{Index: next, Term: term}}}
	if s.last < s.applied { // nothing has come after a snapshot from the leader
		u.Base = &wal.CompactionPoint{Index: s.applied, Term: term, Reset: true}
	}
	if err := log.Append(&u, nil); err != nil {
		return err
	}
	u = wal.GroupUpdate{Group: id, Snapshot: &wal.Snapshot{Index: next, Data: data}, State: &wal.HardState{Term: term, Commit: next}}
	return log.Append(&u, nil)
}
