package replog

import (
	"cmp"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/wal"
)

// Options of a Host. Log must be set.
type Options struct {
	Log *wal.Log
	// Node is the number of this node; Transport leads to the others. A host
	// without a transport has single replicas only.
	Node      uint64
	Transport Transport
	// Workers run the groups; default GOMAXPROCS, 4 at most.
	Workers int
	// Tick is the unit of raft's timers, for groups with unfinished business;
	// default 20 ms. An election timeout is 50 to 100 ticks, a heartbeat 2.
	Tick time.Duration
	// Manual makes a host without goroutines: Run does what there is to do,
	// and Advance lets a tick pass. For simulation.
	Manual bool
	// BatchBytes is how much of what waits is put into one entry; default 64 KiB.
	BatchBytes int
	// MaxUncommitted limits what a group may have proposed and not committed,
	// in bytes, and apart from that what may wait to be proposed; default 16 MiB.
	MaxUncommitted int
	// SnapshotBytes is how much log is applied, at least, between two
	// snapshots of a machine; default 8 MiB. A machine with a large snapshot
	// is asked less often, so that they are at most a thirtieth of the log,
	// or an eighth while a start would have much to apply: see tailsBytes.
	// A DurableMachine is asked sooner, and keeps as much log: see storedMore.
	SnapshotBytes int
	// PaceFrom is the number of busy groups from which on they are paced, see
	// pace.go; default 128.
	PaceFrom int
	// Logger gets what an operator should know; nil for none.
	Logger *slog.Logger
	// Broken is told why a replica has stopped that cannot go on; nil if nobody
	// wants to know. It must not block.
	Broken func(error)
}

const (
	// electionTicks is how long a follower waits for a silent leader, and a leader for
	// the answers of a majority. It is long, since a node under full load is slow and
	// not dead; see election.go for what makes a failover quick.
	electionTicks  = 50
	heartbeatTicks = 2
	// lingerTicks is how long a leader goes on with heartbeats after its last
	// business, so that followers learn the last commit index.
	lingerTicks = 20
)

