package replog

import (
	"context"
	"encoding/binary"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// readTicks is how often the leader is asked again for a read index.
const readTicks = 2

// pendingReadIndex is a call of ReadIndex.
type pendingReadIndex struct {
	id    uint64
	index uint64 // what the machine must have applied; 0 not known yet
	ticks int    // since the leader was asked
	done  chan error
	// quorumCheck: nobody waits, but a leader is to find out whether it is one.
	quorumCheck bool
}

// ReadIndex returns when the machine of this replica has applied everything that was
// committed when the call began, and gives the index up to which it has. What is read from
// it then is as new as the call, also on a follower and after a change of leaders: a
// majority has confirmed who leads. It costs a trip to the leader, and one from there to
// the others. Without a leader it waits until there is one, or until ctx ends.
// Error: that of ctx, ErrStopped.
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
		r.done <- nil // what is committed is applied before anybody hears of it
	default:
		g.lastRead++
		r.id = g.lastRead
		g.reads = append(g.reads, r)
		g.askIndex(r)
	}
}

// checkQuorum has a leader at rest find out whether it still leads. As long as no majority
// answers it is ticked, and raft's check ends it.
func (g *Group) checkQuorum() {
	if g.leads() && !g.ticking {
		g.beginRead(&pendingReadIndex{done: make(chan error, 1), quorumCheck: true})
	}
}

// askIndex asks the leader how far the log is committed. Raft tells it, or nothing: then a
// tick asks again.
func (g *Group) askIndex(r *pendingReadIndex) {
	if r.ticks = 0; g.leads() && !g.ready {
		return // it may not know yet what leaders before it committed
	}
	g.raft.ReadIndex(binary.LittleEndian.AppendUint64(nil, r.id))
}

// tickReads asks again where no answer came.
func (g *Group) tickReads() {
	for _, r := range g.reads {
		if r.ticks++; r.index == 0 && r.ticks >= readTicks {
			g.askIndex(r)
		}
	}
}

// noteReads takes the answers of raft, and ends the reads whose entries are applied.
func (g *Group) noteReads(states []raft.ReadState) {
	for _, s := range states {
		for _, r := range g.reads {
			if r.index == 0 && r.id == binary.LittleEndian.Uint64(s.RequestCtx) {
				r.index = s.Index
			}
		}
	}
}

// endReads ends those that are over.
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

// hasRead tells whether the machine has what a read needs.
func (g *Group) hasRead(r *pendingReadIndex) bool { return r.index > 0 && r.index <= g.appliedIndex }

// takesRead tells whether this leader may answer a follower's question for the read index.
func (g *Group) takesRead(m *raftpb.Message) bool {
	return m.GetType() != raftpb.MsgReadIndex || g.ready && len(m.GetEntries()) == 1 && len(m.GetEntries()[0].GetData()) == 8
}
