package broker

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// In a cluster, a durable session is served by its shard owner: the node that leads the shard's
// Raft group. This file opens and closes shards as leadership changes.

// servedShards is the bit set of the session shards that this node serves. Each change allocates a
// new value, so comparing pointers detects every change.
type servedShards struct{ shards uint64 }

// allShards is the bit set of all session shards.
const allShards = 1<<sessionstore.Shards - 1

// SetServing starts or stops delivering messages to the local sessions of the shards in the bit
// set. While a shard is served, its sessions must be in the router or in the sessionLoader.
func (b *Broker) SetServing(shards uint64, yes bool) {
	for {
		old := b.serving.Load()
		now := &servedShards{old.shards &^ shards}
		if yes {
			now.shards |= shards
		}
		if b.serving.CompareAndSwap(old, now) {
			return
		}
	}
}

// ServesShard reports whether this node serves the sessions of a shard.
func (b *Broker) ServesShard(shard int) bool { return b.serving.Load().shards>>shard&1 != 0 }

// ServedShards returns a bit mask of the shards whose sessions this node serves.
func (b *Broker) ServedShards() uint64 { return b.serving.Load().shards }

// serves reports whether this node serves the client's session. It returns false while the
// session's shard is opening or closing. A shard counts as closing from the moment this node stops
// leading it, which can be up to a second before CloseShards runs.
func (b *Broker) serves(c *Client) bool {
	if !c.hasFlag(isDurable) || b.peers == nil && b.serving.Load().shards == allShards {
		return true
	}
	shard := sessionstore.ShardOf(c.id())
	s := b.sessions.Latest(shard)
	return b.ServesShard(shard) && (s == nil || !s.Closed())
}

// UseShards is the equivalent of UseState for a cluster node. sessionShards must not contain an
// open shard yet. retainedShards holds this node's retained messages. UseShards must be called
// once, before Start.
func (b *Broker) UseShards(ctx context.Context, sessionShards, retainedShards *sessionstore.ShardSet, owners SessionOwners) error {
	b.sessions, b.owners = sessionShards, owners
	b.forwarder.Owners = owners
	b.SetServing(allShards, false)
	return b.UseRetainedStore(ctx, retainedShards)
}

// UseRetainedStore sets the store for this node's retained messages, and restores them. A node
// without durable sessions can call it instead of UseState, and then stores only the statuses of
// clients.
func (b *Broker) UseRetainedStore(ctx context.Context, retainedShards *sessionstore.ShardSet) error {
	b.retainedState = retainedShards
	retainedShards.RetryRetained(b.currentRetained, b.stop)
	r := b.newRestorer()
	if err := r.load(ctx, retainedShards.Shards()); err != nil {
		return err
	}
	b.persistRetainedExpiry()
	r.report("retained messages restored")
	return nil
}

// OpenShards opens the shards with the given numbers and starts serving their sessions. It calls
// onOpen once for each shard that opens. If OpenShards returns an error, none of the shards is
// open. Calls to OpenShards and CloseShards must not run concurrently.
func (b *Broker) OpenShards(ctx context.Context, numbers []int, onOpen func()) ([]*sessionstore.Shard, error) {
	r := b.newRestorer()
	for _, i := range numbers {
		b.unloader.finish(b, i)
	}
	if b.peers != nil {
		b.peers.Opening(numbers)
	}
	shards, err := b.sessions.Prepare(ctx, numbers)
	if err != nil {
		return nil, err
	}
	for _, s := range shards {
		s.Term = b.owners.Term(s.Index())
		s.SkipLostSequences(replog.CountRepairs(s.Term))
	}
	if err = r.load(ctx, shards); err == nil {
		err = r.moveRetained(ctx)
	}
	if err != nil {
		b.CloseShards(shards, nil)
		return nil, err
	}
	b.startBackgroundLoad()
	lost := make([]*sessionstore.Shard, len(shards))
	var wg sync.WaitGroup
	for i, s := range shards {
		// Open the shards concurrently, because opening one shard may wait for responses that
		// arrive only once another shard is served. Each goroutine exits when its shard is open or
		// this node no longer leads the shard.
		wg.Go(func() {
			s.SkipEarlierSequences(r.now)
			if b.peers != nil {
				b.peers.Opened(ctx, s.Index(), b.owners.Term(s.Index()))
			} else {
				b.SetServing(1<<s.Index(), true)
			}
			r.routeRecovered(r.outboxMessagesOf(s), nil)
			b.noteReattachProgress(s.Index(), b.awake())
			if s.Open() {
				onOpen()
				return
			}
			lost[i] = s
			b.MarkShardLost(s.Index())
		})
	}
	wg.Wait()
	if lost = slices.DeleteFunc(lost, func(s *sessionstore.Shard) bool { return s == nil }); len(lost) > 0 {
		b.CloseShards(lost, nil)
	}
	r.startTimers()
	r.report("serving the sessions that were reassigned to this node")
	return shards, nil
}

