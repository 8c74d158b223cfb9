package replicas

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// This file keeps proposals in order across failures.
//
// Proposals are pipelined: they do not wait for the outcomes of earlier ones. If a proposal fails
// and is retried, no later proposal may have been stored in the meantime. Three rules ensure this:
//
//   - Within one term, a log stores a prefix of the proposals that it received.
//   - A node that fails a forwarded proposal also fails the sender's later proposals that were
//     already in flight (orderingFence).
//   - After a failure or a leader change, a node sends no more proposals until all of its in-flight
//     proposals have an outcome (inflightProposals). Each proposer then removes the messages that
//     would overtake a failed one (OrderedProposer).

// OrderedProposer is a proposer whose messages must not overtake earlier messages that failed.
type OrderedProposer interface {
	replog.Proposer
	// Filter returns the command without the messages that would overtake a failed one, or nil if
	// none remain. It must not modify command.
	//
	// Filter is called before each attempt to send the command to a leader, after Proposed has
	// returned for all earlier proposals known to have failed. It may be called from any goroutine,
	// with a lock held.
	Filter(command []byte) []byte
}

// RepeatableProposer is an OrderedProposer whose command may be applied more than once. After an
// unknown outcome, a ClusterLog proposes the command again, ahead of all later proposals, for up to
// leaderTimeout. Proposed receives only the outcome of the last attempt.
type RepeatableProposer interface {
	OrderedProposer
	// PrepareRepeat is called after each attempt that will be repeated. That attempt may have
	// applied the command, so the proposer must not treat any later error as proof that the command
	// was not applied. PrepareRepeat may be called from any goroutine.
	PrepareRepeat()
}

// ErrOvertakes means that a proposal was rejected because OrderedProposer.Filter removed all of its
// messages. It wraps replog.ErrNotLeader.
var ErrOvertakes = fmt.Errorf("%w: an earlier write failed", replog.ErrNotLeader)

// filterCommand applies the proposer's Filter to a command if it is an OrderedProposer. It returns
// ErrOvertakes if the result is empty.
func filterCommand(command []byte, to replog.Proposer) ([]byte, error) {
	if o, ok := to.(OrderedProposer); ok {
		command = o.Filter(command)
		if command == nil {
			return nil, ErrOvertakes
		}
	}
	return command, nil
}

// inflightProposals counts proposals that were sent to a leader and have no outcome yet. It is
// guarded by ClusterLog.mu.
type inflightProposals struct {
	open   int
	to     uint64 // the node that they were sent to
	failed bool   // true if a proposal has failed since the count was last zero
	// applied is the highest proposal.number of a repeatable proposal that succeeded.
	applied uint64
}

// canSendTo reports whether another proposal may be sent to a node now. This is true if no proposal
// is in flight, or if all proposals in flight went to that node and none has failed.
func (p *inflightProposals) canSendTo(node uint64) bool {
	return p.open == 0 || p.to == node && !p.failed
}

// inflightFor returns the counter that tracks p while it is in flight to a node, or nil if p needs
// no tracking.
func (l *ClusterLog) inflightFor(p *proposal, node uint64) *inflightProposals {
	switch {
	case p.fromRemote() && p.ordered:
		return &l.remoteInflight
	case !p.fromRemote() && (p.ordered || node != l.peers.node):
		return &l.localInflight
	}
	return nil
}

// inflightProposer wraps a proposer to update an inflightProposals counter when the outcome
// arrives.
type inflightProposer struct {
	log   *ClusterLog
	route *inflightProposals
	to    replog.Proposer // may be nil
	// original is a copy of the proposal. It is the zero value unless the proposal is repeatable.
	original proposal
}

// prepareRepeat reports whether a proposal that failed with err should be proposed again. If so, it
// calls the proposer's PrepareRepeat method.
func (p *inflightProposer) prepareRepeat(err error) bool {
	to, repeatable := p.original.to.(RepeatableProposer)
	if !repeatable || !errors.Is(err, replog.ErrUnknown) {
		return false
	}
	if !p.original.repeated {
		p.original.repeated, p.original.since = true, time.Now()
	}
	if time.Since(p.original.since) >= leaderTimeout {
		return false
	}
	to.PrepareRepeat()
	return true
}

// requeueProposal puts a local proposal back into the queue, to be sent again. Outcomes can arrive
// in any order, so it inserts the proposal at its original position instead of appending it. It
// must be called with mu held.
func (l *ClusterLog) requeueProposal(p proposal) {
	i, _ := slices.BinarySearchFunc(l.localQueue, p, func(a, b proposal) int { return cmp.Compare(a.number, b.number) })
	l.localQueue = slices.Insert(l.localQueue, i, p)
	l.queuedBytes += len(p.data)
	l.scheduleFlush()
}

// Proposed implements replog.Proposer.
func (p *inflightProposer) Proposed(o replog.Outcome) {
	// If the node was not the leader, report the outcome as unknown (ErrLeadershipLost) instead of
	// rejected. After a rejection, a publisher would continue with later messages. After an unknown
	// outcome, it resends starting with this message, which preserves the order.
	if _, lost := errors.AsType[*replog.NotLeaderError](o.Err); lost {
		o.Err = replog.ErrLeadershipLost
	}
	repeat := p.prepareRepeat(o.Err)
	if p.to != nil && !repeat {
		p.to.Proposed(o)
	}
	l, r := p.log, p.route
	l.mu.Lock()
	r.open--
	r.failed = r.open > 0 && (r.failed || o.Err != nil)
	if repeat {
		l.requeueProposal(p.original)
	} else if o.Err == nil {
		r.applied = max(r.applied, p.original.number)
	}
	next := r.open == 0 && len(l.localQueue) > 0 && !repeat // a repeat waits for leaderRetryDelay
	l.mu.Unlock()
	if next {
		l.flush()
	}
}

// orderingFence records the first failure in a sequence of ordered proposals from another node, so
// that the rest of the sequence fails too.
type orderingFence struct{ err atomic.Pointer[error] }

// orderingFenceKey identifies the source of forwarded proposals. The hop count separates a node's
// own proposals from the ones that it relays.
type orderingFenceKey struct {
	node uint64
	hops byte
}

// close records that a proposal failed with err, which makes all later proposals of the same
// sequence fail with err too. Only the first error is kept. It does nothing if the receiver is nil.
func (f *orderingFence) close(err error) {
	if f != nil {
		f.err.CompareAndSwap(nil, &err)
	}
}

// failure returns the error of the first proposal in the sequence that failed. It returns nil if no
// proposal has failed or the receiver is nil.
func (f *orderingFence) failure() error {
	if f != nil {
		if err := f.err.Load(); err != nil {
			return *err
		}
	}
	return nil
}

// fenceFor returns the orderingFence that tracks failures for a proposal received from another
// node. The boolean argument is true if the sender had earlier proposals in flight. If the sender
// had none, the proposal starts a new sequence, and any earlier failure is discarded.
func (l *ClusterLog) fenceFor(from orderingFenceKey, follows bool) *orderingFence {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.fences[from]
	if f == nil || !follows && f.failure() != nil {
		// If the sender has earlier proposals in flight (follows is true), this node has no record
		// of them: they were lost, or arrived on an earlier link. Close the new fence at once, so
		// that this proposal fails and cannot overtake them.
		f = new(orderingFence)
		if follows {
			f.close(replog.ErrUnknown)
		}
		if l.fences == nil {
			l.fences = map[orderingFenceKey]*orderingFence{}
		}
		l.fences[from] = f
	}
	return f
}
