package broker

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// In a cluster, a durable session is served by its shard owner: the node that leads the shard's
// Raft group. This file opens and closes shards as leadership changes.

// Shards opens, loads and closes the session shards that this node serves.
// It is safe for concurrent use.
type Shards struct {
	peerWaitEnd atomic.Int64 // see awaitsPeer; 0 while nothing is buffered

	b *Broker

	serving        atomic.Pointer[servedShards]
	refs           [sessionstore.Shards]atomic.Pointer[shardRef] // see refTo
	loader         sessionLoader
	unloader       sessionUnloader
	owners         SessionOwners // nil if this node serves all sessions
	reattachments  reattachmentState
	parkedMessages parkedMessages
	suspended      suspendedDeadlines
}

func (sh *Shards) init(b *Broker) {
	sh.b = b
	sh.serving.Store(&servedShards{allShards})
}

// servedShards is the bit set of the session shards that this node serves. Each change allocates a
// new value, so comparing pointers detects every change.
type servedShards struct{ shards uint64 }

// allShards is the bit set of all session shards.
const allShards = 1<<sessionstore.Shards - 1

// SetServing starts or stops delivering messages to the local sessions of the shards in the bit
// set. While a shard is served, its sessions must be in the router or in the sessionLoader.
func (sh *Shards) SetServing(shards uint64, yes bool) {
	for {
		old := sh.serving.Load()
		now := &servedShards{old.shards &^ shards}
		if yes {
			now.shards |= shards
		}
		if sh.serving.CompareAndSwap(old, now) {
			return
		}
	}
}

// ServesShard reports whether this node serves the sessions of a shard.
func (sh *Shards) ServesShard(shard int) bool { return sh.serving.Load().shards>>shard&1 != 0 }

// ServedShards returns a bit mask of the shards whose sessions this node serves.
func (sh *Shards) ServedShards() uint64 { return sh.serving.Load().shards }

// serves reports whether this node serves the client's session. It returns false while the
// session's shard is opening or closing. A shard counts as closing from the moment this node stops
// leading it, which can be up to a second before Close runs.
func (sh *Shards) serves(c *Client) bool {
	if !c.hasFlag(isDurable) || sh.b.peers == nil && sh.serving.Load().shards == allShards {
		return true
	}
	shard := sessionstore.ShardOf(c.id())
	s := sh.b.sessions.Latest(shard)
	return sh.ServesShard(shard) && (s == nil || !s.Closed())
}

// UseShards is the equivalent of UseState for a cluster node. sessionShards must not contain an
// open shard yet. retainedShards holds this node's retained messages. UseShards must be called
// once, before Start.
func (sh *Shards) UseShards(ctx context.Context, sessionShards, retainedShards *sessionstore.ShardSet, owners SessionOwners) error {
	sh.b.sessions, sh.owners = sessionShards, owners
	sh.b.forwarder.Owners = owners
	sh.SetServing(allShards, false)
	return sh.b.Retained.UseRetainedStore(ctx, retainedShards)
}

// Open opens the shards with the given numbers and starts serving their sessions. It calls
// onOpen once for each shard that opens. If Open returns an error, none of the shards is
// open. Calls to Open and Close must not run concurrently.
func (sh *Shards) Open(ctx context.Context, numbers []int, onOpen func()) ([]*sessionstore.Shard, error) {
	b := sh.b
	b.followFeatureLevel() // the previous owner may have let the queues grow
	r := sh.newRestorer()
	for _, i := range numbers {
		sh.unloader.finish(b, i)
	}
	if b.peers != nil {
		b.peers.Opening(numbers)
	}
	shards, err := b.sessions.Prepare(ctx, numbers)
	if err != nil {
		return nil, err
	}
	for _, s := range shards {
		sh.noteOpened(s.Index())
		s.Term = sh.owners.Term(s.Index())
		s.SkipLostSequences(replog.CountRepairs(s.Term))
	}
	err = r.load(ctx, shards)
	if err == nil {
		err = r.moveRetained(ctx)
	}
	if err != nil {
		sh.Close(shards, nil)
		return nil, err
	}
	sh.startBackgroundLoad()
	lost := make([]*sessionstore.Shard, len(shards))
	var wg sync.WaitGroup
	for i, s := range shards {
		// Open the shards concurrently, because opening one shard may wait for responses that
		// arrive only once another shard is served. Each goroutine exits when its shard is open or
		// this node no longer leads the shard.
		wg.Go(func() {
			s.SkipEarlierSequences(r.now)
			if b.peers != nil {
				b.peers.Opened(ctx, s.Index(), sh.owners.Term(s.Index()))
			} else {
				sh.SetServing(1<<s.Index(), true)
			}
			r.routeRecovered(r.outboxMessagesOf(s), nil)
			sh.noteOpened(s.Index())
			if s.Open() {
				onOpen()
				return
			}
			lost[i] = s
			sh.MarkShardLost(s.Index())
		})
	}
	wg.Wait()
	lost = slices.DeleteFunc(lost, func(s *sessionstore.Shard) bool { return s == nil })
	if len(lost) > 0 {
		sh.Close(lost, nil)
	}
	r.startTimers()
	r.report("serving the sessions that were reassigned to this node")
	return shards, nil
}