// HasManySessions reports whether clients would notice if all of this node's shards moved at once.
func (b *Broker) HasManySessions() bool {
	const many = 1000
	return b.clients.count() >= many || b.LoadingShards() > 0 || b.o.SlowFailover > 0
}

// MarkShardLost notifies the broker that this node no longer leads a shard, so the outcome of
// writes to it is unknown. The caller must call CloseShards afterwards.
func (b *Broker) MarkShardLost(shard int) {
	if b.peers != nil {
		b.peers.Leaving(shard)
	}
}

// CloseShards unloads the sessions of shards that this node no longer leads, and returns the number
// of sessions. The sessions continue on the new shard owner, and their connections are reattached
// to that owner where possible. Writes that are still in flight are neither acknowledged nor
// rejected. onClosed, if not nil, is called as soon as another node can take over.
func (b *Broker) CloseShards(shards []*sessionstore.Shard, onClosed func()) (sessions int) {
	mask := maskOf(shards)
	if b.peers != nil {
		b.peers.Closing(mask)
	}
	b.SetServing(mask, false)
	b.flushBroadcasts(mask)
	b.drainShards(shards)
	for _, s := range shards {
		s.Close()
		b.endLoad(s, sessionstore.ErrLost)
	}
	if onClosed != nil {
		onClosed()
	}
	if b.peers != nil {
		// Exits when all writes to the shards have a result or the broker stops.
		go b.notifyShardsClosed(shards, mask)
	}
	return b.unloadSessions(shards)
}

func maskOf(shards []*sessionstore.Shard) (mask uint64) {
	for _, s := range shards {
		mask |= 1 << s.Index()
	}
	return mask
}

// notifyShardsClosed notifies the peers once every message written to the closed shards has a
// result. It returns early if the broker stops.
func (b *Broker) notifyShardsClosed(shards []*sessionstore.Shard, mask uint64) {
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
func (b *Broker) drainShards(shards []*sessionstore.Shard) {
	limit := time.After(drainTimeout)
	for _, l := range b.loops { // an event loop may still be routing a message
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
// while the client was connecting, because CloseShards may have missed the client.
func (b *Broker) removeIfInShard(c *Client, s *sessionstore.Shard) {
	if b.clients.remove(c, func(c *Client) bool { return c.durable != nil && c.durable.shard == s }) {
		b.releaseClient(c)
	}
}

// releaseClient releases the subscriptions, queue consumers and connection of a client that was
// removed from the registry. It leaves the session intact, so that a concurrent delivery still
// tries to write to the closed shard. That delivery is then reported as having an unknown outcome.
func (b *Broker) releaseClient(c *Client) {
	if b.PendingBroadcasts() > 0 {
		b.poller.Turn(func(t *netpoll.Turn) { b.worker(t).flushBroadcastsTo(c) })
	}
	c.mu.Lock()
	for s := range c.sess.All() {
		b.removeRoute(s)
	}
	c.cancelAllRetained()
	var left []session.ReturnedMessage
	if g := c.Consumers(); g != nil {
		left = g.Leave(nil, false)
	}
	link := c.activeConn
	for _, a := range c.durable.after {
		if a.kind == actConnect { // wake the waiting CONNECT, which looks the client up again
			a.conn.resumeHandshake(nil)
		}
	}
	c.mu.Unlock()
	if len(left) > 0 {
		b.poller.Turn(func(t *netpoll.Turn) { b.worker(t).reassignReturned(c, left, nil) })
	}
	if link != nil {
		b.reattachments.waiting.Add(1)
		link.conn.Loop().DoBulk(func(t *netpoll.Turn) {
			link.leaveSession(t)
			b.reattachments.waiting.Add(-1)
		})
	}
}

// ownedShard returns the shard that stores the client's session, or nil if the session is not
// durable. ok is false if this node does not serve the shard. ok is also false during shutdown,
// because leadership is then being transferred, and the will of a newly accepted client might never
// be stored. The caller must hold c.mu.
func (b *Broker) ownedShard(c *Client, expiry uint32) (s *sessionstore.Shard, ok bool) {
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
