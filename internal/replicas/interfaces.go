package replicas

import (
	"context"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replog"
)

// ReplicatedLog is one replicated log, wherever it is led.
type ReplicatedLog interface {
	// Propose hands a command to the log, which copies it. to hears how that ended, once; an error
	// is a refusal, and to hears nothing. What is essential makes room, and goes on when the disk
	// is full. It does not block. to may be an OrderedProposer.
	Propose(data []byte, essential bool, to replog.Proposer) error
	// Read gives committed entries from the index lo on: as many as have about maxBytes, at least
	// one. The bytes lie in r and are good until its next use. It may wait for the disk.
	Read(r *replog.Reader, lo uint64, maxBytes int) ([]replog.Entry, error)
	// Set changes how the log is replicated, and where.
	Set(r ReplicationSettings, at *catalog.Placement) error
}

// ReplicationSettings says how a log is replicated.
type ReplicationSettings struct {
	MinInSync int // replicas that must be in sync for a proposal to be taken; 0: a majority
	Mode      replog.AckMode
}

// ReplicatedLogs opens the logs of a node.
type ReplicatedLogs interface {
	// Open opens the log of a group, which is made if there is none. m is driven by it from Begin
	// on, and is told by Lead when it can be used.
	Open(group uint64, m replog.StateMachine, r ReplicationSettings, at *catalog.Placement) (ReplicatedLog, error)
	// Begin has the logs of groups drive their machines, or without any given, all that were
	// opened: together they are read once.
	Begin(groups ...uint64) error
	// Remove stops a group and forgets all that it stored.
	Remove(group uint64) error
	// Kept gives the groups of which something is on this node's disk, whoever opened them.
	Kept() []uint64
	// Nodes is how many there are, and so how many replicas a log can have.
	Nodes() int
	// MaxCommand is the length in bytes of the longest command that a log takes.
	MaxCommand() int
}

// replicatedMachine is a state machine whose log may be led by another node.
type replicatedMachine interface {
	replog.StateMachine
	// First gives the command that must come before all others, as long as it has not; else nil.
	First() []byte
	// Admit tells the leader what speaks against a command from another node.
	Admit(command []byte, essential bool) error
}

// PartitionMachine is the state machine of a queue's partition. It exchanges messages with the same
// partition on other nodes. It keeps no bytes of commands unless it leads.
type PartitionMachine interface {
	replicatedMachine
	handoverPreparer
	// Name gives its queue, and its number there.
	Name() (queue string, number int)
	// Log gives what ReplicatedLogs.Open gave for it.
	Log() ReplicatedLog
	// Leader gives the node that leads, as far as this one knows; 0: none.
	Leader() uint64
	// LogStatus is as the leader sees it, which may be asked on another node.
	LogStatus() LogStatus
	// FromPeer takes a message of a kind that Peers does not know: what follows the group in it.
	// body is valid during the call only.
	FromPeer(node uint64, kind byte, body []byte)
	// Answer answers a Peers.Query of another node, or with ok false leaves it. It may block.
	Answer(what byte, about []byte) (answer any, ok bool)
	// Linked and Unlinked say that there is a link to a node, and that it was lost.
	Linked(node uint64)
	Unlinked(node uint64)
}

// ResultOf gives the machine's answer to a command whose outcome has no error.
func ResultOf(o *replog.Outcome) partition.CommandResult {
	if r, ok := o.Result.Detail.(*partition.CommandResult); ok {
		return *r
	}
	return partition.CommandResult{Value: o.Result.Value}
}

// OutcomeChannel sends what became of a proposal to a channel with room for it.
type OutcomeChannel chan error

// Proposed implements replog.Proposer.
func (a OutcomeChannel) Proposed(o replog.Outcome) {
	if o.Err == nil {
		r := ResultOf(&o)
		o.Err = r.Err
	}
	a <- o.Err
}

// Wait gives the next answer.
func (a OutcomeChannel) Wait(ctx context.Context) error {
	select {
	case err := <-a:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
