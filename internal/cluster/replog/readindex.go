package replog

import (
	"context"
	"encoding/binary"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// readTicks is the number of ticks after which an unanswered read index request is resent.
const readTicks = 2

// pendingReadIndex is a ReadIndex call in progress.
type pendingReadIndex struct {
	id    uint64
	index uint64 // index that must be applied before the call returns; 0 until known
	ticks int    // ticks since the request was sent
	done  chan error
	// quorumCheck marks a request that has no caller. A leader issues it to confirm that it still
	// has a quorum.
	quorumCheck bool
}

// ReadIndex blocks until the local state machine has applied every entry committed before the call,
// and returns the applied index. Subsequent reads are linearizable, even on a follower or after a
// leader change, because a quorum has confirmed the leader. The call costs one round trip to the
// leader and one from the leader to its followers.
//
// If there is no leader, ReadIndex waits for one. It returns the context's error if ctx is done,
// and ErrStopped if the group stops.
func (g *Group) ReadIndex(ctx context.Context) (uint64, error) {
	r := &pendingReadIndex{done: make(chan error, 1)}
	g.control(func() { g.beginRead(r) })
	select {
	case err := <-r.done:
		return g.Applied(), err
	case <-g.ended:
		return 0, ErrStopped
	case <-ctx.Done():
		g.control(func() { g.endReads(func(o *pendingReadIndex) bool { return o == r }, ctx.Err()) })
		return 0, context.Cause(ctx)
	}
}

func (g *Group) beginRead(r *pendingReadIndex) {
	switch {
	case g.err != nil:
		r.done <- ErrStopped
	case g.leads() && g.ready && len(g.conf().nodes) == 1:
		r.done <- nil // a sole replica applies entries before it acknowledges them
	default:
		g.lastRead++
		r.id = g.lastRead
		g.reads = append(g.reads, r)
		g.requestReadIndex(r)
	}
}

// checkQuorum makes an idle leader confirm its leadership with a read index request. The pending
// request keeps the group ticking, so Raft's quorum check makes the leader step down if no quorum
// responds.
func (g *Group) checkQuorum() {
	if g.leads() && !g.ticking {
		g.beginRead(&pendingReadIndex{done: make(chan error, 1), quorumCheck: true})
	}
}

// requestReadIndex requests the commit index from the leader. Raft may drop the request silently,
// in which case tickReads resends it.
func (g *Group) requestReadIndex(r *pendingReadIndex) {
	r.ticks = 0
	if g.leads() && !g.ready {
		return // a new leader may not yet have the commit index of earlier terms
	}
	g.raft.ReadIndex(binary.LittleEndian.AppendUint64(nil, r.id))
}

// tickReads resends read index requests that have had no response for readTicks.
func (g *Group) tickReads() {
	for _, r := range g.reads {
		r.ticks++
		if r.index == 0 && r.ticks >= readTicks {
			g.requestReadIndex(r)
		}
	}
}

// recordReadStates stores the indexes returned by Raft in the matching pending reads.
func (g *Group) recordReadStates(states []raft.ReadState) {
	for _, s := range states {
		for _, r := range g.reads {
			if r.index == 0 && r.id == binary.LittleEndian.Uint64(s.RequestCtx) {
				r.index = s.Index
			}
		}
	}
}

// endReads ends each pending ReadIndex call for which the function over returns true. Those calls
// return err.
func (g *Group) endReads(over func(*pendingReadIndex) bool, err error) {
	g.reads = slices.DeleteFunc(g.reads, func(r *pendingReadIndex) bool {
		if !over(r) {
			return false
		}
		r.done <- err
		return true
	})
	if len(g.reads) == 0 {
		g.reads = nil
	}
}

// isReadApplied reports whether the state machine has reached the index that r is waiting for.
func (g *Group) isReadApplied(r *pendingReadIndex) bool {
	return r.index > 0 && r.index <= g.appliedIndex
}

// acceptsMessage reports whether m may be passed to Raft. It returns false only for a read index
// request, in two cases: the request is malformed, or this replica is not a leader that has applied
// the first entry of its term.
func (g *Group) acceptsMessage(m *raftpb.Message) bool {
	return m.GetType() != raftpb.MsgReadIndex || g.ready && len(m.GetEntries()) == 1 && len(m.GetEntries()[0].GetData()) == 8
}
