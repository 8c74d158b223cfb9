package replog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/test/support/faultydisk"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// list is a state machine that, like a queue, leaves its commands in the log and keeps only their
// positions in memory. It drops the oldest commands on request.
type list struct {
	mu       sync.Mutex
	at       []pos // log positions of the commands that have not been dropped
	dropped  uint64
	lastDrop pos
	applied  uint64
	sum      uint64 // order-dependent checksum of all commands ever applied
	lead     []Leadership
	restored int

	congested atomic.Bool
}

func (l *list) Room() int64 {
	if l.congested.Load() {
		return 0
	}
	return math.MaxInt64
}

type pos struct{ index, n uint64 }

func (p pos) after(q pos) bool { return p.index > q.index || p.index == q.index && p.n > q.n }

// dropAll is the command that drops all earlier commands. Any other command is stored.
var dropAll = []byte("drop")

func (l *list) Apply(es []Entry) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range es {
		e := &es[i]
		if e.Index <= l.applied {
			panic(fmt.Sprintf("entry %d applied after %d", e.Index, l.applied))
		}
		l.applied = e.Index
		for n := range e.Commands {
			c := &e.Commands[n]
			l.sum = l.sum*31 + hash(c.Data)
			if bytes.Equal(c.Data, dropAll) {
				l.dropped += uint64(len(l.at))
				l.at = nil
				l.lastDrop = pos{e.Index, uint64(n)}
				continue
			}
			c.Result = CommandResult{Value: l.dropped + uint64(len(l.at))}
			l.at = append(l.at, pos{e.Index, uint64(n)})
		}
	}
	return nil
}

func hash(b []byte) (h uint64) {
	for _, c := range b {
		h = h*131 + uint64(c)
	}
	return h
}

func (l *list) Snapshot(dst []byte) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, v := range []uint64{l.dropped, l.lastDrop.index, l.lastDrop.n, l.applied, l.sum} {
		dst = binary.AppendUvarint(dst, v)
	}
	for _, p := range l.at {
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, p.index), p.n)
	}
	return dst, nil
}

func (l *list) Restore(index uint64, data []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.restored++
	d := wire.Decoder{Rest: data}
	l.dropped, l.lastDrop, l.applied, l.sum, l.at = 0, pos{}, 0, 0, nil
	if index == 0 {
		return nil
	}
	l.dropped, l.lastDrop = d.Uvarint(), pos{d.Uvarint(), d.Uvarint()}
	l.applied, l.sum = d.Uvarint(), d.Uvarint()
	for len(d.Rest) > 0 && !d.Bad {
		l.at = append(l.at, pos{d.Uvarint(), d.Uvarint()})
	}
	if d.Bad || l.applied > index {
		return errors.New("bad snapshot")
	}
	return nil
}

func (l *list) Floor() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.at) == 0 {
		return math.MaxUint64
	}
	return l.at[0].index
}

func (l *list) Lead(x Leadership) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lead = append(l.lead, x)
}

// content reads all commands back through a group.
func (l *list) content(t testing.TB, g *Group) []string {
	t.Helper()
	l.mu.Lock()
	at := slices.Clone(l.at)
	l.mu.Unlock()
	var out []string
	var r Reader
	byIndex := make(map[uint64][]string)
	for i := range at {
		p := at[i]
		if byIndex[p.index] == nil {
			es, _, err := g.Read(&r, p.index, p.index+1, 1)
			if err != nil || len(es) != 1 {
				t.Fatalf("reading entry %d back: %d entries, %v", p.index, len(es), err)
			}
			for _, c := range es[0].Commands {
				byIndex[p.index] = append(byIndex[p.index], string(c.Data))
			}
		}
		out = append(out, byIndex[p.index][p.n])
	}
	return out
}

// result is a Proposer that keeps its outcome.
type result struct {
	done bool
	o    Outcome
}

func (r *result) Proposed(o Outcome) {
	if r.done {
		panic("told twice")
	}
	r.done, r.o = true, o
}

// cluster simulates several nodes on one goroutine, with manual WALs on faulty disks, manual hosts,
// and a network that tests can disrupt.
type cluster struct {
	t       testing.TB
	seed    uint64
	rng     *rand.Rand
	nodes   map[uint64]*node
	wire    []packet
	cut     map[[2]uint64]bool // blocked network directions, keyed by {from, to}
	loss    float64
	shuffle bool
	opt     []func(*Options, *wal.Options)
	stored  bool // if true, the state machines implement DurableMachine
	empty   int  // number of MsgApp messages sent without entries
	sent    int  // number of messages sent
	turns   int  // number of turns that groups have run
}

