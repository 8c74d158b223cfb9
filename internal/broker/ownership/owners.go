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
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// Owners are the shards of sessions in a cluster. Each is served by the node that leads its log:
// the owner of its sessions. Its methods may be called by any goroutine, once Use has returned.
type Owners struct {
	log     *slog.Logger
	host    *replog.Host
	node    uint64
	connect func(node uint64) (c net.Conn, version int, err error)
	set     atomic.Pointer[sessionstore.ShardSet] // nil while the node starts
	broker  *broker.Broker
	shards  [catalog.SessionShards]*ownedShard
	work    chan struct{} // has a token when keep has something to look at

	mu sync.Mutex
	// guarded by mu; closed, and replaced, when a shard has another leader or is open
	news   chan struct{}
	ending context.Context
	end    context.CancelFunc
	ended  chan struct{} // closed when keep has ended; nil: it has not begun
}

// ownedShard is the machine of a shard: a replicas.SessionShard.
type ownedShard struct {
	ShardMachine
	in *Owners

	// guarded by in.mu:
	leads  replog.Leadership
	last   uint64 // the node that has led last; 0: none was heard of
	yields bool   // another node is to lead
	waits  []ownerWaiter

	// owned by Owners.keep:
	open *sessionstore.Shard // nil: it is not
	term uint64              // in which it was opened
}

// New makes those of a node. connect opens a connection to another one for its clients.
func New(log *slog.Logger, store *sessionstore.Store, node uint64, connect func(uint64) (net.Conn, int, error)) *Owners {
	o := &Owners{log: log, node: node, connect: connect, work: make(chan struct{}, 1), news: make(chan struct{})}
	o.ending, o.end = context.WithCancel(context.Background())
	for i := range o.shards {
		o.shards[i] = &ownedShard{ShardMachine: *NewShardMachine(store, i), in: o}
	}
	return o
}

// Use says where the logs of the shards are, before any of them is opened.
func (o *Owners) Use(host *replog.Host) { o.host = host }

// NewSet gives the shards of a store as the broker uses them. It is called once, before Begin.
func (o *Owners) NewSet(store *sessionstore.Store) *sessionstore.ShardSet {
	set := sessionstore.NewShared(store, o.log, func(i int) sessionstore.ShardLog { return o.shards[i] }, o.lost)
	o.set.Store(set)
	return set
}

// Machines gives the shards to queues, which place their logs.
func (o *Owners) Machines() []replicas.SessionShard {
	list := make([]replicas.SessionShard, len(o.shards))
	for i, s := range o.shards {
		list[i] = s
	}
	return list
}

// changed tells everybody that something is otherwise. The caller holds mu.
func (o *Owners) changed() {
	o.announce()
	o.wake()
}

// announce is changed for everybody but keep. The caller holds mu.
func (o *Owners) announce() {
	close(o.news)
	o.news = make(chan struct{})
	for _, s := range o.shards {
		if len(s.waits) > 0 {
			s.waits = slices.DeleteFunc(s.waits, func(w ownerWaiter) bool { return w.told(s) })
		}
	}
}

// ownerWaiter waits to learn which node serves a shard.
type ownerWaiter struct {
	told  func(*ownedShard) bool // false: it is not clear yet
	since time.Time
}

// waitTime is how long anybody waits at most.
const waitTime = 10 * time.Second

// wait calls told, which does not block, until it says true. The caller of told holds mu.
func (s *ownedShard) wait(told func(*ownedShard) bool) {
	s.in.mu.Lock()
	defer s.in.mu.Unlock()
	if told(s) {
		return
	}
	now, past := time.Now(), 0
	for past < len(s.waits) && now.Sub(s.waits[past].since) > waitTime {
		past++
	}
	s.waits = append(s.waits[past:], ownerWaiter{told, now})
}