// HasManySessions reports whether clients would notice if all of this node's shards moved at once.
func (sh *Shards) HasManySessions() bool {
	const many = 1000
	return sh.b.clients.count() >= many || sh.LoadingShards() > 0 || sh.b.o.SlowFailover > 0
}

// MarkShardLost notifies the broker that this node no longer leads a shard, so the outcome of
// writes to it is unknown. The caller must call Close afterwards.
func (sh *Shards) MarkShardLost(shard int) {
	if sh.b.peers != nil {
		sh.b.peers.Leaving(shard)
	}
}

// Close unloads the sessions of shards that this node no longer leads, and returns the number
// of sessions. The sessions continue on the new shard owner, and their connections are reattached
// to that owner where possible. Writes that are still in flight are neither acknowledged nor
// rejected. onClosed, if not nil, is called as soon as another node can take over.
func (sh *Shards) Close(shards []*sessionstore.Shard, onClosed func()) (sessions int) {
	b := sh.b
	mask := maskOf(shards)
	if b.peers != nil {
		b.peers.Closing(mask)
	}
	sh.SetServing(mask, false)
	b.flushBroadcasts(mask)
	sh.drainShards(shards)
	for _, s := range shards {
		s.Close()
		sh.endLoad(s, sessionstore.ErrLost)
	}
	if onClosed != nil {
		onClosed()
	}
	if b.peers != nil {
		// Exits when all writes to the shards have a result or the broker stops.
		go sh.notifyShardsClosed(shards, mask)
	}
	return sh.unloadSessions(shards)
}

func maskOf(shards []*sessionstore.Shard) (mask uint64) {
	for _, s := range shards {
		mask |= 1 << s.Index()
	}
	return mask
}

// notifyShardsClosed notifies the peers once every message written to the closed shards has a
// result. It returns early if the broker stops.
func (sh *Shards) notifyShardsClosed(shards []*sessionstore.Shard, mask uint64) {
	b := sh.b
	for _, l := range b.loops { // an event loop may still be routing a message
		select {
		case <-loopBarrier(l):
		case <-b.stop:
			return
		}
	}
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for slices.ContainsFunc(shards, func(s *sessionstore.Shard) bool { return !s.Ended() }) {
		select {
		case <-tick.C:
		case <-b.stop:
			return
		}
	}
	b.peers.Closed(mask)
}

// drainTimeout limits how long a closing shard waits for in-flight writes.
const drainTimeout = time.Second

// drainShards waits up to drainTimeout until the messages already published to the shards' sessions
// are committed. In a planned leadership transfer the commits normally finish in time, so the
// publishers do not have to resend those messages.
func (sh *Shards) drainShards(shards []*sessionstore.Shard) {
	limit := time.After(drainTimeout)
	for _, l := range sh.b.loops { // an event loop may still be routing a message
		select {
		case <-loopBarrier(l):
		case <-limit:
			return
		}
	}
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for _, s := range shards {
		for last := s.Last(); !s.Passed(last) && !s.Closed(); {
			select {
			case <-tick.C:
			case <-limit:
				return
			}
		}
	}
}

// removeIfInShard removes the client if its session is in shard s. It is called when s was closed
// while the client was connecting, because Close may have missed the client.
func (sh *Shards) removeIfInShard(c *Client, s *sessionstore.Shard) {
	if sh.b.clients.remove(c, func(c *Client) bool { return c.durable != nil && c.durable.shard == s }) {
		sh.releaseClient(c)
	}
}

// releaseClient releases the subscriptions, queue consumers and connection of a client that was
// removed from the registry.
func (sh *Shards) releaseClient(c *Client) {
	b := sh.b
	if b.PendingBroadcasts() > 0 {
		b.poller.Turn(func(t *netpoll.Turn) { b.worker(t).flushBroadcastsTo(c) })
	}
	c.mu.Lock()
	left := b.leave(nil, c, SessionMoved)
	link := c.activeConn
	for _, a := range c.durable.actions() {
		if a.kind == actConnect { // wake the waiting CONNECT, which looks the client up again
			a.conn.resumeHandshake(nil)
		}
	}
	c.mu.Unlock()
	if len(left.moved) > 0 {
		b.poller.Turn(func(t *netpoll.Turn) { b.worker(t).processLeftovers(c, left) })
	}
	if link != nil {
		shard := sessionstore.ShardOf(c.id())
		sh.addWaiting(shard, 1)
		link.conn.Loop().DoBulk(func(t *netpoll.Turn) {
			link.leaveSession(t)
			sh.addWaiting(shard, -1)
		})
	}
}

