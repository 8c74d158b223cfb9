package replicas

import (
	"context"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// ReplicatedLog is a replicated log that can be used regardless of which node leads it.
type ReplicatedLog interface {
	// Propose submits a copy of a command to the log without blocking. If it returns nil, the given
	// proposer is called exactly once with the outcome. If it returns an error, the command was
	// rejected and the proposer is not called. The proposer may be an OrderedProposer.
	//
	// An essential command, such as one that frees disk space, is accepted even when the disk is
	// full.
	Propose(data []byte, essential bool, to replog.Proposer) error
	// CheckWritable returns replog.ErrFull or replog.ErrTooFewInSync if the replica on this node
	// would reject a non-essential command. It does not block.
	CheckWritable() error
	// Read returns committed entries starting at index lo: at least one, and up to about maxBytes
	// in total. Their data is stored in r and is valid until r is used again. Read may block on
	// disk I/O.
	Read(r *replog.Reader, lo uint64, maxBytes int) ([]replog.Entry, error)
	// Set changes the log's replication settings and the placement of its replicas.
	Set(r ReplicationSettings, at *catalog.Placement) error
}

// ReplicationSettings configures how a log is replicated.
type ReplicationSettings struct {
	MinInSync int // in-sync replicas required to accept a proposal; 0 means a majority
	Mode      replog.AckMode
}

// ReplicatedLogs opens the logs of a node.
type ReplicatedLogs interface {
	// Open opens the log of a Raft group, creating it if necessary. After Begin, the log applies
	// its entries to m, and calls m.Lead when it is ready for use.
	Open(group uint64, m replog.StateMachine, r ReplicationSettings, at *catalog.Placement) (ReplicatedLog, error)
	// Begin starts applying the logs of the given Raft groups to their state machines. Without
	// arguments it starts all opened logs. Logs that are started together share one pass over the
	// disk.
	Begin(groups ...uint64) error
	// Remove stops a Raft group and deletes its stored data.
	Remove(group uint64) error
	// StoredGroups returns the Raft groups that have data on this node's disk, whether or not they
	// are open.
	StoredGroups() []uint64
	// Nodes returns the number of nodes, which is the maximum number of replicas of a log.
	Nodes() int
	// MaxCommand returns the maximum size of a command, in bytes.
	MaxCommand() int
}

// replicatedMachine is a state machine whose log may be led by another node.
type replicatedMachine interface {
	replog.StateMachine
	// InitialCommands returns the commands that must be applied before any other. They must be
	// idempotent. It returns nil if the state machine needs none or has already applied them.
	InitialCommands() [][]byte
	// Admit checks a command forwarded by another node, and returns an error if the leader must
	// reject it.
	Admit(command []byte, essential bool) error
}

// PartitionMachine is the state machine of a queue partition. It exchanges messages with the same
// partition on other nodes. It does not retain references to command data unless it is the leader.
type PartitionMachine interface {
	replicatedMachine
	handoverPreparer
	// Name returns the name of the queue and the number of the partition.
	Name() (queue string, number int)
	// Log returns the log that ReplicatedLogs.Open returned for this partition.
	Log() ReplicatedLog
	// Leader returns the node number of the leader, or 0 if it is unknown.
	Leader() uint64
	// LogStatus returns the leader's view of the log. It may query another node.
	LogStatus() LogStatus
	// PrepareEmptyRestart is called on the next leader of a partition that has lost every replica,
	// before InitialCommands. It may query other nodes.
	PrepareEmptyRestart()
	// HandlePeerMessage handles a message of a kind that Peers does not handle itself. body is the
	// part of the message after the Raft group number, and is valid only during the call.
	HandlePeerMessage(node uint64, kind byte, body []byte)
	// Received is replog.GroupConfig.Received.
	Received(e replog.Entry)
	// AnswerQuery returns the response to a Peers.Query from another node. If ok is false, no
	// response is sent. It may block.
	AnswerQuery(what byte, about []byte) (answer any, ok bool)
	// Linked is called when a link to a node is established, and Unlinked when it is lost.
	Linked(node uint64)
	Unlinked(node uint64)
}

// ResultOf returns the state machine's result from an outcome whose Err is nil.
func ResultOf(o *replog.Outcome) partition.CommandResult {
	if r, ok := o.Result.Detail.(*partition.CommandResult); ok {
		return *r
	}
	return partition.CommandResult{Value: o.Result.Value}
}

// OutcomeChannel is a replog.Proposer that sends each proposal's error, or nil on success, to a
// channel. The channel must have buffer space for every outcome.
type OutcomeChannel chan error

// Proposed implements replog.Proposer.
func (c OutcomeChannel) Proposed(o replog.Outcome) {
	if o.Err == nil {
		r := ResultOf(&o)
		o.Err = r.Err
	}
	c <- o.Err
}

// Wait returns the error of the next outcome, or the cause of ctx if ctx is done first.
func (c OutcomeChannel) Wait(ctx context.Context) error {
	select {
	case err := <-c:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
