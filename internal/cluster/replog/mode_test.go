package replog

import (
	"errors"
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/test/support/faultydisk"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// others returns the nodes that are not the leader.
func (c *cluster) others() (ns []*node) {
	l := c.leader(1)
	for _, id := range c.ids() {
		if n := c.nodes[id]; n != l {
			ns = append(ns, n)
		}
	}
	return ns
}

// isolate cuts a node off in both directions.
func (c *cluster) isolate(n *node) {
	for _, id := range c.ids() {
		c.cut[[2]uint64{n.id, id}], c.cut[[2]uint64{id, n.id}] = true, true
	}
}

// TestAckModes isolates followers and checks when the leader acknowledges in each mode.
func TestAckModes(t *testing.T) {
	for _, tc := range []struct {
		settings GroupSettings
		cut      int // number of isolated followers
		// Whether the proposal is acknowledged while those followers still count as in sync.
		told bool
	}{
		{GroupSettings{Mode: ModeQuorum}, 1, true},
		{GroupSettings{Mode: ModeQuorum}, 2, false},
		{GroupSettings{Mode: ModeQuorum, MinInSync: 2}, 1, true},
		{GroupSettings{Mode: ModeQuorum, MinInSync: 3}, 1, false},
		{GroupSettings{Mode: ModeAll}, 0, true},
		{GroupSettings{Mode: ModeAll}, 1, false},
		{GroupSettings{Mode: ModeLeader}, 2, true},
	} {
		t.Run(fmt.Sprintf("%v min %d cut %d", tc.settings.Mode, tc.settings.MinInSync, tc.cut), func(t *testing.T) {
			c := bootCluster(t, 3, 3, tc.settings)
			if o := c.propose(1, []byte("before")); o.Err != nil {
				t.Fatal(o.Err)
			}
			c.same(1)
			for _, n := range c.others()[:tc.cut] {
				c.isolate(n)
			}
			r := &result{}
			g := c.leader(1).host.Group(1)
			if err := g.Propose(Proposal{Data: []byte("x"), Proposer: r}); err != nil {
				t.Fatal(err)
			}
			for range 20 { // the clock does not advance, so no replica leaves the in-sync set
				c.turn()
			}
			if r.done != tc.told {
				t.Errorf("acknowledged: %t, want %t (%+v)", r.done, tc.told, r.o)
			}
			if r.done && tc.settings.Mode != ModeLeader && r.o.Result.Value != 1 {
				t.Errorf("result %+v", r.o)
			}
			clear(c.cut)
			c.settle("outcome", func() bool { return r.done })
			if r.o.Err != nil {
				t.Error(r.o.Err)
			}
		})
	}
}

// TestSlowReplicaLeavesAndReturns checks that under ModeAll a lagging replica delays
// acknowledgements only until it leaves the in-sync set. With MinInSync, writes are then rejected.
func TestSlowReplicaLeavesAndReturns(t *testing.T) {
	c := bootCluster(t, 3, 3, GroupSettings{Mode: ModeAll})
	c.propose(1, []byte("before"))
	c.same(1)
	slow := c.others()[0]
	c.isolate(slow)
	// Completes once the slow replica has left the in-sync set.
	if o := c.propose(1, []byte("x")); o.Err != nil {
		t.Fatal(o.Err)
	}
	g := c.leader(1).host.Group(1)
	inSync := func() (n int) {
		for _, r := range g.Status().Replicas {
			if r.InSync {
				n++
			} else if r.Replica != slow.id {
				t.Errorf("replica %+v has left", r)
			}
		}
		return n
	}
	if n := inSync(); n != 2 {
		t.Errorf("%d in sync", n)
	}
	g.SetSettings(GroupSettings{Mode: ModeAll, MinInSync: 3})
	c.turn()
	if err := g.Propose(Proposal{Data: []byte("y")}); !errors.Is(err, ErrTooFewInSync) || !Refused(err) {
		t.Errorf("Propose with too few in sync: %v", err)
	}
	clear(c.cut)
	c.settle("return", func() bool { return inSync() == 3 })
	if o := c.propose(1, []byte("z")); o.Err != nil {
		t.Error(o.Err)
	}
	c.same(1)
}

// TestInSyncSetShrinksDuringProposal checks that a proposal accepted before the in-sync set became
// too small is stored, but on fewer replicas than required.
func TestInSyncSetShrinksDuringProposal(t *testing.T) {
	c := bootCluster(t, 3, 3, GroupSettings{MinInSync: 3})
	c.propose(1, []byte("before"))
	c.same(1)
	c.isolate(c.others()[0])
	o := c.propose(1, []byte("x"))
	if !errors.Is(o.Err, ErrUnknown) || Refused(o.Err) {
		t.Errorf("outcome %+v", o)
	}
	clear(c.cut)
	if got := c.same(1); len(got) != 2 {
		t.Errorf("%v are there", got)
	}
}

// TestDeadReplicaLeavesAtOnce checks that the leader does not wait for a replica on a dead node.
func TestDeadReplicaLeavesAtOnce(t *testing.T) {
	c := bootCluster(t, 3, 3, GroupSettings{Mode: ModeAll})
	c.propose(1, []byte("before"))
	c.same(1)
	c.kill(c.others()[0])
	r := &result{}
	if err := c.leader(1).host.Group(1).Propose(Proposal{Data: []byte("x"), Proposer: r}); err != nil {
		t.Fatal(err)
	}
	for range 10 {
		c.turn()
	}
	if !r.done || r.o.Err != nil {
		t.Errorf("outcome without a tick: %+v", r)
	}
}

// TestBackPressure checks that proposals beyond the limit on uncommitted bytes are rejected.
func TestBackPressure(t *testing.T) {
	c := bootCluster(t, 3, 3, GroupSettings{}, func(o *Options, _ *wal.Options) { o.MaxUncommitted = 10_000 })
	for _, n := range c.others() {
		c.isolate(n)
	}
	g := c.leader(1).host.Group(1)
	var rs [200]result
	accepted := 0
	for i := range rs {
		err := g.Propose(Proposal{Data: make([]byte, 100), Proposer: &rs[i]})
		if errors.Is(err, ErrBusy) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		accepted++
		c.turn()
	}
	if accepted < 50 || accepted > 100 {
		t.Errorf("%d of 100 bytes were accepted with a limit of 10,000", accepted)
	}
	clear(c.cut)
	c.settle("room", func() bool { return rs[accepted-1].done })
	for i := range accepted {
		if rs[i].o.Err != nil {
			t.Fatalf("proposal %d: %v", i, rs[i].o.Err)
		}
	}
	if o := c.propose(1, []byte("more")); o.Err != nil {
		t.Error(o.Err)
	}
}

func TestTooLarge(t *testing.T) {
	c := bootCluster(t, 1, 1, GroupSettings{})
	g := c.nodes[1].host.Group(1)
	if err := g.Propose(Proposal{Data: make([]byte, 64<<10)}); !errors.Is(err, ErrTooLarge) {
		t.Errorf("Propose = %v", err)
	}
	if o := c.propose(1, make([]byte, 10<<10)); o.Err != nil {
		t.Error(o.Err)
	}
}

// TestFullDisk checks that a full disk rejects ordinary commands but accepts essential ones, and
// accepts all commands again once space is freed.
func TestFullDisk(t *testing.T) {
	var fs *faultydisk.Disk
	c := bootCluster(t, 1, 1, GroupSettings{}, func(_ *Options, w *wal.Options) {
		w.Reserve = 2 * w.SegmentSize
		fs = w.FS.(*faultydisk.Disk)
		fs.SetCapacity(16 * w.SegmentSize)
	})
	g := c.nodes[1].host.Group(1)
	n := 0
	var err error
	for err == nil {
		r := &result{}
		if err = g.Propose(Proposal{Data: make([]byte, 4000), Proposer: r}); err == nil {
			c.settle("outcome", func() bool { return r.done })
			n++
		}
		if n > 1000 {
			t.Fatal("never full")
		}
	}
	if !errors.Is(err, ErrFull) || !Refused(err) {
		t.Fatalf("Propose on a full disk: %v", err)
	}
	if got := len(c.same(1)); got != n {
		t.Errorf("%d of %d can be read", got, n)
	}
	r := &result{}
	if err := g.Propose(Proposal{Data: dropAll, Proposer: r, Essential: true}); err != nil {
		t.Fatal(err)
	}
	c.settle("room", func() bool {
		// Keep applying commands, because only applied bytes trigger the snapshot that frees disk
		// space.
		return r.done && (g.Propose(Proposal{Data: []byte("x"), Essential: true}) == nil) && !c.nodes[1].log.Full()
	})
	if o := c.propose(1, []byte("again")); o.Err != nil {
		t.Error(o.Err)
	}
}

// TestDiskFailureStopsTheGroup checks that proposals in flight fail with ErrUnknown and later ones
// are rejected.
func TestDiskFailureStopsTheGroup(t *testing.T) {
	c := bootCluster(t, 1, 1, GroupSettings{})
	n := c.nodes[1]
	g := n.host.Group(1)
	n.fs.FailSync(1)
	r := &result{}
	if err := g.Propose(Proposal{Data: []byte("x"), Proposer: r}); err != nil {
		t.Fatal(err)
	}
	n.host.Run()
	if err := n.log.Flush(); !errors.Is(err, wal.ErrFailed) {
		t.Fatalf("Flush = %v", err)
	}
	n.host.Run()
	if !r.done || !errors.Is(r.o.Err, ErrUnknown) {
		t.Errorf("outcome: %+v", r)
	}
	if err := g.Propose(Proposal{Data: []byte("y")}); !Refused(err) {
		t.Errorf("Propose = %v", err)
	}
	n.host.Close()
}

// TestSyncsPerEntry checks that each replica syncs once per entry, and not again for later messages
// about it.
func TestSyncsPerEntry(t *testing.T) {
	c := bootCluster(t, 3, 3, GroupSettings{})
	c.propose(1, []byte("before"))
	c.same(1)
	before := make(map[uint64]int64)
	for _, id := range c.ids() {
		before[id] = c.nodes[id].log.Stats().Syncs
	}
	const entries = 100
	for range entries {
		c.propose(1, []byte("x"))
		c.same(1)
	}
	for _, id := range c.ids() {
		// Allow 10% extra for the syncs of new segments.
		if n := c.nodes[id].log.Stats().Syncs - before[id]; n > entries*11/10 {
			t.Errorf("node %d synced %d times for %d entries", id, n, entries)
		}
	}
}

// bounded is a list that rejects commands once it holds the maximum number.
type bounded struct {
	list
	limit    int
	promised int // commands predicted to succeed but not yet applied, up to the entry at index
	index    uint64
}

var errBounded = errors.New("full")

func (b *bounded) Apply(es []Entry) error {
	for i := range es {
		cs := es[i].Commands
		n := min(len(cs), b.limit-len(b.at))
		b.list.Apply([]Entry{{Index: es[i].Index, Term: es[i].Term, Commands: cs[:n]}})
		for j := n; j < len(cs); j++ {
			cs[j].Result.Detail = errBounded
		}
	}
	return nil
}

func (b *bounded) Succeeds(e *Entry) bool {
	if b.applied >= b.index {
		b.promised = 0
	}
	if len(b.at)+b.promised+len(e.Commands) > b.limit {
		return false
	}
	b.promised, b.index = b.promised+len(e.Commands), e.Index
	return true
}

// TestLeaderModeAcknowledgesOnlyCertainSuccess checks that ModeLeader never reports success for a
// command that the state machine later rejects.
func TestLeaderModeAcknowledgesOnlyCertainSuccess(t *testing.T) {
	c := newCluster(t, 1, 3)
	for _, id := range c.ids() {
		n := c.nodes[id]
		if err := n.boot(); err != nil {
			t.Fatal(err)
		}
		_, err := n.host.Start(GroupConfig{ID: 1, Replica: id, Members: three(), Machine: &bounded{limit: 3}, Settings: GroupSettings{Mode: ModeLeader}})
		if err != nil {
			t.Fatal(err)
		}
	}
	c.settle("a leader", func() bool { return c.leader(1) != nil })
	for _, n := range c.others() {
		c.isolate(n)
	}
	var rs [5]result
	for i := range rs {
		if err := c.leader(1).host.Group(1).Propose(Proposal{Data: []byte("x"), Proposer: &rs[i]}); err != nil {
			t.Fatal(err)
		}
		for range 5 {
			c.turn()
		}
		if rs[i].done != (i < 3) {
			t.Errorf("command %d: outcome %+v before a majority has it", i, rs[i])
		}
	}
	clear(c.cut)
	c.settle("outcomes", func() bool { return rs[4].done })
	for i := range rs {
		if refused := rs[i].o.Result.Detail != nil; rs[i].o.Err != nil || refused != (i >= 3) || rs[i].o.Early == refused {
			t.Errorf("outcome %d: %+v", i, rs[i].o)
		}
	}
}

// TestStatusReportsReplicaLag checks a replica's reported lag in entries, bytes and time.
func TestStatusReportsReplicaLag(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.propose(1, []byte("before"))
	c.same(1)
	slow := c.others()[0]
	c.isolate(slow)
	const entries, size, ticks = 200, 1000, 300
	l := c.leader(1)
	for range entries {
		if o := c.propose(1, make([]byte, size)); o.Err != nil {
			t.Fatal(o.Err)
		}
		c.advance()
	}
	for range ticks - entries {
		c.turn()
		c.advance()
	}
	for _, r := range l.host.Group(1).Status().Replicas {
		switch {
		case r.Replica != slow.id:
			if r.Lag != 0 || r.LagBytes != 0 || r.LagTime != 0 {
				t.Errorf("who has everything lags: %+v", r)
			}
		case r.Lag != entries || r.LagBytes < entries*size || r.LagBytes > entries*(size+200) || r.LagTime < l.host.opt.Tick*ticks*3/4 || r.LagTime > l.host.opt.Tick*ticks*2:
			t.Errorf("who has nothing of %d entries for %d ticks: %+v", entries, ticks, r)
		}
	}
	clear(c.cut)
	c.same(1)
}

// TestInboundIsBounded checks that unprocessed messages from one node stay within the memory limit
// across all groups.
func TestInboundIsBounded(t *testing.T) {
	c := newCluster(t, 1, 1)
	n := c.nodes[1]
	if err := n.boot(); err != nil {
		t.Fatal(err)
	}
	for group := range uint64(10) {
		if err := n.start(group, three(), GroupSettings{}); err != nil {
			t.Fatal(err)
		}
	}
	waiting := func() (bytes int) {
		for _, g := range n.host.Groups() {
			for _, r := range g.mu.in.messages {
				bytes += len(r.m.GetEntries()[0].GetData())
			}
		}
		return bytes
	}
	payload := make([]byte, 1<<20)
	for i := range uint64(400) {
		n.host.Receive(2+i%2, i%10, &raftpb.Message{
			Type: raftpb.MsgApp.Enum(), From: new(2 + i%2), To: new(uint64(1)), Term: new(uint64(1)), Entries: []*raftpb.Entry{{Data: payload}},
		})
	}
	if got := waiting(); got < 2*maxInboundBytes || got > 2*maxInboundBytes+2*len(payload) {
		t.Errorf("%d bytes of two nodes wait, the limit for each is %d", got, maxInboundBytes)
	}
	n.host.Run()
	for node, from := range n.host.mu.inbound {
		if left := from.Load(); left != 0 {
			t.Errorf("%d bytes of node %d count as waiting, and nothing waits", left, node)
		}
	}
}