func (o *Options) setDefaults() {
	set := func(p *int, v int) {
		if *p <= 0 {
			*p = v
		}
	}
	set(&o.Workers, min(4, runtime.GOMAXPROCS(0)))
	set(&o.BatchBytes, 64<<10)
	set(&o.MaxUncommitted, 16<<20)
	set(&o.SnapshotBytes, 8<<20)
	set(&o.PaceFrom, 128)
	if o.Tick <= 0 {
		o.Tick = 20 * time.Millisecond
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Broken == nil {
		o.Broken = func(error) {}
	}
}

// Host runs the replicas of a node. Its methods may be called by any goroutine.
type Host struct {
	opt Options

	// mu guards the table. Lock order: Host.mu, Group.mu, Host.queue.
	mu struct {
		sync.RWMutex
		groups  map[uint64]*Group
		opened  []*Group                     // of groups, those that wait for Begin
		down    map[uint64]bool              // nodes that are known to be dead
		inbound map[uint64]*inboundByteCount // by node
		closed  bool
	}
	beginning sync.Mutex // held by Begin
	queue     runQueue
	// active are the groups that are ticked.
	active struct {
		sync.Mutex
		groups map[*Group]int64 // with the phase: which of paceTicks ticks is theirs
		ticks  int              // since the last check of quorums
		total  int64            // ticks
		round  uint64           // of patrols
		some   chan struct{}    // has a token when groups were added: tick may sleep
	}
	crowded atomic.Bool   // PaceFrom groups were active at the last tick
	tails   atomic.Int64  // bytes that all groups have applied since their snapshots
	ahead   atomic.Int64  // bytes that were read for followers that lack much
	reading chan struct{} // has a token for each goroutine that reads
	jobs    []func()      // of a Manual host: what others do in the background
	began   time.Time
	stop    chan struct{} // closed by Close
	done    sync.WaitGroup
}

// New makes a host without groups.
func New(opt Options) *Host {
	opt.setDefaults()
	h := &Host{opt: opt, began: time.Now(), reading: make(chan struct{}, readsAtOnce), stop: make(chan struct{})}
	h.mu.groups = make(map[uint64]*Group)
	h.mu.down = make(map[uint64]bool)
	h.mu.inbound = make(map[uint64]*inboundByteCount)
	h.active.groups = make(map[*Group]int64)
	h.active.some = make(chan struct{}, 1)
	h.queue.init()
	if opt.Manual {
		return h
	}
	h.done.Add(opt.Workers + 1)
	for range opt.Workers {
		go h.work() // stopped by Close
	}
	go h.tick() // stopped by Close
	return h
}

// GroupConfig describes a group to be started.
type GroupConfig struct {
	ID uint64
	// Replica is this node's replica id in the group.
	Replica uint64
	// Members of a group that the log does not know yet, this replica among
	// them: the same list on each. Empty for a replica that joins an existing
	// group: it waits for the leader to send it everything.
	Members  []Member
	Machine  StateMachine
	Settings GroupSettings
	// Prompt keeps the group from being paced: its followers apply an entry two ticks
	// after the leader at most, also where the host has much to do.
	Prompt bool
	// Borrows says that the machine keeps no Command.Data before it was told that it leads. So a
	// start need not copy what it applies.
	Borrows bool
}

// GroupSettings of a group; they can change while it runs.
type GroupSettings struct {
	Mode AckMode
	// MinInSync is how many replicas must be in sync for a proposal to be
	// accepted, and must have it for an acknowledgement under ModeQuorum and
	// ModeAll, this one included; 0 and 1 ask for nothing.
	MinInSync int
}

// Start starts a replica of a group: it makes the group if the log does not know
// it, or restores the machine and goes on where the log ends.
func (h *Host) Start(cfg GroupConfig) (*Group, error) {
	g, err := h.Open(cfg)
	if err != nil {
		return nil, err
	}
	return g, h.Begin(cfg.ID)
}

// firstIndex is where the log of a new group begins: every replica starts with
// a snapshot of this index that says who the members are. A replica that joins
// later starts with nothing, at index 0.
const firstIndex = 1

// create writes what a new group starts with, and waits for the disk.
func (h *Host) create(cfg GroupConfig) error {
	u := wal.GroupUpdate{Group: cfg.ID}
	env := snapshotEnvelope{conf: memberConfig{state: &raftpb.ConfState{}}}
	if len(cfg.Members) > 0 {
		c, err := newMemberConfig(firstIndex, cfg.Members)
		if err != nil {
			return err
		}
		if _, ok := c.nodes[cfg.Replica]; !ok {
			return fmt.Errorf("replog: replica %d is no member of the new group %d", cfg.Replica, cfg.ID)
		}
		env = snapshotEnvelope{applied: firstIndex, conf: c}
		u.Base = &wal.CompactionPoint{Index: firstIndex, Term: 1, Reset: true}
		u.State = &wal.HardState{Term: 1, Commit: firstIndex}
	} else {
		u.Base = &wal.CompactionPoint{Reset: true}
	}
	data, err := env.append(nil)
	if err != nil {
		return err
	}
	u.Snapshot = &wal.Snapshot{Index: env.applied, Data: data}
	w := make(blockingWaiter, 1)
	if err := h.opt.Log.Append(&u, w); err != nil {
		return err
	}
	return h.await(w)
}

// await returns when what w was given to is on disk.
func (h *Host) await(w blockingWaiter) error {
	if h.opt.Manual {
		if err := h.opt.Log.Sync(); err != nil {
			return err
		}
	}
	return <-w
}

// blockingWaiter is a wal.SyncWaiter for a goroutine that blocks on it; its capacity is 1.
type blockingWaiter chan error

// Durable implements wal.SyncWaiter.
func (w blockingWaiter) Durable(err error) { w <- err }

// MaxCommand is the length in bytes of the longest command that Propose takes.
func (h *Host) MaxCommand() int { return h.opt.Log.MaxEntry() - frameHeader }

// Group gives a running group, or nil.
func (h *Host) Group(id uint64) *Group {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.mu.groups[id]
}

// Groups gives the running groups, by id.
func (h *Host) Groups() []*Group {
	h.mu.RLock()
	defer h.mu.RUnlock()
	gs := make([]*Group, 0, len(h.mu.groups))
	for _, g := range h.mu.groups {
		gs = append(gs, g)
	}
	slices.SortFunc(gs, func(a, b *Group) int { return cmp.Compare(a.id, b.id) })
	return gs
}

// Stop stops a replica; what it has on disk stays. Proposals without an outcome
// end with ErrUnknown. A leader should Transfer first, if the node lives on:
// nobody tells the others that it is gone.
func (h *Host) Stop(id uint64) {
	g := h.drop(id)
	if g == nil || h.endUnstarted(g) {
		return
	}
	g.control(func() { g.end(ErrStopped) })
	if h.opt.Manual {
		h.Run()
	}
	<-g.ended
}

// drop takes a group out of the table, and gives it.
func (h *Host) drop(id uint64) *Group {
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.mu.groups[id]
	delete(h.mu.groups, id)
	return g
}

// endUnstarted ends a group that no worker has, since it has not begun to run. It waits for a Begin
// under way.
func (h *Host) endUnstarted(g *Group) bool {
	h.beginning.Lock()
	defer h.beginning.Unlock()
	g.mu.Lock()
	waits := g.mu.run == opened
	g.mu.Unlock()
	if waits {
		h.takeOpened([]uint64{g.id})
		g.end(ErrStopped)
	}
	return waits
}

// Remove stops a replica and drops everything it has on disk.
func (h *Host) Remove(id uint64) error {
	h.Stop(id)
	w := make(blockingWaiter, 1)
	if err := h.opt.Log.Remove(id, w); err != nil {
		return err
	}
	return h.await(w)
}

// Receive takes a message that the Transport of another node sent. It is dropped if
// the group does not run here, and if the node counts as dead: what a leader sent
// before its death must not make others believe in it again. So NodeUp comes first.
func (h *Host) Receive(node, group uint64, m *raftpb.Message) {
	h.mu.RLock()
	g, down, from := h.mu.groups[group], h.mu.down[node], h.mu.inbound[node]
	h.mu.RUnlock()
	if g == nil || down || m.GetTo() != g.replica {
		return
	}
	if from == nil {
		from = h.newInbound(node)
	}
	g.receive(receivedMessage{node: node, from: from, m: m, size: sizeOf(m)})
}

// inboundByteCount is the bytes that one node has sent and that still wait for a worker.
type inboundByteCount struct{ atomic.Int64 }

// inboundBytes limits it. What is beyond is dropped, and raft sends it again.
const inboundBytes = 64 << 20

func (h *Host) newInbound(node uint64) *inboundByteCount {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.inbound[node] == nil {
		h.mu.inbound[node] = new(inboundByteCount)
	}
	return h.mu.inbound[node]
}

// sizeOf is about what a message takes.
func sizeOf(m *raftpb.Message) int64 {
	n := 128 + len(m.GetSnapshot().GetData())
	for _, e := range m.GetEntries() {
		n += 64 + len(e.GetData())
	}
	return int64(n)
}

// Export is Group.Export of a group; there is none when it does not run here.
func (h *Host) Export(group uint64) (io.ReadCloser, error) {
	g := h.Group(group)
	if g == nil {
		return nil, ErrStopped
	}
	return g.Export()
}

// Import is Group.Import of a group.
func (h *Host) Import(group uint64, from io.Reader) error {
	g := h.Group(group)
	if g == nil {
		return ErrStopped
	}
	return g.Import(from)
}

// ReportUnreachable tells that a message to a replica was not delivered, so that
// the leader does not count on it; ReportSnapshot how the sending of a snapshot
// ended, without which the leader sends the replica nothing more.
func (h *Host) ReportUnreachable(group, replica uint64) {
	if g := h.Group(group); g != nil {
		g.control(func() { g.raft.ReportUnreachable(replica) })
	}
}

// ReportSnapshot: see ReportUnreachable.
func (h *Host) ReportSnapshot(group, replica uint64, ok bool) {
	if g := h.Group(group); g != nil {
		g.control(func() { g.raft.ReportSnapshot(replica, snapshotStatus(ok)) })
	}
}

// NodeDown tells that a node is dead. The groups that it led forget it, and in
// each the next replica on a living node stands for election at once. Leaders that
// are left with a minority resign.
func (h *Host) NodeDown(node uint64) {
	h.setDown(node, true)
	for _, g := range h.Groups() {
		g.control(func() { g.nodeDown(node) })
	}
}

// NodeUp tells that a node is reachable again, also after an absence of
// milliseconds. Nodes that were never said to be dead count as reachable.
func (h *Host) NodeUp(node uint64) {
	h.setDown(node, false)
	for _, g := range h.Groups() {
		g.control(g.nodeUp)
	}
}

func (h *Host) setDown(node uint64, down bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if down {
		h.mu.down[node] = true
	} else {
		delete(h.mu.down, node)
	}
}

// isDown tells whether a node is known to be dead.
func (h *Host) isDown(node uint64) bool {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.mu.down[node]
}

// Close stops all groups. The log stays open, for its owner to close.
func (h *Host) Close() {
	h.mu.Lock()
	if h.mu.closed {
		h.mu.Unlock()
		return
	}
	h.mu.closed = true
	h.mu.Unlock()
	for _, g := range h.Groups() {
		h.Stop(g.id)
	}
	close(h.stop)
	h.queue.close()
	h.done.Wait()
}