// Owner implements broker.SessionOwners.
func (o *Owners) Owner(shard int, then func(node uint64)) {
	o.shards[shard].wait(func(s *ownedShard) bool {
		switch {
		case o.served(shard):
			then(0)
		case s.leads.Node != 0 && s.leads.Node != o.node:
			then(s.leads.Node)
		default:
			return false
		}
		return true
	})
}

// Serves implements broker.SessionOwners.
func (o *Owners) Serves(shard int, then func(here bool)) {
	o.shards[shard].wait(func(s *ownedShard) bool {
		here := o.served(shard)
		if !here && s.leads.Mine && !s.yields {
			return false
		}
		then(here)
		return true
	})
}

// forMux begins a connection that carries those of many clients, see broker.ServeMux.
const forMux = 0xff

// Connect implements broker.SessionOwners.
func (o *Owners) Connect(node uint64) (c net.Conn, version int, err error) {
	if c, version, err = o.connect(node); err != nil {
		return nil, 0, err
	}
	if _, err = c.Write([]byte{forMux}); err != nil {
		return nil, 0, errors.Join(err, c.Close())
	}
	return c, version, nil
}

func (o *Owners) wake() {
	select {
	case o.work <- struct{}{}:
	default:
	}
}

// lost hears that the log of a shard that is open has another leader, or had one.
func (o *Owners) lost(shard int) {
	o.mu.Lock()
	b := o.broker
	o.mu.Unlock()
	if b != nil {
		b.Lost(shard)
	}
	o.wake()
}

// Lead implements replog.StateMachine.
func (s *ownedShard) Lead(l replog.Leadership) {
	s.in.mu.Lock()
	defer s.in.mu.Unlock()
	s.leads = l
	s.in.changed()
	if l.Node == 0 || l.Node == s.last {
		return
	}
	if s.last != 0 && s.in.broker != nil {
		s.in.broker.Moved(s.shard, l.Node)
	}
	s.last = l.Node
}

// Export implements replog.DurableMachine. What was written when the node was alone may refer to
// blobs, which others do not have: with all that was applied in the contents, nobody needs those
// entries.
func (s *ownedShard) Export() (io.ReadCloser, error) {
	if err := s.store.Sync(); err != nil {
		return nil, err
	}
	return s.ShardMachine.Export()
}

// yieldTime bounds how long a handover waits for the end of a shard's sessions here.
const yieldTime = 2 * time.Second

// Yield implements replicas.SessionShard.
func (s *ownedShard) Yield() {
	s.in.mu.Lock()
	s.yields = true
	s.in.changed()
	s.in.mu.Unlock()
	ctx, cancel := context.WithTimeout(s.in.ending, yieldTime)
	defer cancel()
	s.in.await(ctx, func() bool { return !s.in.served(s.shard) })
}

// Resume implements replicas.SessionShard.
func (s *ownedShard) Resume() {
	s.in.mu.Lock()
	defer s.in.mu.Unlock()
	s.yields = false
	s.in.changed()
}

// await waits until done, which it asks whenever something has changed.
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

// Propose implements sessionstore.ShardLog. Where another node leads, or will, nobody knows here
// what becomes of anything.
func (s *ownedShard) Propose(data []byte, essential bool, done sessionstore.ProposalWaiter) error {
	g := s.in.host.Group(catalog.FirstShard + uint64(s.shard))
	if g == nil {
		return sessionstore.ErrLost
	}
	return lossOf(g.Propose(replog.Proposal{Data: data, Proposer: clusterProposalErrorMapper{done}, Essential: essential}))
}

// clusterProposalErrorMapper does the same for a shard that other nodes may lead.
type clusterProposalErrorMapper struct{ done sessionstore.ProposalWaiter }

// Proposed implements replog.Proposer.
func (p clusterProposalErrorMapper) Proposed(o replog.Outcome) { p.done.Proposed(lossOf(o.Err)) }

func lossOf(err error) error {
	if errors.Is(err, replog.ErrNotLeader) || errors.Is(err, replog.ErrStopped) {
		return errors.Join(sessionstore.ErrLost, err)
	}
	return refusalOf(err)
}

