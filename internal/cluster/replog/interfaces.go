package replog

import (
	"io"

	"go.etcd.io/raft/v3/raftpb"
)

// Entry is one committed entry of a group's log: the commands that were
// proposed together.
type Entry struct {
	// Index is the entry's position in the log. Indexes are consecutive, but the state machine does
	// not receive Raft's internal entries.
	Index uint64
	// Term is the Raft term in which the entry was proposed.
	Term     uint64
	Commands []Command
}

// Command is one proposal within an entry.
type Command struct {
	// Data is the proposed command. It must not be modified. It may be retained, except when
	// returned by Group.Read, where it aliases the Reader's buffer.
	Data []byte
	// Result is set by Apply. It is passed to the proposer on the replica where the command was
	// proposed, and discarded on all other replicas.
	Result CommandResult
}

// CommandResult is the state machine's result for a command. Typically Value is an offset and
// Detail describes a rejection. Both are opaque to this package.
type CommandResult struct {
	Value  uint64
	Detail any
}

// StateMachine is the replicated state to which a group applies its log. The host calls its methods
// from one goroutine at a time (not always the same one) and never from within Propose, so a state
// machine needs a lock only if other goroutines access it. The methods must not block or wait for a
// proposal, because each worker serves many groups.
//
// A state machine must be deterministic: the same entries must produce the same state on every
// replica. It must not read a clock, so commands carry any timestamps that it needs.
type StateMachine interface {
	// Apply applies committed entries in order, and sets the Result of each
	// command. The slices of entries and commands are valid during the call
	// only; Command.Data may be kept.
	//
	// A machine must never skip a command that it cannot decode. It returns an
	// error instead, which stops the replica: no later entry is applied, no
	// snapshot is taken, and the proposers of these entries get ErrUnknown.
	Apply(entries []Entry) error

	// Snapshot appends the encoded state to dst and returns the extended slice. The state covers
	// all entries applied so far. It does not include messages that the state machine leaves in the
	// log to read later; see Floor.
	Snapshot(dst []byte) ([]byte, error)

	// Restore replaces the state with a snapshot taken at index. The next Apply starts after that
	// entry. For a new group, index is 0 and data is empty. data is valid only during the call. An
	// error stops the group.
	Restore(index uint64, data []byte) error

	// Floor returns the lowest index that the state machine may still read with Group.Read. Earlier
	// entries may be discarded. It returns math.MaxUint64 if no entries are needed. The value must
	// never decrease.
	Floor() uint64

	// Lead is called whenever the group's leadership changes. When l.Mine is true, this replica is
	// the leader and has applied every entry of earlier terms.
	Lead(l Leadership)
}

// DurableMachine is a StateMachine that persists its own state because the state is too large for a
// single snapshot. Its Snapshot method records only the index up to which the state is persisted.
// That index is at least the one last returned by Durable. Its Restore method verifies that the
// state up to the recorded index is present.
//
// The state itself is streamed between replicas along with the snapshot message. The sending
// Transport reads from Group.Export. The receiving Transport calls Group.Import and then passes the
// message to Host.Receive.
type DurableMachine interface {
	CongestibleMachine

	// Durable returns the index up to which the state is on disk. It must not block, and the value
	// must never decrease.
	Durable() uint64

	// StateBytes estimates the size of the stream from Export. It must not block. Like Durable, it
	// may be called from any goroutine.
	StateBytes() int64
	// Persist starts writing all state applied so far to disk. It calls the done callback, from any
	// goroutine, once the index returned by Durable includes that state. If the disk fails, the
	// callback is never called.
	Persist(done func())

	// Export opens a stream of the state at the Durable index or later. It may be called at any
	// time from any goroutine.
	Export() (io.ReadCloser, error)

	// Import replaces the state with a stream produced by Export. It blocks until the state is on
	// disk and Durable reflects it. A stream that is not newer than the current state is ignored.
	// Apply may be called concurrently with Import. Applying an entry that the imported state
	// already includes must have no effect, either during or after the import.
	Import(from io.Reader) error
}

