package ownership

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// Owners manages the session shards of one cluster node. Each shard is served by its owner, the
// node that leads its Raft group. The methods of Owners are safe for concurrent use once Use has
// returned.
type Owners struct {
	log     *slog.Logger
	host    *replog.Host
	node    uint64
	connect func(node uint64) (c net.Conn, err error)
	set     atomic.Pointer[sessionstore.ShardSet] // nil while the node starts
	broker  *broker.Broker
	shards  [catalog.SessionShards]*ownedShard
	work    chan struct{} // wakes the run goroutine; capacity 1
	closing atomic.Bool   // closeLost is closing shards

	mu sync.Mutex
	// news is closed and replaced when a shard changes leader, opens or closes. It is guarded by
	// mu.
	news   chan struct{}
	ending context.Context
	end    context.CancelFunc
	ended  chan struct{} // closed when run exits; nil before Begin
}

// ownedShard is the state machine of one session shard in a cluster. It implements
// replicas.SessionShard.
type ownedShard struct {
	ShardMachine
	in *Owners

	// The following fields are guarded by Owners.mu.
	leads        replog.Leadership
	last         uint64 // most recent leader; 0 if none is known
	transferring bool   // leadership is being handed over to another node
	waits        []ownerWaiter

	// Accessed only by the Owners.run goroutine.
	open *sessionstore.Shard // nil if the shard is not open on this node
	term uint64              // Raft term in which the shard was opened
}

// New returns the Owners for the given node. The connect callback opens a connection to a peer.
// This node uses that connection to proxy the clients whose sessions the peer owns.
func New(log *slog.Logger, store *sessionstore.Store, node uint64, connect func(uint64) (net.Conn, error)) *Owners {
	o := &Owners{log: log, node: node, connect: connect, work: make(chan struct{}, 1), news: make(chan struct{})}
	o.ending, o.end = context.WithCancel(context.Background())
	for i := range o.shards {
		o.shards[i] = &ownedShard{ShardMachine: *NewShardMachine(store, i), in: o}
	}
	return o
}

// Use sets the host of the shards' Raft groups. It must be called before any of the groups is
// opened.
func (o *Owners) Use(host *replog.Host) { o.host = host }

// NewSet returns the ShardSet that the broker uses to access the shards of the given store. It must
// be called once, before Begin.
func (o *Owners) NewSet(store *sessionstore.Store) *sessionstore.ShardSet {
	set := sessionstore.NewShared(store, o.log, func(i int) sessionstore.ShardLog { return o.shards[i] }, o.handleShardLost)
	o.set.Store(set)
	return set
}

// Machines returns the state machines of all shards, for the controller that places their replicas.
func (o *Owners) Machines() []replicas.SessionShard {
	list := make([]replicas.SessionShard, len(o.shards))
	for i, s := range o.shards {
		list[i] = s
	}
	return list
}

// notifyChanged notifies all waiters of a change in shard state and wakes the run goroutine. The
// caller must hold o.mu.
func (o *Owners) notifyChanged() {
	o.notifyWaitersLocked()
	o.wake()
}

// notifyWaitersLocked is like notifyChanged, but does not wake the run goroutine. The caller must
// hold o.mu.
func (o *Owners) notifyWaitersLocked() {
	close(o.news)
	o.news = make(chan struct{})
	for _, s := range o.shards {
		if len(s.waits) > 0 {
			s.waits = slices.DeleteFunc(s.waits, func(w ownerWaiter) bool { return w.tryResolve(s) })
		}
	}
}

// ownerWaiter waits to learn which node serves a shard.
type ownerWaiter struct {
	tryResolve func(*ownedShard) bool // returns false if the owner is still undetermined
	since      time.Time
}

// waitTime is the age after which an unresolved ownerWaiter may be discarded.
const waitTime = 10 * time.Second

