package replicas

import (
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// catalogLog is the catalog's state machine. It holds this node's copy of the table and the
// replicated log through which the table is changed.
type catalogLog struct {
	log   ReplicatedLog
	level atomic.Int64 // a copy of state.Level; written under mu
	// lastChange is the index of the last entry that Apply has seen. The index of a snapshot can be
	// that of an empty entry, which the other nodes never report as applied.
	lastChange atomic.Uint64

	mu struct {
		sync.Mutex
		state *catalog.Table // immutable; replaced on every change
		leads replog.Leadership
		// applied is the index of the last log entry applied to state.
		applied   uint64
		followers []chan struct{}
		// err is the reason why a committed command or a snapshot could not be applied. Once it is
		// set, state is incomplete.
		err error
	}
}

func newCatalogLog() *catalogLog {
	c := &catalogLog{}
	c.mu.state = catalog.Empty()
	return c
}

// state returns the current table. The caller must not modify it.
func (c *catalogLog) state() *catalog.Table {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.state
}

// err returns the error that stopped the catalog, or nil.
func (c *catalogLog) err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.err
}

// applied returns the index of the last log entry applied to the table.
func (c *catalogLog) applied() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.applied
}

// isLeader reports whether this node leads the catalog's Raft group.
func (c *catalogLog) isLeader() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.leads.Mine
}

// watch returns a new channel that is signaled when the table or the leader may have changed. Only
// one goroutine may receive from it.
func (c *catalogLog) watch() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	tokens := make(chan struct{}, 1)
	c.mu.followers = append(c.mu.followers, tokens)
	return tokens
}

// notifyLocked signals every channel returned by watch, without blocking. It must be called with mu
// held.
func (c *catalogLog) notifyLocked() {
	for _, tokens := range c.mu.followers {
		wake.Signal(tokens)
	}
}

// notify signals every channel returned by watch, even though the table has not changed.
func (c *catalogLog) notify() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.notifyLocked()
}

// Apply implements replog.StateMachine.
func (c *catalogLog) Apply(entries []replog.Entry) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.notifyLocked()
	c.mu.state = c.mu.state.Next()
	for i := range entries {
		for n := range entries[i].Commands {
			cmd := &entries[i].Commands[n]
			id, err := c.mu.state.Apply(cmd.Data)
			if errors.Is(err, feature.ErrUnsupported) {
				c.mu.err = fmt.Errorf("catalog entry %d: %w", entries[i].Index, err)
				return c.mu.err
			}
			cmd.Result.Value = id
			if err != nil {
				cmd.Result.Detail = &partition.CommandResult{Value: id, Err: err}
			}
		}
		c.mu.applied = entries[i].Index
		c.lastChange.Store(entries[i].Index)
	}
	c.level.Store(int64(c.mu.state.Level))
	return nil
}

// Snapshot implements replog.StateMachine.
func (c *catalogLog) Snapshot(dst []byte) ([]byte, error) { return c.state().Snapshot(dst) }

// Restore implements replog.StateMachine.
func (c *catalogLog) Restore(index uint64, data []byte) error {
	s, err := catalog.Restore(data)
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.notifyLocked()
	if err != nil {
		c.mu.err = err
		return err
	}
	c.mu.state, c.mu.applied = s, index
	// The feature level must never decrease, so keep the higher value. The restored table can have
	// a lower level, because a replica that was removed is reset to an empty table.
	c.level.Store(max(c.level.Load(), int64(s.Level)))
	return nil
}

// Floor implements replog.StateMachine. The snapshot holds the entire state, so no log entry needs
// to be retained.
func (c *catalogLog) Floor() uint64 { return math.MaxUint64 }

// Lead implements replog.StateMachine.
func (c *catalogLog) Lead(l replog.Leadership) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.leads = l
	c.notifyLocked()
}

// InitialCommands implements replicatedMachine.
func (c *catalogLog) InitialCommands() [][]byte { return nil }

// Admit implements replicatedMachine. It rejects a command that cannot be decoded, because
// committing it would stop this replica.
func (c *catalogLog) Admit(command []byte, _ bool) error { return catalog.CheckCommand(command) }