// CongestibleMachine is a StateMachine that can fall behind. While it is congested, its replica
// accepts no new entries, so that Apply need not block a worker.
type CongestibleMachine interface {
	StateMachine

	// Room returns the bytes of commands after which the machine is congested; at most 0 if it is.
	// It must not block, and may be called from any goroutine.
	Room() int64
}

// SuccessPredictor is a StateMachine that can predict whether commands will succeed before they are
// applied. Under ModeLeader, commands predicted to succeed are acknowledged as soon as they are on
// the leader's disk. Other commands are acknowledged when they are applied. A state machine that
// does not implement this interface is assumed never to reject a command.
type SuccessPredictor interface {
	StateMachine

	// Succeeds reports whether Apply is certain to accept all commands in e. Entries are passed in
	// log order, and Succeeds may assume that earlier entries that are not yet applied will
	// succeed. It may be called more than once for the same entry.
	Succeeds(e *Entry) bool
}

// Leadership is a replica's view of its group's leader.
type Leadership struct {
	Term uint64
	// Leader and Node are the leader's replica ID and node ID, or 0 if unknown.
	Leader, Node uint64
	// Mine is true if this replica is the leader and is ready to accept proposals.
	Mine bool
}

// Transport carries Raft messages to other nodes. Implementations may drop, delay, duplicate and
// reorder messages, but must not alter them.
type Transport interface {
	// Send sends a message to the replica of group on node, where it must be passed to
	// Host.Receive. Send is called by the workers and by the WAL. It must not block, and drops the
	// message if its buffers are full. The message must not be modified after the call. The WAL may
	// call Send after Host.Close, until the WAL itself is closed.
	Send(node, group uint64, m *raftpb.Message)
}

// Proposer receives the outcome of a proposal.
type Proposer interface {
	// Proposed is called by a worker, once for each accepted proposal. It must not block or wait
	// for another proposal. Within one group and term, outcomes are delivered in log order.
	Proposed(o Outcome)
}

// DeferringProposer is a Proposer that can accept an outcome before its command is synced to disk.
// If MayDeferSync returns true, a group with one replica reports success as soon as the command is
// written, and syncs the command later; see wal.GroupUpdate.DeferSync. A power loss can undo such a
// command, along with all later ones.
type DeferringProposer interface {
	Proposer
	// MayDeferSync reports whether the outcome may be delivered before the command is synced. It is
	// called by Propose.
	MayDeferSync() bool
}

// ProposerFunc adapts a function to the Proposer interface.
type ProposerFunc func(Outcome)

// Proposed implements Proposer.
func (f ProposerFunc) Proposed(o Outcome) { f(o) }

// Outcome is the result of a proposal.
type Outcome struct {
	// Index and Term identify the entry, and Command is the command's position within it. They are
	// valid only if Err is nil.
	Index, Term uint64
	Command     int
	// Result is the state machine's result. If Early is true, the command was acknowledged as
	// successful before it was applied, and Result is empty. Commands are acknowledged early only
	// under ModeLeader, and only in a group with more than one replica; see SuccessPredictor.
	Result CommandResult
	Early  bool
	// Err is nil, ErrUnknown or a rejection; see Refused.
	Err error
}

// AckMode determines when a proposal is acknowledged.
type AckMode byte

const (
	// ModeQuorum acknowledges a proposal once the leader has applied it and it is on disk on a
	// majority of the voters and on at least GroupSettings.MinInSync replicas.
	ModeQuorum AckMode = iota
	// ModeAll is like ModeQuorum, but also waits until the proposal is on disk on every in-sync
	// replica.
	ModeAll
	// ModeLeader acknowledges a proposal once it is on the leader's disk. It can be lost in a
	// failover.
	ModeLeader
)

// String returns the mode's name as used in the configuration.
func (m AckMode) String() string {
	switch m {
	case ModeQuorum:
		return "quorum"
	case ModeAll:
		return "all"
	case ModeLeader:
		return "leader"
	}
	return "unknown"
}