type node struct {
	c    *cluster
	id   uint64
	fs   *faultydisk.Disk
	log  *wal.Log
	host *Host
	m    map[uint64]*list // state machines, keyed by Raft group
	down bool
	slow bool // if true, the WAL accepts writes but never syncs them
}

type packet struct {
	from, to, group uint64
	m               []byte
}

func newCluster(t testing.TB, seed uint64, n int) *cluster {
	c := &cluster{t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 2)), nodes: make(map[uint64]*node), cut: make(map[[2]uint64]bool)}
	for id := uint64(1); id <= uint64(n); id++ {
		c.nodes[id] = &node{c: c, id: id, fs: faultydisk.New(seed*100 + id), m: make(map[uint64]*list)}
	}
	return c
}

func (c *cluster) ids() []uint64 {
	var ids []uint64
	for id := range c.nodes {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// boot opens the log and the host of a node.
func (n *node) boot() error {
	wo := wal.Options{FS: n.fs, Dir: "wal", SegmentSize: 64 << 10, HotSegments: 3, SpareSegments: 1, Reserve: 1, Manual: true, Salt: n.id}
	o := Options{Node: n.id, Transport: n, Manual: true, SnapshotBytes: 4 << 10}
	if os.Getenv("REPLOG_LOG") != "" {
		o.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", n.id)
	}
	for _, opt := range n.c.opt {
		opt(&o, &wo)
	}
	log, err := wal.Open(wo)
	if err != nil {
		return err
	}
	o.Log = log
	n.log, n.host, n.down = log, New(o), false
	return nil
}

// start starts a group on a node. The replica ID equals the node ID.
func (n *node) start(group uint64, members []Member, s GroupSettings) error {
	n.m[group] = &list{}
	m := StateMachine(n.m[group])
	if n.c.stored {
		s := &stored{prompt: true}
		n.m[group], m = &s.list, s
	}
	_, err := n.host.Start(GroupConfig{ID: group, Replica: n.id, Members: members, Machine: m, Settings: s})
	return err
}

// Send implements Transport. It encodes the message so that sender and receiver share no memory.
func (n *node) Send(to, group uint64, m *raftpb.Message) {
	b, err := proto.Marshal(m)
	if err != nil {
		n.c.t.Fatal(err)
	}
	if m.GetType() == raftpb.MsgApp && len(m.GetEntries()) == 0 {
		n.c.empty++
	}
	n.c.sent++
	n.c.wire = append(n.c.wire, packet{n.id, to, group, b})
}

// deliver delivers the messages in transit to their nodes.
func (c *cluster) deliver() {
	wire := c.wire
	c.wire = nil
	if c.shuffle {
		c.rng.Shuffle(len(wire), func(i, j int) { wire[i], wire[j] = wire[j], wire[i] })
	}
	for _, p := range wire {
		to := c.nodes[p.to]
		m := &raftpb.Message{}
		if err := proto.Unmarshal(p.m, m); err != nil {
			c.t.Fatal(err)
		}
		lost := to == nil || to.down || c.cut[[2]uint64{p.from, p.to}] || c.rng.Float64() < c.loss
		if from := c.nodes[p.from]; m.GetType() == raftpb.MsgSnap && !from.down {
			from.host.ReportSnapshot(p.group, p.to, !lost)
		}
		if !lost {
			to.host.Receive(p.from, p.group, m)
		}
	}
}

// turn runs the pending work of every node once.
func (c *cluster) turn() {
	for _, id := range c.ids() {
		n := c.nodes[id]
		if n.down {
			continue
		}
		n.run()
		if n.slow || !n.log.HasWaiters() && n.log.Err() == nil {
			continue // as in a real WAL, writes without a sync waiter stay in memory
		}
		if err := n.log.Flush(); err != nil {
			c.diskLost(n, err)
			continue
		}
		n.run()
	}
	c.deliver()
}

// run is like Host.Run, but also counts the turns.
func (n *node) run() {
	for g := n.host.queue.pop(false); g != nil; g = n.host.queue.pop(false) {
		n.host.runTurn(g)
		n.c.turns++
	}
	n.host.Run()
}

// diskLost shuts a node down after a disk error, which must come from an injected loss of power or
// of written data.
func (c *cluster) diskLost(n *node, err error) {
	if !errors.Is(err, faultydisk.ErrPowerOff) && !errors.Is(err, wal.ErrCorrupt) {
		c.t.Fatalf("node %d: %v", n.id, err)
	}
	n.host.Run() // let the host process the disk error
	c.kill(n)
}

// kill stops a node and reports it as down to the other nodes.
func (c *cluster) kill(n *node) {
	n.down = true
	n.host.Close()
	for _, id := range c.ids() {
		if o := c.nodes[id]; o != n && !o.down {
			o.host.NodeDown(n.id)
		}
	}
}

// settle advances time until done returns true, and fails the test if it never does.
func (c *cluster) settle(what string, done func() bool) {
	c.t.Helper()
	for range 3000 {
		for range 3 {
			c.turn()
			if done() {
				return
			}
		}
		c.advance()
	}
	for _, id := range c.ids() {
		if n := c.nodes[id]; !n.down && n.host.Group(1) != nil {
			g := n.host.Group(1)
			s := g.Status()
			c.t.Logf("node %d: %+v, applied %d, log %d to %d, members %v of entry %d, leaves %v, error %v",
				id, s.Leadership, s.Applied, s.First, s.Last, g.conf().state, g.conf().index, g.leaving != nil, g.err)
		}
	}
	c.t.Fatalf("never, with seed %d: %s", c.seed, what)
}

// advance delivers one tick on every live node.
func (c *cluster) advance() {
	for _, id := range c.ids() {
		if n := c.nodes[id]; !n.down {
			n.host.Advance()
		}
	}
}

// idle advances time until no group is active.
func (c *cluster) idle() {
	c.t.Helper()
	c.settle("rest", func() bool {
		for _, n := range c.nodes {
			if !n.down && len(n.host.active.groups) > 0 {
				return false
			}
		}
		return len(c.wire) == 0
	})
}

// ticksToLeader returns the number of ticks, at most 2000, until a node other than old is the
// leader.
func (c *cluster) ticksToLeader(old *node) (ticks int) {
	c.t.Helper()
	for ; ticks < 2000; ticks++ {
		for range 6 {
			c.turn()
			if n := c.leader(1); n != nil && n != old {
				return ticks
			}
		}
		c.advance()
	}
	c.t.Fatal("nobody led for 2000 ticks")
	return 0
}

// leader returns the node that leads a group, or nil.
func (c *cluster) leader(group uint64) *node {
	var best *node
	term := uint64(0)
	for _, id := range c.ids() {
		if n := c.nodes[id]; !n.down && n.host.Group(group) != nil {
			if l := n.host.Group(group).Leadership(); l.Mine && l.Term > term {
				best, term = n, l.Term
			}
		}
	}
	return best
}

func three() []Member { return []Member{{1, 1, false}, {2, 2, false}, {3, 3, false}} }

// bootCluster creates and starts a cluster with one group replicated on all nodes.
func bootCluster(t testing.TB, seed uint64, n int, s GroupSettings, opt ...func(*Options, *wal.Options)) *cluster {
	t.Helper()
	c := newCluster(t, seed, n)
	c.opt = opt
	for _, id := range c.ids() {
		if err := c.nodes[id].boot(); err != nil {
			t.Fatal(err)
		}
		if err := c.nodes[id].start(1, three()[:n], s); err != nil {
			t.Fatal(err)
		}
	}
	c.settle("a leader", func() bool { return c.leader(1) != nil })
	return c
}

// propose proposes on the leader and waits for the outcome.
func (c *cluster) propose(group uint64, data []byte) Outcome {
	c.t.Helper()
	r := &result{}
	if err := c.leader(group).host.Group(group).Propose(Proposal{Data: data, Proposer: r}); err != nil {
		return Outcome{Err: err}
	}
	c.settle("outcome of a proposal", func() bool { return r.done })
	return r.o
}

// same checks that all live replicas have applied the same commands, and returns them.
func (c *cluster) same(group uint64) []string {
	c.t.Helper()
	c.settle("replicas that agree", func() bool {
		var applied []uint64
		whole := true // after a snapshot, a replica's state can be ahead of its log
		for _, id := range c.ids() {
			if n := c.nodes[id]; !n.down && n.host.Group(group) != nil {
				g := n.host.Group(group)
				applied = append(applied, g.Applied())
				whole = whole && g.store.durable >= g.Applied()
			}
		}
		return whole && slices.Min(applied) == slices.Max(applied) && c.leader(group) != nil
	})
	var first []string
	var sum uint64
	for i, id := range c.ids() {
		n := c.nodes[id]
		if n.down || n.host.Group(group) == nil {
			continue
		}
		got := n.m[group].content(c.t, n.host.Group(group))
		if first == nil && sum == 0 {
			first, sum = got, n.m[group].sum
		}
		if !slices.Equal(first, got) || sum != n.m[group].sum {
			c.t.Fatalf("node %d (%d of them) has %d commands with sum %x, another has %d with %x", id, i, len(got), n.m[group].sum, len(first), sum)
		}
	}
	return first
}
