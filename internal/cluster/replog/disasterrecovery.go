package replog

import (
	"bytes"
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// DisasterRecovery converts the replicas in the WAL of a stopped node, or in a copy of it, into
// single-replica groups after the other nodes are lost. The only member of each group becomes
// replica 1 on node 1, regardless of the previous membership. Every entry in the WAL is treated as
// committed, even if the other replicas never acknowledged it.
//
// Call PrepareRecovery, then Replay, then Commit. An interrupted recovery can be repeated.
type DisasterRecovery struct {
	// Partial lists the groups whose local replica had only recently joined and is incomplete.
	// Commit removes them.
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

// PrepareRecovery restores every Raft group in log from its snapshot, without modifying the log.
// machineOf must return a new state machine for each Raft group.
//
// The second argument is the ID of the catalog's Raft group. For that group, the entries after the
// snapshot are applied too, because the catalog defines which other Raft groups should exist.
func PrepareRecovery(log *wal.Log, first uint64, machineOf func(group uint64) StateMachine) (*DisasterRecovery, error) {
	a := &DisasterRecovery{log: log, groups: map[uint64]*recoveredReplica{}}
	for _, id := range log.Groups() {
		store, env, err := openStorage(log, id, new(wal.Reader), log.ReadSnapshot)
		if err != nil {
			return nil, err
		}
		s := &recoveredReplica{machine: machineOf(id), state: store.state, applied: env.applied, last: store.last}
		if err := s.machine.Restore(machineIndex(env.applied), env.data); err != nil {
			return nil, fmt.Errorf("replog: Raft group %d: failed to restore the state machine: %w", id, err)
		}
		if len(env.conf.nodes) == 0 || s.last < s.applied && s.machine.Floor() <= s.applied {
			a.Partial = append(a.Partial, id)
		} else {
			a.groups[id] = s
		}
	}
	return a, a.replay(func(id uint64) bool { return id == first })
}

// Replay applies the remaining log entries to the state machines of all groups.
func (r *DisasterRecovery) Replay() error { return r.replay(func(uint64) bool { return true }) }

func (r *DisasterRecovery) replay(wanted func(group uint64) bool) error {
	var spans []wal.EntryRange
	for id, s := range r.groups {
		if wanted(id) && s.applied < s.last {
			spans = append(spans, wal.EntryRange{Group: id, First: s.applied + 1, End: s.last + 1})
		}
	}
	if len(spans) == 0 {
		return nil
	}
	var failed error
	err := r.log.Replay(spans, func(id uint64, e *wal.Entry) bool {
		if failed == nil {
			failed = r.groups[id].apply(e, r.groups[id].machine.Apply)
		}
		return failed == nil
	})
	return errors.Join(failed, err)
}

func (r *recoveredReplica) apply(e *wal.Entry, apply func([]Entry) error) (err error) {
	r.applied = e.Index
	if raftpb.EntryType(e.Tag) != raftpb.EntryNormal || !hasCommands(e.Data) {
		return nil
	}
	// Copy the data, because the state machine may retain the commands.
	if r.commands, err = appendCommands(r.commands[:0], bytes.Clone(e.Data)); err != nil {
		return fmt.Errorf("replog: entry %d: %w", e.Index, err)
	}
	return apply([]Entry{{Index: e.Index, Term: e.Term, Commands: r.commands}})
}

// Commit removes the Partial groups and rewrites every other group as a single-replica group. The
// state of each DurableMachine must already be on disk.
func (r *DisasterRecovery) Commit() error {
	for _, id := range r.Partial {
		if err := r.log.Remove(id, nil); err != nil {
			return err
		}
	}
	for id, s := range r.groups {
		if err := s.writeSoleMembership(r.log, id); err != nil {
			return fmt.Errorf("replog: Raft group %d: %w", id, err)
		}
	}
	return r.log.Sync()
}

// writeSoleMembership writes a snapshot in which replica 1 is the only member. The snapshot must be
// newer than all earlier ones, so an empty Raft entry is appended first to provide a new index.
func (r *recoveredReplica) writeSoleMembership(log *wal.Log, id uint64) error {
	next := r.applied + 1
	data, err := encodeSoleEnvelope(next)
	if err == nil {
		data, err = r.machine.Snapshot(data)
	}
	if err != nil {
		return err
	}
	term := max(1, r.state.Term)
	u := wal.GroupUpdate{Group: id, Entries: []wal.Entry{{Index: next, Term: term}}}
	if r.last < r.applied { // the log has not caught up with a snapshot from the leader
		u.Base = &wal.CompactionPoint{Index: r.applied, Term: term, Reset: true}
	}
	if err := log.Append(&u, nil); err != nil {
		return err
	}
	u = wal.GroupUpdate{Group: id, Snapshot: &wal.Snapshot{Index: next, Data: data}, State: &wal.HardState{Term: term, Commit: next}}
	return log.Append(&u, nil)
}

// encodeSoleEnvelope returns the start of a snapshot in which replica 1 is the only member.
func encodeSoleEnvelope(applied uint64) ([]byte, error) {
	c, err := newMemberConfig(applied, []Member{{Replica: 1, Node: 1}})
	if err != nil {
		return nil, err
	}
	return (&snapshotEnvelope{applied: applied, conf: c}).append(nil)
}
