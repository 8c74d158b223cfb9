package replicas

import (
	"math"
	"sync"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replog"
)

// catalogLog is the log of the catalog: the table as this node knows it, and the way to change it.
type catalogLog struct {
	log ReplicatedLog

	mu struct {
		sync.Mutex
		state *catalog.Table // replaced when it changes
		leads replog.Leadership
		// applied is the index of the entry that state is of.
		applied   uint64
		followers []chan struct{}
	}
}

func newCatalogLog() *catalogLog {
	c := &catalogLog{}
	c.mu.state = catalog.Empty()
	return c
}

// state gives the table of now, which does not change.
func (c *catalogLog) state() *catalog.Table {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.state
}

// applied gives the index of the entry that the table is of.
func (c *catalogLog) applied() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.applied
}

// leads tells whether this node leads the log.
func (c *catalogLog) leads() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.leads.Mine
}

// changed gives a channel that has a token when the table or the leadership may have changed. It is
// for one goroutine.
func (c *catalogLog) changed() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	tokens := make(chan struct{}, 1)
	c.mu.followers = append(c.mu.followers, tokens)
	return tokens
}

// signal has all who follow look. The caller holds the lock.
func (c *catalogLog) signal() {
	for _, tokens := range c.mu.followers {
		select {
		case tokens <- struct{}{}:
		default:
		}
	}
}

// look has them look though nothing has changed.
func (c *catalogLog) look() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.signal()
}

// Apply implements replog.StateMachine.
func (c *catalogLog) Apply(entries []replog.Entry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.state = c.mu.state.Next()
	for i := range entries {
		for n := range entries[i].Commands {
			cmd := &entries[i].Commands[n]
			id, err := c.mu.state.Apply(cmd.Data)
			if cmd.Result.Value = id; err != nil {
				cmd.Result.Detail = &partition.CommandResult{Value: id, Err: err}
			}
		}
		c.mu.applied = entries[i].Index
	}
	c.signal()
}

// Snapshot implements replog.StateMachine.
func (c *catalogLog) Snapshot(dst []byte) ([]byte, error) { return c.state().Snapshot(dst) }

// Restore implements replog.StateMachine.
func (c *catalogLog) Restore(index uint64, data []byte) error {
	s, err := catalog.Restore(data)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.state, c.mu.applied = s, index
	c.signal()
	return nil
}

// Floor implements replog.StateMachine: the snapshot is all.
func (c *catalogLog) Floor() uint64 { return math.MaxUint64 }

// Lead implements replog.StateMachine.
func (c *catalogLog) Lead(l replog.Leadership) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.leads = l
	c.signal()
}

// First implements replicatedMachine.
func (c *catalogLog) First() []byte { return nil }

// Admit implements replicatedMachine.
func (c *catalogLog) Admit([]byte, bool) error { return nil }
