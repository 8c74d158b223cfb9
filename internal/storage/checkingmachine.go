package storage

import (
	"errors"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/partition"
)

// checkingMachine is the state machine of a group, to check what its log has: it is restored and
// takes commands as at a start.
type checkingMachine struct {
	Restore func(index uint64, data []byte) error
	// Apply gives an error for a command that this program does not know. One that was refused is
	// none.
	Apply func(index uint64, n int, data []byte) error
}

// verifierOf gives a new one. known is false if the group is that of a shard of sessions.
func verifierOf(group uint64) (t checkingMachine, known bool) {
	switch {
	case group == catalog.Group:
		c := catalog.Empty()
		restore := func(_ uint64, data []byte) error {
			s, err := catalog.Restore(data)
			if err == nil {
				c = s
			}
			return err
		}
		return checkingMachine{restore, func(_ uint64, _ int, data []byte) error {
			if _, err := c.Apply(data); errors.Is(err, catalog.ErrCommand) {
				return err
			}
			return nil
		}}, true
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
