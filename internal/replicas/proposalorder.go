package replicas

import (
	"errors"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/replog"
)

// Order across failures.
//
// Proposals do not wait for each other's outcomes. Where one fails and is made again, none that
// stood behind it may have been stored meanwhile. Three rules see to that:
//
//   - Within a term a log keeps a beginning of what it was given.
//   - A node that has failed a proposal of another one fails those that were on their way behind
//     it, too (fence).
//   - After a failure, and for another leader, nothing leaves a node until all that has left has
//     its outcome (route). Then each proposer takes out what would overtake (OrderedProposer).

// OrderedProposer proposes something that must not overtake what has failed before it.
type OrderedProposer interface {
	replog.Proposer
	// Filter gives what is left of the command, nil for nothing, and does not change it. It is
	// called before each attempt to give the command to a leader, when Proposed has returned for
	// the earlier ones that are known to have failed: by any goroutine, and under a lock.
	Filter(command []byte) []byte
}

// errOvertakes refuses a proposal of which its proposer has left nothing.
var errOvertakes = replog.ErrNotLeader

// filtered gives the command as it is to be proposed now.
func filtered(command []byte, to replog.Proposer) ([]byte, error) {
	if o, ok := to.(OrderedProposer); ok {
		if command = o.Filter(command); command == nil {
			return nil, errOvertakes
		}
	}
	return command, nil
}

// inflightProposals is the proposals that have left a line and have no outcome. It is guarded by
// ClusterLog.mu.
type inflightProposals struct {
	open   int
	to     uint64 // the node that has them
	failed bool   // one has, since there were none
}

// free tells whether another proposal may follow them to a node.
func (r *inflightProposals) free(node uint64) bool { return r.open == 0 || r.to == node && !r.failed }

// routeOf gives the route on which a proposal counts when it goes to a node; nil: on none.
func (l *ClusterLog) routeOf(p *proposal, node uint64) *inflightProposals {
	switch {
	case p.fromRemote() && p.ordered:
		return &l.passing
	case !p.fromRemote() && (p.ordered || node != l.x.node):
		return &l.own
	}
	return nil
}

// inflightProposer is the proposer of a proposal that counts on a route.
type inflightProposer struct {
	log   *ClusterLog
	route *inflightProposals
	to    replog.Proposer // may be nil
}

// Proposed implements replog.Proposer.
func (c *inflightProposer) Proposed(o replog.Outcome) {
	// A publisher that is refused goes on with later messages; one that is left in doubt begins
	// again with this one.
	if _, lost := errors.AsType[*replog.NotLeaderError](o.Err); lost {
		o.Err = replog.ErrLeadershipLost
	}
	if c.to != nil {
		c.to.Proposed(o)
	}
	l, r := c.log, c.route
	l.mu.Lock()
	r.open--
	r.failed = r.open > 0 && (r.failed || o.Err != nil)
	next := r.open == 0 && len(l.waits) > 0
	l.mu.Unlock()
	if next {
		l.flush()
	}
}

// orderingFence holds the first failure among ordered proposals of another node that follow each
// other.
type orderingFence struct{ err atomic.Pointer[error] }

// orderingFenceKey says whose they are: those of a node itself, or those that it passes on.
type orderingFenceKey struct {
	node uint64
	hops byte
}

// close has what follows fail in the same way. f may be nil.
func (f *orderingFence) close(err error) {
	if f != nil {
		f.err.CompareAndSwap(nil, &err)
	}
}

// failure gives nil while the fence is open. f may be nil.
func (f *orderingFence) failure() error {
	if f != nil {
		if err := f.err.Load(); err != nil {
			return *err
		}
	}
	return nil
}

// fenceOf gives the fence of a proposal that has come. follows says that it was sent while others
// had no outcome.
func (l *ClusterLog) fenceOf(from orderingFenceKey, follows bool) *orderingFence {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.fences[from]
	if f == nil || !follows && f.failure() != nil {
		if f = new(orderingFence); follows { // those have not come here, or by a link that was lost
			f.close(replog.ErrUnknown)
		}
		if l.fences == nil {
			l.fences = map[orderingFenceKey]*orderingFence{}
		}
		l.fences[from] = f
	}
	return f
}