// Begin has the broker serve the shards that this node leads, until Stop.
func (o *Owners) Begin(b *broker.Broker) {
	o.mu.Lock()
	o.broker = b
	o.mu.Unlock()
	o.ended = make(chan struct{})
	go o.keep() // ends with Stop
	o.wake()
}

// Stop leaves the shards as they are: who is connected is told by the broker, and other nodes lead
// when this one is gone. o may be nil.
func (o *Owners) Stop() {
	if o == nil {
		return
	}
	o.end()
	if o.ended != nil {
		<-o.ended
	}
}

// keep opens and closes shards.
func (o *Owners) keep() {
	defer close(o.ended)
	for {
		select {
		case <-o.work:
		case <-o.ending.Done():
			return
		}
		o.closeLost()
		if err := o.openGained(); err != nil && o.ending.Err() == nil {
			o.log.Error("sessions cannot be served", "error", err)
			time.AfterFunc(time.Second, o.wake) // ends by itself
		}
	}
}

// mine tells whether this node is to serve a shard, and the term in which it leads.
func (s *ownedShard) mine() (term uint64, ok bool) {
	s.in.mu.Lock()
	defer s.in.mu.Unlock()
	return s.leads.Term, s.leads.Mine && !s.yields
}

func (o *Owners) closeLost() {
	var lost []*sessionstore.Shard
	for _, s := range o.shards {
		if term, mine := s.mine(); s.open != nil && (!mine || term != s.term || s.open.Closed()) {
			lost = append(lost, s.open)
			s.open = nil
		}
	}
	if len(lost) == 0 {
		return
	}
	if sessions := o.broker.CloseShards(lost); sessions > 0 {
		o.log.Info("sessions have another owner now", "sessions", sessions, "shards", len(lost))
	}
	o.tell()
}

func (o *Owners) openGained() error {
	var gained []int
	for i, s := range o.shards {
		if term, mine := s.mine(); mine && s.open == nil {
			s.term = term
			gained = append(gained, i)
		}
	}
	if len(gained) == 0 {
		return nil
	}
	shards, err := o.broker.OpenShards(o.ending, gained, o.tell)
	if err != nil {
		return err
	}
	for _, s := range shards {
		o.shards[s.Index()].open = s
	}
	return nil
}

func (o *Owners) tell() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.announce()
}

// Term implements broker.SessionOwners.
func (o *Owners) Term(shard int) uint64 { return o.shards[shard].term }

// Visit takes a connection that another node makes. It is a cluster.Options.Visit.
func (o *Owners) Visit(_ uint64, c net.Conn) {
	var head [1]byte
	_ = c.SetDeadline(time.Now().Add(2 * time.Second))
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return
	}
	if head[0] == forMux { // else it is of an earlier version
		o.serveMux(c)
	}
}

// serveMux gives a mux to the broker.
func (o *Owners) serveMux(c net.Conn) {
	o.mu.Lock()
	b := o.broker
	o.mu.Unlock()
	if b == nil || c.SetDeadline(time.Time{}) != nil {
		return // this node is starting
	}
	var over chan struct{}
	// goroutines drive it, and it must stay open meanwhile
	if _, plain := c.(*net.TCPConn); !plain {
		over = make(chan struct{})
		c = &closeNotifyingConn{Conn: c, over: sync.OnceFunc(func() { close(over) })}
	}
	if err := b.ServeMux(c); err != nil {
		o.log.Warn("clients that another node lets in are not served", "error", err)
		return
	}
	if over != nil {
		<-over
	}
}

// served tells whether this node serves a shard.
func (o *Owners) served(shard int) bool {
	set := o.set.Load()
	return set != nil && set.Shard(shard) != nil
}

// closeNotifyingConn is a connection that says when it is closed.
type closeNotifyingConn struct {
	net.Conn
	over func()
}

func (c *closeNotifyingConn) Close() error {
	defer c.over()
	return c.Conn.Close()
}