// wait calls the callback immediately, and again after each state change, until the callback
// returns true. The callback runs with Owners.mu held and must not block.
func (s *ownedShard) wait(notify func(*ownedShard) bool) {
	s.in.mu.Lock()
	defer s.in.mu.Unlock()
	if notify(s) {
		return
	}
	now, past := time.Now(), 0
	for past < len(s.waits) && now.Sub(s.waits[past].since) > waitTime {
		past++
	}
	s.waits = append(s.waits[past:], ownerWaiter{notify, now})
}

// Owner implements broker.SessionOwners.
func (o *Owners) Owner(shard int, done func(node uint64)) {
	o.shards[shard].wait(func(s *ownedShard) bool {
		switch {
		case o.served(shard):
			done(0)
		case s.leads.Node != 0 && s.leads.Node != o.node:
			done(s.leads.Node)
		default:
			return false
		}
		return true
	})
}

// HasLeader reports whether this node knows of a leader of the shard.
func (o *Owners) HasLeader(shard int) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.shards[shard].leads.Node != 0
}

// Serves implements broker.SessionOwners.
func (o *Owners) Serves(shard int, done func(here bool)) {
	o.shards[shard].wait(func(s *ownedShard) bool {
		here := o.served(shard)
		if !here && s.leads.Mine && !s.transferring {
			return false
		}
		done(here)
		return true
	})
}

// forMux is the first byte of a connection that multiplexes many client connections; see
// broker.ServeMux.
const forMux = 0xff

