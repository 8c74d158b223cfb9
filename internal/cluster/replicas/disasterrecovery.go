package replicas

import (
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// DisasterRecovery converts the catalog and queues of a node whose peers are permanently lost, so
// that it can run as a standalone node. See replog.DisasterRecovery.
type DisasterRecovery struct{ catalog recoveredCatalog }

// NewDisasterRecovery returns a DisasterRecovery with an empty catalog. For staysCluster, see
// catalog.Table.Standalone.
func NewDisasterRecovery(staysCluster bool) *DisasterRecovery {
	return &DisasterRecovery{recoveredCatalog{newCatalogLog(), staysCluster}}
}

// Machine returns the state machine with which to recover a Raft group, or nil if that Raft group
// is a session shard.
func (d *DisasterRecovery) Machine(group uint64) replog.StateMachine {
	switch {
	case group == catalog.Group:
		return d.catalog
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

// Missing returns the logs that the catalog lists but this node does not have. Its argument lists
// the Raft groups that are stored on this node.
func (d *DisasterRecovery) Missing(kept []uint64) (list []MissingLog) {
	if !slices.Contains(kept, catalog.Group) {
		return []MissingLog{{catalog.Group, "catalog"}}
	}
	add := func(group uint64, name string, number int) {
		if !slices.Contains(kept, group) {
			list = append(list, MissingLog{group, fmt.Sprint(name, number)})
		}
	}
	now := d.catalog.state()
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

// recoveredCatalog is the catalog's state machine during disaster recovery. Its snapshot omits the
// cluster's nodes.
type recoveredCatalog struct {
	*catalogLog
	staysCluster bool
}

// Snapshot implements replog.StateMachine.
func (c recoveredCatalog) Snapshot(dst []byte) ([]byte, error) {
	return c.state().Standalone(c.staysCluster).Snapshot(dst)
}

// recoveredPartition is a partition's state machine during disaster recovery. It does not deliver
// to consumers.
type recoveredPartition struct{ m *partition.Machine }

// Apply implements replog.StateMachine.
func (p recoveredPartition) Apply(entries []replog.Entry) error { return applyEach(entries, p.m.Apply) }

func applyEach(entries []replog.Entry, apply func(index uint64, n int, data []byte) partition.CommandResult) error {
	for i := range entries {
		for n := range entries[i].Commands {
			if r := apply(entries[i].Index, n, entries[i].Commands[n].Data); errors.Is(r.Err, partition.ErrUnknown) {
				return fmt.Errorf("entry %d: %w", entries[i].Index, feature.Unsupported(feature.Base, r.Err))
			}
		}
	}
	return nil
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