// ownedShard returns the shard that stores the client's session, or nil if the session is not
// durable. ok is false if this node does not serve the shard. ok is also false during shutdown,
// because leadership is then being transferred, and the will of a newly accepted client might never
// be stored. The caller must hold c.mu.
func (sh *Shards) ownedShard(c *Client, expiry uint32) (s *sessionstore.Shard, ok bool) {
	b := sh.b
	switch {
	case b.sessions == nil:
		return nil, true
	case b.sessions.Shared() && b.closing.Load() && (c.durable != nil || expiry > 0):
		return nil, false
	case c.durable != nil:
		return c.durable.shard, !b.sessions.Shared() || !c.durable.shard.Closed()
	case expiry == 0:
		return nil, true
	}
	s = b.sessions.Shard(sessionstore.ShardOf(c.id()))
	return s, s != nil
}

// Pause prepares a planned move of open shards to another node. It pauses reading from the
// reattachable connections whose sessions are in those shards, and waits up to 1.25 s until the
// packets read so far are processed. The caller must then close the shards. Pause must not be
// called on an event loop.
func (sh *Shards) Pause(shards []*sessionstore.Shard) {
	for _, s := range shards {
		sh.completePostponed(s.Index())
		s.Leaving.Store(true)
	}
	sh.pauseShards(shards, true)
}

// isLeaving reports whether this node serves a shard but is about to hand it over. A new CONNECT
// then waits for the next owner, because the move could end its connection before the CONNACK.
func (sh *Shards) isLeaving(shard int) bool {
	s := sh.b.sessions.Shard(shard)
	return s != nil && s.Leaving.Load()
}

// pauseShards implements Pause. Unless includeLocal is true, it pauses only proxied
// connections.
func (sh *Shards) pauseShards(shards []*sessionstore.Shard, includeLocal bool) {
	if len(shards) == 0 {
		return
	}
	var busy []*Client
	sh.b.clients.eachIn(maskOf(shards), func(c *Client) {
		if !c.hasFlag(online) {
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if connection, d := c.activeConn, c.durable; connection != nil && d != nil && d.token != 0 && (includeLocal || connection.conn.Multiplexed()) && slices.Contains(shards, d.shard) {
			busy = append(busy, c)
			connection.do(connection.pauseForMove)
		}
	})
	if len(busy) == 0 {
		return
	}
	for end := time.Now().Add(pauseTimeout); len(busy) > 0 && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
		busy = slices.DeleteFunc(busy, (*Client).isReadyToMove)
	}
	ctx, cancel := context.WithTimeout(context.Background(), receiptTimeout)
	defer cancel()
	sh.b.peers.AwaitReceipts(ctx)
}

// mustWait reports whether this node cannot attach a connection yet although it serves the shard.
// Either the shard is about to move, or this node lacks a change of users or ACL rules.
func (sh *Shards) mustWait(shard int, pending *handshake) bool {
	return sh.isLeaving(shard) || sh.b.Access.versions.lacks(pending.accessVersion)
}

// VisibleShards returns the bit mask of the session shards whose sessions this node can list and
// look up. That is all shards unless sessions are replicated.
func (sh *Shards) VisibleShards() uint64 {
	if sh.b.sessions == nil || !sh.b.sessions.Shared() {
		return allShards
	}
	return sh.ServedShards()
}

// waitForCommits waits until all commands appended to the session and retained shards so far are
// committed, or until ctx is done. It does not wait for later commands, because peers may keep
// sending messages.
func (sh *Shards) waitForCommits(ctx context.Context) error {
	b := sh.b
	if b.Retained.shards == nil {
		return nil
	}
	last := map[*sessionstore.Shard]uint64{}
	for _, set := range []*sessionstore.ShardSet{cmp.Or(b.sessions, b.Retained.shards), b.Retained.shards} {
		for _, s := range set.Shards() {
			last[s] = s.Last()
		}
	}
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for {
		maps.DeleteFunc(last, func(s *sessionstore.Shard, generation uint64) bool { return s.Passed(generation) || s.Closed() })
		if len(last) == 0 {
			return nil
		}
		select {
		case <-tick.C:
		case <-b.Retained.shards.Failed():
			return b.Retained.shards.Err()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
