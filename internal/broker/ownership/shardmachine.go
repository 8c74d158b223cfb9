package ownership

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// ShardMachine joins a shard of the session store to a raft group: it is the group's state machine
// and, after OpenAlone, the shard's log.
type ShardMachine struct {
	group   *replog.Group
	machine *sessionstore.Machine
	store   *sessionstore.Store
	shard   int

	led   bool
	leads chan struct{} // closed when this replica begins to lead
}

// NewShardMachine gives the machine of a shard of a store.
func NewShardMachine(store *sessionstore.Store, shard int) *ShardMachine {
	return &ShardMachine{machine: store.Machine(shard), store: store, shard: shard, leads: make(chan struct{})}
}

// OpenAlone opens the shard's log with one replica, on this node. It begins with the next Begin of
// the host.
func (s *ShardMachine) OpenAlone(host *replog.Host, node uint64) (err error) {
	s.group, err = host.Open(replog.GroupConfig{
		ID: catalog.FirstShard + uint64(s.shard), Replica: 1, Members: []replog.Member{{Replica: 1, Node: node}}, Machine: s,
	})
	return err
}

// Leads is closed when this replica has begun to lead.
func (s *ShardMachine) Leads() <-chan struct{} { return s.leads }

// Propose implements sessionstore.ShardLog.
func (s *ShardMachine) Propose(data []byte, essential bool, done sessionstore.ProposalWaiter) error {
	return refusalOf(s.group.Propose(replog.Proposal{Data: data, Proposer: proposalErrorMapper{done}, Essential: essential}))
}

// proposalErrorMapper translates the outcome of a proposal into the errors of package sessionstore.
type proposalErrorMapper struct{ done sessionstore.ProposalWaiter }

// Proposed implements replog.Proposer.
func (p proposalErrorMapper) Proposed(o replog.Outcome) { p.done.Proposed(refusalOf(o.Err)) }

func refusalOf(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, replog.ErrFull):
		return sessionstore.ErrFull
	case errors.Is(err, replog.ErrTooLarge):
		return fmt.Errorf("%w: %w", sessionstore.ErrTooLarge, err)
	case replog.Refused(err):
		return fmt.Errorf("%w: %w", sessionstore.ErrRefused, err)
	}
	return fmt.Errorf("%w: %w", sessionstore.ErrLost, err)
}

// Apply implements replog.StateMachine. An error is the store's to report, and stops the node.
func (s *ShardMachine) Apply(entries []replog.Entry) {
	for i := range entries {
		e := &entries[i]
		for j := range e.Commands {
			s.machine.Add(e.Index, e.Commands[j].Data)
		}
	}
	_ = s.machine.Commit(entries[len(entries)-1].Index)
}

// snapshotHere begins a snapshot that says that the state is in this node's own store: up to which
// entry follows, as a uvarint. (Those of earlier versions end there, and mean the entry of the
// snapshot.)
const snapshotHere = 1

// Snapshot implements replog.StateMachine: the state is in the store already, and the log up to
// there is not needed any more.
func (s *ShardMachine) Snapshot(dst []byte) ([]byte, error) {
	return binary.AppendUvarint(append(dst, snapshotHere), s.Durable()), nil
}

// Durable implements replog.DurableMachine.
func (s *ShardMachine) Durable() uint64 { return s.store.Durable(s.shard) }

// Persist implements replog.DurableMachine.
func (s *ShardMachine) Persist(done func()) {
	go func() { // ends by itself
		if s.store.Sync() == nil {
			done()
		}
	}()
}

// Export implements replog.DurableMachine.
func (s *ShardMachine) Export() (io.ReadCloser, error) { return s.store.Export(s.shard) }

// Import implements replog.DurableMachine.
func (s *ShardMachine) Import(from io.Reader) error { return s.store.Import(s.shard, from) }

// Restore implements replog.StateMachine.
func (s *ShardMachine) Restore(index uint64, data []byte) error {
	need, err := StoredUpTo(index, data)
	if err == nil && s.Durable() < need {
		err = fmt.Errorf("the state in %s ends at entry %d, and the log needs it up to %d: files are missing", datadir.State, s.Durable(), need)
	}
	return err
}

// StoredUpTo tells up to which entry the store has the state of a shard, by its snapshot; in a new
// group it has nothing.
func StoredUpTo(index uint64, data []byte) (uint64, error) {
	switch {
	case index == 0 && len(data) == 0:
		return 0, nil
	case len(data) == 1 && data[0] == snapshotHere:
		return index, nil
	case len(data) > 1 && data[0] == snapshotHere:
		if v, n := binary.Uvarint(data[1:]); n == len(data)-1 {
			return v, nil
		}
	}
	return 0, errors.New("a snapshot of an unknown kind")
}

// Floor implements replog.StateMachine: nothing is read back.
func (s *ShardMachine) Floor() uint64 { return math.MaxUint64 }

// Lead implements replog.StateMachine.
func (s *ShardMachine) Lead(l replog.Leadership) {
	if l.Mine && !s.led {
		s.led = true
		close(s.leads)
	}
}
