package replog

import (
	"cmp"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Options configures a Host. Log is required.
type Options struct {
	Log *wal.Log
	// Node is the ID of this node, and Transport sends messages to other nodes. A host without a
	// Transport can run only single-replica groups.
	Node      uint64
	Transport Transport
	// RoundTrip, if not nil, returns the round trip to a node, or 0 if it is unknown. The timeouts
	// of elections and leadership transfers grow with it. It must not block.
	RoundTrip func(node uint64) time.Duration
	// HasJustResumed, if not nil, reports whether the process was paused a moment ago.
	HasJustResumed func() bool
	// Workers is the number of goroutines that run groups. The default is GOMAXPROCS.
	Workers int
	// Tick is the interval of Raft's logical clock, which runs only for groups with pending work.
	// The default is 20 ms. The election timeout is 50 to 100 ticks, and the heartbeat interval is
	// 2 ticks.
	Tick time.Duration
	// Manual creates a host without goroutines, for simulation. The caller must call Run to process
	// pending work and Advance to deliver a tick.
	Manual bool
	// BatchBytes is the size up to which queued commands are batched into one entry. The default is
	// 64 KiB.
	BatchBytes int
	// MaxUncommitted limits the bytes that a group has proposed but not committed. The same limit
	// applies separately to commands queued for proposal. The default is 16 MiB.
	MaxUncommitted int
	// SnapshotBytes is the minimum number of log bytes applied between two snapshots. The default
	// is 8 MiB.
	//
	// Large snapshots are taken less often, so that they make up at most about 1/30 of the log.
	// While a restart would have many entries to replay, snapshots may make up as much as 1/8 of
	// the log; see maxTotalTailBytes. A group with a DurableMachine takes snapshots more often, but
	// does not discard log entries any sooner; see earlySnapshotDue.
	SnapshotBytes int
	// PaceFrom is the number of busy groups at which the host starts to run healthy groups less
	// often, to save CPU time; see pace.go. The default is 128.
	PaceFrom int
	// DeferSyncs, if not nil, reports whether all proposals of a group may be acknowledged before
	// they are synced to disk. DeferringProposer describes when this applies and what can be lost.
	DeferSyncs func(group uint64) bool
	// Logger receives log messages for operators. If it is nil, they are discarded.
	Logger *slog.Logger
	// Broken, if not nil, is called with the cause when a replica stops after an unrecoverable
	// error. It must not block.
	Broken func(error)
}

const (
	// electionTicks is the number of ticks that a follower waits for a message from its leader, and
	// that a leader waits for responses from a quorum. The timeout is long so that a slow, fully
	// loaded node is not mistaken for a dead one. See election.go for how failover is still fast.
	electionTicks  = 50
	heartbeatTicks = 2
	// lingerTicks is the number of ticks for which a leader keeps sending heartbeats after it
	// becomes idle, so that followers receive the final commit index.
	lingerTicks = 20
)

func (o *Options) setDefaults() {
	set := func(p *int, v int) {
		if *p <= 0 {
			*p = v
		}
	}
	set(&o.Workers, runtime.GOMAXPROCS(0))
	set(&o.BatchBytes, 64<<10)
	set(&o.MaxUncommitted, 16<<20)
	set(&o.SnapshotBytes, 8<<20)
	set(&o.PaceFrom, 128)
	if o.Tick <= 0 {
		o.Tick = 20 * time.Millisecond
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.Broken == nil {
		o.Broken = func(error) {}
	}
}

// Host runs all replicas on a node. Its methods are safe for concurrent use.
type Host struct {
	opt Options

	// mu guards the group table and the per-node state. Lock order: Host.mu, Group.mu, Host.queue.
	mu struct {
		sync.RWMutex
		groups  map[uint64]*Group
		opened  []*Group                     // groups that are open and waiting for Begin
		down    map[uint64]bool              // nodes reported by NodeDown
		inbound map[uint64]*inboundByteCount // keyed by the sending node
		closed  bool
	}
	beginMu sync.Mutex // held by Begin
	queue   runQueue
	// active holds the set of groups that receive ticks.
	active struct {
		sync.Mutex
		// groups maps each group to its phase, a number that selects the ticks that the group
		// receives. A group with phase everyTick receives every tick. A paced group (see pace.go)
		// receives a tick only when the total field modulo paceTicks equals its phase.
		groups map[*Group]int64
		ticks  int           // ticks since the last quorum check
		total  int64         // ticks since the host started
		round  uint64        // number of quorum check rounds so far
		some   chan struct{} // wakes the tick goroutine when a group is added
	}
	stuckTransfers atomic.Uint64 // see CountStuckTransfers
	starved        atomic.Int64  // see StarvedTime
	busyGroups     atomic.Int64  // number of groups that were active at the last tick
	totalTailBytes atomic.Int64  // bytes applied by all groups since their last snapshots
	readAheadBytes atomic.Int64  // bytes that all groups have read from disk for lagging followers
	readSlots      chan struct{} // semaphore that limits concurrent background reads
	jobs           []func()      // background reads queued for Run on a Manual host
	began          time.Time
	stop           chan struct{} // closed by Close
	done           sync.WaitGroup
}

// New returns a host with no groups. Unless opt.Manual is set, it starts goroutines that run until
// Close.
func New(opt Options) *Host {
	opt.setDefaults()
	h := &Host{opt: opt, began: time.Now(), readSlots: make(chan struct{}, maxConcurrentReads), stop: make(chan struct{})}
	h.mu.groups = make(map[uint64]*Group)
	h.mu.down = make(map[uint64]bool)
	h.mu.inbound = make(map[uint64]*inboundByteCount)
	h.active.groups = make(map[*Group]int64)
	h.active.some = make(chan struct{}, 1)
	h.queue.init()
	if opt.Manual {
		return h
	}
	for range opt.Workers {
		h.done.Go(h.work) // stopped by Close
	}
	h.done.Go(h.tick) // stopped by Close
	return h
}

// GroupConfig describes a group to be started.
type GroupConfig struct {
	ID uint64
	// Replica is the ID of this node's replica in the group.
	Replica uint64
	// Members is the initial membership of a new group, including this replica. It must be the same
	// on every replica, and is ignored if the group already exists in the WAL. Leave it empty for a
	// replica that joins an existing group, which receives its state from the leader.
	Members  []Member
	Machine  StateMachine
	Settings GroupSettings
	// Unpaced exempts the group from pacing, which makes a busy host run groups less often (see
	// pace.go). Followers then apply an entry at most two ticks after the leader, even on a busy
	// host.
	Unpaced bool
	// PacedEarly starts pacing the group (see pace.go) as soon as the host has earlyPaceFrom busy
	// groups, instead of waiting for Options.PaceFrom. It suits a group that has one proposal in
	// flight at a time and whose followers serve no reads.
	PacedEarly bool
	// BorrowsData declares that the state machine keeps no reference to Command.Data after Apply
	// returns. Replay at startup then does not need to copy the data, and a single replica reuses
	// the memory of its entries.
	BorrowsData bool
	// HasFlowControl declares that the proposers limit what they have in flight. Proposals beyond
	// Options.MaxUncommitted then wait in order, instead of failing with ErrBusy.
	HasFlowControl bool
	// IsCostlyToMove makes a leader wait patientTicks for a quorum that is down, instead of
	// stepping down at once. It suits a group whose leader must unload and load much state.
	IsCostlyToMove bool
	// Received, if not nil, is called by Host.Receive with each entry that a leader has sent from
	// its own term. The entry may be a repeat, and may never be committed. See sententries.go.
	Received func(Entry)
	// ReserveShare returns how much of the reserved disk space the replica may use to store entries
	// received from its leader. catchingUp is true if entries after the received ones are already
	// committed. A worker calls the function while disk space is low, and the function must not
	// block the worker. If ReserveShare is nil, the share is NoReserve.
	ReserveShare func(g *Group, catchingUp bool) ReserveShare
}

// GroupSettings holds the settings that can be changed while a group is running.
type GroupSettings struct {
	Mode AckMode
	// MinInSync is the number of replicas, including this one, that must be in sync for a proposal
	// to be accepted. Under ModeQuorum and ModeAll, that many must also store the proposal before
	// it is acknowledged. The values 0 and 1 disable the check.
	MinInSync int
}

// Start starts the local replica of a group. It creates the group if it is not in the WAL.
// Otherwise it restores the state machine and resumes at the end of the log.
func (h *Host) Start(cfg GroupConfig) (*Group, error) {
	g, err := h.Open(cfg)
	if err != nil {
		return nil, err
	}
	return g, h.Begin(cfg.ID)
}

// firstIndex is the index at which a new group's log starts. Each initial replica starts with a
// snapshot at this index that holds the membership. A replica that joins later starts empty, at
// index 0.
const firstIndex = 1

// create writes the initial state of a new group to the WAL and waits until it is synced.
func (h *Host) create(cfg GroupConfig) error {
	u := wal.GroupUpdate{Group: cfg.ID}
	env := snapshotEnvelope{conf: memberConfig{state: &raftpb.ConfState{}}}
	if len(cfg.Members) > 0 {
		c, err := newMemberConfig(firstIndex, cfg.Members)
		if err != nil {
			return err
		}
		if _, ok := c.nodes[cfg.Replica]; !ok {
			return fmt.Errorf("replog: replica %d is not a member of the new Raft group %d", cfg.Replica, cfg.ID)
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

// await blocks until the write that w is waiting for has been synced, and returns its error.
func (h *Host) await(w blockingWaiter) error {
	if h.opt.Manual {
		if err := h.opt.Log.Sync(); err != nil {
			return err
		}
	}
	return <-w
}

// blockingWaiter is a wal.SyncWaiter that delivers the result on a channel. Its capacity must be 1.
type blockingWaiter chan error

// Durable implements wal.SyncWaiter.
func (w blockingWaiter) Durable(err error) { w <- err }

// MaxCommand returns the maximum size in bytes of a command that Propose accepts.
func (h *Host) MaxCommand() int { return h.opt.Log.MaxEntry() - frameHeader }

// Group returns the Raft group with the given ID, or nil if it is not running on this host.
func (h *Host) Group(id uint64) *Group {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.mu.groups[id]
}

// Groups returns the running groups, sorted by ID.
func (h *Host) Groups() []*Group {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return slices.SortedFunc(maps.Values(h.mu.groups), func(a, b *Group) int { return cmp.Compare(a.id, b.id) })
}

// Stop stops a replica and keeps its data on disk. Proposals in flight fail with ErrUnknown. If the
// node stays up, call Transfer on a leader first, because the other replicas are not notified that
// it has stopped.
func (h *Host) Stop(id uint64) {
	g := h.unregister(id)
	if g == nil || h.endUnstarted(g) {
		return
	}
	g.control(func() { g.shutdown(ErrStopped) })
	if h.opt.Manual {
		h.Run()
	}
	<-g.ended
}

// unregister removes a group from the table and returns it, or nil if it was not there.
func (h *Host) unregister(id uint64) *Group {
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.mu.groups[id]
	delete(h.mu.groups, id)
	return g
}

// endUnstarted stops g if it is open but not yet started, and reports whether it did. It first
// waits for any Begin call in progress.
func (h *Host) endUnstarted(g *Group) bool {
	h.beginMu.Lock()
	defer h.beginMu.Unlock()
	g.mu.Lock()
	waits := g.mu.run == opened
	g.mu.Unlock()
	if waits {
		h.takeOpened([]uint64{g.id})
		g.shutdown(ErrStopped)
	}
	return waits
}

// Remove stops a replica and deletes its data from disk.
func (h *Host) Remove(id uint64) error {
	h.Stop(id)
	w := make(blockingWaiter, 1)
	if err := h.opt.Log.Remove(id, w); err != nil {
		return err
	}
	return h.await(w)
}

// Receive delivers a Raft message from another node. The message is dropped if the group is not
// running here.
//
// It is also dropped if the sending node is marked down. This keeps a delayed message from a dead
// leader from making the replica follow that leader again. Call NodeUp before delivering messages
// from a node that has returned.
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
	g.reportReceived(m)
	g.receive(receivedMessage{node: node, from: from, m: m, size: messageSize(m)})
}

// inboundByteCount counts the bytes of messages from one node that are waiting for a worker.
type inboundByteCount struct {
	atomic.Int64
	total atomic.Int64 // also includes the messages that were processed
}

// CountReceivedBytes returns the approximate size of all messages received from a node.
func (h *Host) CountReceivedBytes(node uint64) int64 { return h.newInbound(node).total.Load() }

// maxInboundBytes limits each node's inboundByteCount. Messages over the limit are dropped, and
// Raft retransmits them.
const maxInboundBytes = 64 << 20

func (h *Host) newInbound(node uint64) *inboundByteCount {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.inbound[node] == nil {
		h.mu.inbound[node] = new(inboundByteCount)
	}
	return h.mu.inbound[node]
}

// messageSize estimates the memory used by a message, in bytes.
func messageSize(m *raftpb.Message) int64 {
	n := 128 + len(m.GetSnapshot().GetData())
	for _, e := range m.GetEntries() {
		n += 64 + len(e.GetData())
	}
	return int64(n)
}

// Export calls Group.Export on a group. It returns ErrStopped if the group is not running on this
// host.
func (h *Host) Export(group uint64) (io.ReadCloser, error) {
	g := h.Group(group)
	if g == nil {
		return nil, ErrStopped
	}
	return g.Export()
}

// Import calls Group.Import on a group. It returns ErrStopped if the group is not running on this
// host.
func (h *Host) Import(group uint64, from io.Reader) error {
	g := h.Group(group)
	if g == nil {
		return ErrStopped
	}
	return g.Import(from)
}

// ReportUnreachable notifies the leader that a message to a replica was not delivered.
func (h *Host) ReportUnreachable(group, replica uint64) {
	if g := h.Group(group); g != nil {
		g.control(func() { g.raft.ReportUnreachable(replica) })
	}
}

// ReportSnapshot notifies the leader whether a snapshot was delivered to a replica. Until this
// call, the leader sends that replica no more entries.
func (h *Host) ReportSnapshot(group, replica uint64, ok bool) {
	if g := h.Group(group); g != nil {
		g.control(func() { g.raft.ReportSnapshot(replica, snapshotStatus(ok)) })
	}
}

// NodeDown marks a node as dead. In each group that the node led, the first live voter in campaign
// order starts an election immediately; see election.go. Local leaders that no longer have a quorum
// step down.
func (h *Host) NodeDown(node uint64) {
	h.setDown(node, true)
	for _, g := range h.Groups() {
		g.control(func() { g.nodeDown(node) })
	}
}

// NodeUp marks a node as reachable. It must be called after every outage, even one of a few
// milliseconds. Nodes are considered reachable until NodeDown is called.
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

// isDown reports whether a node is marked as dead.
func (h *Host) isDown(node uint64) bool {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.mu.down[node]
}

// Close stops all groups and the host's goroutines. It does not close the WAL.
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

// IsPacing reports whether the WAL delays syncs, because many independent publishers wait for it.
// It is safe for concurrent use, and false for a nil Host.
func (h *Host) IsPacing() bool { return h != nil && h.opt.Log.IsPacing() }

// NotePacedProposal counts a proposal from a node for which IsPacing is true as one more publisher.
// A leader without publishers of its own then batches too. It is safe for concurrent use.
func (h *Host) NotePacedProposal(number uint64) { h.opt.Log.NotePublisher(uint32(number)) }
