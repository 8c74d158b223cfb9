package replog

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// read starts a ReadIndex request without blocking, for tests that advance time manually.
func (n *node) read() *pendingReadIndex {
	r := &pendingReadIndex{done: make(chan error, 1)}
	g := n.host.Group(1)
	g.control(func() { g.beginRead(r) })
	return r
}

// TestReadIndex checks that a read on any replica sees every command acknowledged before it
// started, even across leader changes.
func TestReadIndex(t *testing.T) {
	for _, n := range []int{1, 3} {
		for seed := range seeds() {
			c := bootCluster(t, seed, n, GroupSettings{})
			c.loss = float64(seed%3) / 10
			for i := range 30 {
				o := c.propose(1, fmt.Appendf(nil, "%d", i))
				if i%10 == 9 && n > 1 {
					c.leader(1).host.Group(1).Transfer(c.leader(1).id%3 + 1)
				}
				for _, id := range c.ids() {
					r := c.nodes[id].read()
					c.settle("a read", func() bool { return len(r.done) > 0 })
					if at := c.nodes[id].host.Group(1).Applied(); at < o.Index {
						t.Fatalf("seed %d, node %d: a read after entry %d was acknowledged has %d", seed, id, o.Index, at)
					}
				}
			}
			c.loss = 0
			c.idle()
		}
	}
}

// TestPartitionedLeaderDoesNotServeReadIndex checks that a read does not complete on a partitioned
// replica that still considers itself the leader.
func TestPartitionedLeaderDoesNotServeReadIndex(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.propose(1, []byte("a"))
	c.idle()
	old := c.leader(1)
	c.isolate(old)
	for _, id := range c.ids() {
		if id != old.id {
			c.nodes[id].host.NodeDown(old.id)
		}
	}
	c.ticksToLeader(old)
	o := c.propose(1, []byte("b"))
	if !old.host.Group(1).Leadership().Mine {
		t.Fatal("the test needs a leader that does not know")
	}
	r := old.read()
	// The pending read makes the old leader detect that it has no quorum.
	for range 2 * electionTicks {
		c.turn()
		c.advance()
	}
	if len(r.done) > 0 || old.host.Group(1).Leadership().Mine {
		t.Errorf("it answered %d reads, and its leadership is %+v", len(r.done), old.host.Group(1).Leadership())
	}
	clear(c.cut)
	for _, id := range c.ids() {
		c.nodes[id].host.NodeUp(old.id)
	}
	c.settle("the read", func() bool { return len(r.done) > 0 })
	if at := old.host.Group(1).Applied(); at < o.Index {
		t.Errorf("it has %d, and %d was acknowledged", at, o.Index)
	}
}

// TestReadIndexCallsEndIndependently checks that each ReadIndex call returns with its own result.
func TestReadIndexCallsEndIndependently(t *testing.T) {
	log, err := wal.Open(wal.Options{FS: memdisk.New(), Dir: "wal"})
	if err != nil {
		t.Fatal(err)
	}
	h := New(Options{Log: log, Node: 1, Transport: &channels{node: 1}})
	g, err := h.Start(GroupConfig{ID: 1, Replica: 1, Members: three(), Machine: &list{}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if _, err := g.ReadIndex(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("ReadIndex without a leader = %v", err)
	}
	if s := g.Status(); s.Mine || len(g.reads) > 0 {
		t.Errorf("%d reads are left", len(g.reads))
	}
	time.AfterFunc(time.Millisecond, h.Close)
	if _, err := g.ReadIndex(t.Context()); !errors.Is(err, ErrStopped) {
		t.Errorf("ReadIndex of a replica that stops = %v", err)
	}
	if err := log.Close(); err != nil {
		t.Error(err)
	}
}