// Connect implements broker.SessionOwners.
func (o *Owners) Connect(node uint64) (c net.Conn, err error) {
	if c, err = o.connect(node); err != nil {
		return nil, err
	}
	if _, err = c.Write([]byte{forMux}); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (o *Owners) wake() {
	wake.Signal(o.work)
}

// handleShardLost is called when an open shard detects that its Raft group has, or has had, another
// leader.
func (o *Owners) handleShardLost(shard int) {
	o.mu.Lock()
	b := o.broker
	o.mu.Unlock()
	if b != nil {
		b.Shards.MarkShardLost(shard)
	}
	o.wake()
}

// Lead implements replog.StateMachine.
func (s *ownedShard) Lead(l replog.Leadership) {
	s.in.mu.Lock()
	defer s.in.mu.Unlock()
	s.leads = l
	s.in.notifyChanged()
	if l.Node == 0 || l.Node == s.last {
		return
	}
	if s.last != 0 && s.in.broker != nil {
		s.in.broker.Moved(s.shard, l.Node)
	}
	s.last = l.Node
}

// Export implements replog.DurableMachine. It writes the shard first, so that the export covers all
// applied entries and the receiving node does not have to replay any of them. A replay could fail:
// an entry that was written while this node was standalone may refer to a blob (a separately stored
// large message) that other nodes do not have.
func (s *ownedShard) Export() (io.ReadCloser, error) {
	if err := s.store.WriteShard(s.shard); err != nil {
		return nil, err
	}
	return s.ShardMachine.Export()
}

// Discard implements replicas.SessionShard.
func (s *ownedShard) Discard() error { return s.store.Discard(s.shard) }

// yieldTime is the maximum time that a leadership handover waits for this node to stop serving the
// shard.
const yieldTime = 2 * time.Second

// Yield implements replicas.SessionShard.
func (s *ownedShard) Yield() {
	s.in.mu.Lock()
	s.transferring = true
	s.in.notifyChanged()
	s.in.mu.Unlock()
	ctx, cancel := context.WithTimeout(s.in.ending, yieldTime)
	defer cancel()
	s.in.await(ctx, func() bool { return !s.in.served(s.shard) })
}

// Resume implements replicas.SessionShard. It waits up to yieldTime until the sessions are released
// and this node's connections are reattached, so that the next move does not begin earlier.
func (s *ownedShard) Resume() {
	s.in.mu.Lock()
	s.transferring = false
	s.in.notifyChanged()
	s.in.mu.Unlock()
	ctx, cancel := context.WithTimeout(s.in.ending, yieldTime)
	defer cancel()
	s.in.await(ctx, func() bool { return !s.in.closing.Load() })
	for s.IsNodeBusy() && ctx.Err() == nil {
		time.Sleep(5 * time.Millisecond)
	}
}

// IsNodeRecovering implements replicas.SessionShard.
func (s *ownedShard) IsNodeRecovering() bool {
	s.in.mu.Lock()
	defer s.in.mu.Unlock()
	return s.in.broker != nil && s.in.broker.Shards.IsRecovering()
}

// IsNodeBusy implements replicas.SessionShard.
func (s *ownedShard) IsNodeBusy() bool {
	s.in.mu.Lock()
	defer s.in.mu.Unlock()
	return s.in.broker != nil && (s.in.broker.Shards.HasWaitingConnections() || s.in.set.Load().HasManyWaitingCopies())
}

// await blocks until the given condition function returns true. It calls the function again after
// each state change. await returns false if ctx is done first.
func (o *Owners) await(ctx context.Context, done func() bool) bool {
	for {
		o.mu.Lock()
		news := o.news
		o.mu.Unlock()
		if done() {
			return true
		}
		select {
		case <-news:
		case <-ctx.Done():
			return false
		}
	}
}

// Propose implements sessionstore.ShardLog. If another node leads the shard or is about to, the
// outcome is unknown and the error is sessionstore.ErrLost.
func (s *ownedShard) Propose(data []byte, essential bool, done sessionstore.ProposalWaiter) error {
	g := s.in.host.Group(catalog.FirstShard + uint64(s.shard))
	if g == nil {
		return sessionstore.ErrLost
	}
	return mapClusterError(g.Propose(replog.Proposal{Data: data, Proposer: clusterProposalErrorMapper{done}, Essential: essential}))
}

var _ sessionstore.ReplicatedLog = (*ownedShard)(nil)

// AwaitFollowers implements sessionstore.ReplicatedLog.
func (s *ownedShard) AwaitFollowers() {
	const pollInterval, maxPolls = 5 * time.Millisecond, 400
	g := s.in.host.Group(catalog.FirstShard + uint64(s.shard))
	if g == nil {
		return
	}
	status := g.Status()
	commit := status.Commit
	isBehind := func(r replog.ReplicaProgress) bool { return r.InSync && !r.Learner && r.Match < commit }
	for polls := 0; polls < maxPolls && slices.ContainsFunc(status.Replicas, isBehind); polls++ {
		time.Sleep(pollInterval)
		status = g.Status()
	}
}

// clusterProposalErrorMapper is like proposalErrorMapper, but for a shard whose leadership can move
// to another node.
type clusterProposalErrorMapper struct{ done sessionstore.ProposalWaiter }

// Proposed implements replog.Proposer.
func (p clusterProposalErrorMapper) Proposed(o replog.Outcome) {
	p.done.Proposed(mapClusterError(o.Err))
}

func mapClusterError(err error) error {
	if errors.Is(err, replog.ErrNotLeader) || errors.Is(err, replog.ErrStopped) {
		return errors.Join(sessionstore.ErrLost, err)
	}
	return mapProposalError(err)
}

// Begin makes b serve the shards that this node leads, until Stop is called.
func (o *Owners) Begin(b *broker.Broker) {
	o.mu.Lock()
	o.broker = b
	o.mu.Unlock()
	o.ended = make(chan struct{})
	go o.run() // exits when Stop is called
	o.wake()
}

// Stop stops opening and closing shards. It leaves open shards as they are: the broker detaches
// their clients, and other nodes take over leadership once this node has stopped. Stop is a no-op
// on a nil receiver.
func (o *Owners) Stop() {
	if o == nil {
		return
	}
	o.end()
	if o.ended != nil {
		<-o.ended
	}
}

// run opens and closes shards as their leadership changes, until Stop is called.
func (o *Owners) run() {
	defer close(o.ended)
	for {
		select {
		case <-o.work:
		case <-o.ending.Done():
			return
		}
		o.closeLost()
		if err := o.openGained(); err != nil && o.ending.Err() == nil {
			o.log.Error("failed to open session shards; retrying", "error", err)
			time.AfterFunc(time.Second, o.wake) // fires once
		}
	}
}

// shouldServe returns the shard's current Raft term and reports whether this node should serve the
// shard.
func (s *ownedShard) shouldServe() (term uint64, ok bool) {
	s.in.mu.Lock()
	defer s.in.mu.Unlock()
	return s.leads.Term, s.leads.Mine && !s.transferring
}

// isHandingOver reports whether this node still leads the shard, but is about to hand it over.
func (s *ownedShard) isHandingOver() bool {
	s.in.mu.Lock()
	defer s.in.mu.Unlock()
	return s.leads.Mine && s.transferring
}

func (o *Owners) closeLost() {
	var lost, planned []*sessionstore.Shard
	for _, s := range o.shards {
		if term, mine := s.shouldServe(); s.open != nil && (!mine || term != s.term || s.open.Closed()) {
			lost = append(lost, s.open)
			if s.isHandingOver() {
				planned = append(planned, s.open)
			}
			s.open = nil
		}
	}
	if len(lost) == 0 {
		return
	}
	o.closing.Store(true)
	o.broker.Shards.Pause(planned)
	if sessions := o.broker.Shards.Close(lost, o.notifyWaiters); sessions > 0 {
		o.log.Info("sessions were reassigned to another node", "sessions", sessions, "shards", len(lost))
	}
	o.closing.Store(false)
	o.notifyWaiters()
}

func (o *Owners) openGained() error {
	var gained []int
	for i, s := range o.shards {
		if term, mine := s.shouldServe(); mine && s.open == nil {
			s.term = term
			gained = append(gained, i)
		}
	}
	if len(gained) == 0 {
		return nil
	}
	shards, err := o.broker.Shards.Open(o.ending, gained, o.notifyWaiters)
	if err != nil {
		return err
	}
	for _, s := range shards {
		o.shards[s.Index()].open = s
	}
	return nil
}

func (o *Owners) notifyWaiters() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.notifyWaitersLocked()
}

