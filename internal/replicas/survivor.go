package replicas

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replog"
)

// Survivor is the queues of a node whose others are lost, as they are made those of a node alone:
// see replog.Alone.
type Survivor struct{ catalog *catalogLog }

// NewSurvivor gives one that knows nothing yet.
func NewSurvivor() *Survivor { return &Survivor{newCatalogLog()} }

// Machine gives a new machine for a group, nil if it is that of a shard of sessions.
func (s *Survivor) Machine(group uint64) replog.StateMachine {
	switch {
	case group == catalog.Group:
		return standaloneCatalog{s.catalog}
	case group >= catalog.FirstGroup:
		return standalonePartition{partition.New()}
	}
	return nil
}

// MissingLog is a log that there should be.
type MissingLog struct {
	Group uint64
	Name  string // see Comparison.Log
}

// Missing gives what the catalog has, and is not among the groups that are kept.
func (s *Survivor) Missing(kept []uint64) (list []MissingLog) {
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

// standaloneCatalog forgets, in its snapshot, that there were nodes.
type standaloneCatalog struct{ *catalogLog }

// Snapshot implements replog.StateMachine.
func (c standaloneCatalog) Snapshot(dst []byte) ([]byte, error) {
	return c.state().Alone().Snapshot(dst)
}

// standalonePartition is a partition that nobody uses.
type standalonePartition struct{ m *partition.Machine }

// Apply implements replog.StateMachine.
func (p standalonePartition) Apply(entries []replog.Entry) {
	for i := range entries {
		for n := range entries[i].Commands {
			p.m.Apply(entries[i].Index, n, entries[i].Commands[n].Data)
		}
	}
}

// Snapshot implements replog.StateMachine.
func (p standalonePartition) Snapshot(dst []byte) ([]byte, error) { return p.m.Snapshot(dst), nil }

// Restore implements replog.StateMachine.
func (p standalonePartition) Restore(index uint64, data []byte) error {
	return p.m.Restore(index, data)
}

// Floor implements replog.StateMachine.
func (p standalonePartition) Floor() uint64 { return p.m.Floor() }

// Lead implements replog.StateMachine.
func (p standalonePartition) Lead(replog.Leadership) {}
