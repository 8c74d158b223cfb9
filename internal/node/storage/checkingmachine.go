package storage

import (
	"errors"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// checkingMachine is a temporary state machine that Check uses to verify the snapshot and log
// entries of a Raft group.
type checkingMachine struct {
	Restore func(index uint64, data []byte) error
	// Apply returns an error for a command that this version does not support. A command that the
	// state machine rejects is not an error.
	Apply func(index uint64, n int, data []byte) error
}

// newCheckingMachine returns a checkingMachine for the catalog or a queue partition. It returns
// false if the group is a session shard.
func newCheckingMachine(group uint64) (t checkingMachine, known bool) {
	switch {
	case group == catalog.Group:
		return newCheckingCatalog(catalog.Empty()), true
	case group >= catalog.FirstGroup:
		m := partition.New()
		return checkingMachine{m.Restore, func(index uint64, n int, data []byte) error {
			if r := m.Apply(index, n, data); errors.Is(r.Err, partition.ErrUnknown) {
				return r.Err
			}
			return nil
		}}, true
	}
	return t, false
}

// newCheckingCatalog returns a state machine that keeps its state in c.
func newCheckingCatalog(c *catalog.Table) checkingMachine {
	restore := func(_ uint64, data []byte) error {
		s, err := catalog.Restore(data)
		if err == nil {
			*c = *s
		}
		return err
	}
	return checkingMachine{restore, func(_ uint64, _ int, data []byte) error {
		if _, err := c.Apply(data); errors.Is(err, feature.ErrUnsupported) {
			return err
		}
		return nil
	}}
}