// Term implements broker.SessionOwners.
func (o *Owners) Term(shard int) uint64 { return o.shards[shard].term }

// Visit handles an incoming connection from a peer that proxies clients to this node.
func (o *Owners) Visit(node uint64, c net.Conn) {
	var head [1]byte
	_ = c.SetDeadline(time.Now().Add(2 * time.Second))
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return
	}
	if head[0] == forMux {
		o.serveMux(node, c)
	}
}

// serveMux passes a multiplexed connection to the broker.
func (o *Owners) serveMux(node uint64, c net.Conn) {
	o.mu.Lock()
	b := o.broker
	o.mu.Unlock()
	if b == nil || c.SetDeadline(time.Time{}) != nil {
		return // this node is starting
	}
	var over chan struct{}
	// If c is a plain TCP connection, the broker takes over its socket and no longer needs c. For
	// any other kind of connection, the broker's goroutines keep using c, so serveMux must not
	// return until c is closed. Wrap c to find out when that happens.
	if _, plain := c.(*net.TCPConn); !plain {
		over = make(chan struct{})
		c = &closeNotifyingConn{Conn: c, over: sync.OnceFunc(func() { close(over) })}
	}
	if err := b.ServeMux(node, c); err != nil {
		o.log.Warn("failed to serve clients proxied by another node", "error", err)
		return
	}
	if over != nil {
		<-over
	}
}

// served reports whether this node serves the shard.
func (o *Owners) served(shard int) bool {
	set := o.set.Load()
	return set != nil && set.Shard(shard) != nil
}

// closeNotifyingConn is a net.Conn that runs a callback when it is closed.
type closeNotifyingConn struct {
	net.Conn
	over func()
}

func (c *closeNotifyingConn) Close() error {
	defer c.over()
	return c.Conn.Close()
}
