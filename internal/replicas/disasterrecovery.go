package replicas

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replog"
)

// DisasterRecovery turns the queues of a node whose peers are lost into those of a standalone node:
// see replog.DisasterRecovery.
type DisasterRecovery struct{ catalog *catalogLog }

// NewDisasterRecovery gives one that knows nothing yet.
func NewDisasterRecovery() *DisasterRecovery { return &DisasterRecovery{newCatalogLog()} }

// Machine gives a new machine for a group, nil if it is that of a shard of sessions.
func (s *DisasterRecovery) Machine(group uint64) replog.StateMachine {
	switch {
	case group == catalog.Group:
		return recoveredCatalog{s.catalog}
	case group >= catalog.FirstGroup:
		return recoveredPartition{partition.New()}
	}
	return nil
}

// MissingLog is a log that the catalog lists and this node does not have.
type MissingLog struct {
	Group uint64
	Name  string // see ReplicaComparison.Log
}

// Missing gives what the catalog has, and is not among the groups that are kept.
func (s *DisasterRecovery) Missing(kept []uint64) (list []MissingLog) {
	if !slices.Contains(kept, catalog.Group) {
		return []MissingLog{{catalog.Group, "catalog"}}
	}
	add := func(group uint64, name string, number int) {
		if !slices.Contains(kept, group) {
			list = append(list, MissingLog{group, fmt.Sprint(name, number)})
		}
	}
	now := s.catalog.state()
	for _, r := range now.Queues {
		for i, group := range r.Groups {
			add(group, r.Name+"/", i)
		}
	}
	if r := now.Sessions; r != nil {
		for i, group := range r.Groups {
			add(group, "sessions ", i)
		}
	}
	return list
}

// recoveredCatalog is the catalog's state machine during a recovery: its snapshot leaves out the
// nodes.
type recoveredCatalog struct{ *catalogLog }

// Snapshot implements replog.StateMachine.
func (c recoveredCatalog) Snapshot(dst []byte) ([]byte, error) {
	return c.state().Alone().Snapshot(dst)
}

// recoveredPartition is a partition's state machine during a recovery, without consumers.
type recoveredPartition struct{ m *partition.Machine }

// Apply implements replog.StateMachine.
func (p recoveredPartition) Apply(entries []replog.Entry) {
	for i := range entries {
		for n := range entries[i].Commands {
			p.m.Apply(entries[i].Index, n, entries[i].Commands[n].Data)
		}
	}
}

// Snapshot implements replog.StateMachine.
func (p recoveredPartition) Snapshot(dst []byte) ([]byte, error) { return p.m.Snapshot(dst), nil }

// Restore implements replog.StateMachine.
func (p recoveredPartition) Restore(index uint64, data []byte) error {
	return p.m.Restore(index, data)
}

// Floor implements replog.StateMachine.
func (p recoveredPartition) Floor() uint64 { return p.m.Floor() }

// Lead implements replog.StateMachine.
func (p recoveredPartition) Lead(replog.Leadership) {}
