package ownership

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// ShardMachine connects a shard of the session store to a Raft group. It is the group's state
// machine and, after OpenAlone, also the shard's sessionstore.ShardLog.
type ShardMachine struct {
	group   *replog.Group
	machine *sessionstore.Machine
	store   *sessionstore.Store
	shard   int

	led   bool
	leads chan struct{} // closed when this replica begins to lead
}

// NewShardMachine returns the state machine for the given shard of store.
func NewShardMachine(store *sessionstore.Store, shard int) *ShardMachine {
	return &ShardMachine{machine: store.Machine(shard), store: store, shard: shard, leads: make(chan struct{})}
}

// OpenAlone opens the shard's Raft group with a single replica on this node. The group starts at
// the next call to the host's Begin method.
func (s *ShardMachine) OpenAlone(host *replog.Host, node uint64) (err error) {
	s.group, err = host.Open(replog.GroupConfig{
		ID: catalog.FirstShard + uint64(s.shard), Replica: 1, Members: []replog.Member{{Replica: 1, Node: node}}, Machine: s,
	})
	return err
}

// Leads returns a channel that is closed when this replica first becomes the leader.
func (s *ShardMachine) Leads() <-chan struct{} { return s.leads }

// Propose implements sessionstore.ShardLog.
func (s *ShardMachine) Propose(data []byte, essential bool, done sessionstore.ProposalWaiter) error {
	return mapProposalError(s.group.Propose(replog.Proposal{Data: data, Proposer: proposalErrorMapper{done}, Essential: essential}))
}

// proposalErrorMapper translates the outcome of a proposal into the errors of package sessionstore.
type proposalErrorMapper struct{ done sessionstore.ProposalWaiter }

// Proposed implements replog.Proposer.
func (p proposalErrorMapper) Proposed(o replog.Outcome) { p.done.Proposed(mapProposalError(o.Err)) }

// MayDeferSync implements replog.DeferringProposer.
func (p proposalErrorMapper) MayDeferSync() bool { return p.done.MayDeferSync() }

func mapProposalError(err error) error {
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

// Apply implements replog.StateMachine. It does not decode the commands; the store does so when it
// writes them to its tables. If a command cannot be decoded, the store stops the node before it
// records that command as durable.
func (s *ShardMachine) Apply(entries []replog.Entry) error {
	for i := range entries {
		e := &entries[i]
		for j := range e.Commands {
			s.machine.Add(e.Index, e.Commands[j].Data)
		}
	}
	_ = s.machine.Commit(entries[len(entries)-1].Index) // a failure is reported by Store.Err
	return nil
}

// Room implements replog.CongestibleMachine.
func (s *ShardMachine) Room() int64 { return s.store.Room() }

// snapshotHere is the first byte of a snapshot that does not contain the shard's state, because
// that state is in this node's own store. The byte is followed by a uvarint: the index of the last
// log entry that the store must contain.
const snapshotHere = 1

// Snapshot implements replog.StateMachine. The state is already in the store, so the snapshot
// records only the log index up to which the store has the state on disk (see Durable). The log up
// to that index is no longer needed.
func (s *ShardMachine) Snapshot(dst []byte) ([]byte, error) {
	return binary.AppendUvarint(append(dst, snapshotHere), s.Durable()), nil
}

// Durable implements replog.DurableMachine.
func (s *ShardMachine) Durable() uint64 { return s.store.Durable(s.shard) }

// StateBytes implements replog.DurableMachine.
func (s *ShardMachine) StateBytes() int64 { return s.store.StateBytes(s.shard) }

// Persist implements replog.DurableMachine.
func (s *ShardMachine) Persist(done func()) {
	go func() { // exits when the sync completes
		if s.store.Sync() == nil {
			done()
		}
	}()
}

// Export implements replog.DurableMachine.
func (s *ShardMachine) Export() (io.ReadCloser, error) { return s.store.Export(s.shard) }

// Import implements replog.DurableMachine.
func (s *ShardMachine) Import(from io.Reader) error { return s.store.Import(s.shard, from) }

// Replace implements replog.MirroredStore.
func (s *ShardMachine) Replace(from io.Reader) error { return s.store.Replace(s.shard, from) }

// Sync implements replog.MirroredStore.
func (s *ShardMachine) Sync() error { return s.store.Sync() }

// ApplyKeeping implements replog.MirroredMachine. The outbox then routes its messages again, and
// the destinations that have them discard them.
func (s *ShardMachine) ApplyKeeping(entries []replog.Entry) (err error) {
	for _, e := range entries {
		for i := range e.Commands {
			if e.Commands[i].Data, err = sessionstore.KeepOutbox(e.Commands[i].Data); err != nil {
				return err
			}
		}
	}
	return s.Apply(entries)
}

// Restore implements replog.StateMachine.
func (s *ShardMachine) Restore(index uint64, data []byte) error {
	need, err := StoredUpTo(index, data)
	if err == nil && s.Durable() < need {
		err = &sessionstore.CorruptError{What: fmt.Sprintf("session state files are missing from %s: the stored state ends at log entry %d, but must reach entry %d", datadir.State, s.Durable(), need)}
	}
	return err
}

// StoredUpTo decodes a shard's snapshot and returns the log index up to which the store must
// contain the shard's state. It returns 0 for a new group, and an error for an unknown snapshot
// format.
func StoredUpTo(index uint64, data []byte) (uint64, error) {
	switch {
	case index == 0 && len(data) == 0:
		return 0, nil
	case len(data) > 1 && data[0] == snapshotHere:
		if v, n := binary.Uvarint(data[1:]); n == len(data)-1 {
			return v, nil
		}
	}
	return 0, feature.Unsupported(feature.Base, errors.New("unknown session snapshot format"))
}

// Floor implements replog.StateMachine. The machine never reads applied entries back from the log.
func (s *ShardMachine) Floor() uint64 { return math.MaxUint64 }

// Lead implements replog.StateMachine.
func (s *ShardMachine) Lead(l replog.Leadership) {
	if l.Mine && !s.led {
		s.led = true
		close(s.leads)
	}
}
