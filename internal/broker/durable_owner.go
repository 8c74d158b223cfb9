package broker

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// In a cluster a durable session is served by one node, its owner: the one that leads the log of
// its shard. Shards are opened and closed here while the node runs.

// servedShards is the shards whose sessions this node serves, a bit each. Each change makes a new
// one, so that whoever compares pointers misses none.
type servedShards struct{ shards uint64 }

// allShards is all durable sessions.
const allShards = 1<<sessionstore.Shards - 1

// Serve has what is published here go to the sessions of some shards from now on, or not any more.
// The router has all their subscriptions as long as it does.
func (b *Broker) Serve(shards uint64, yes bool) {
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

// ServesShard tells whether the sessions of a shard are served here.
func (b *Broker) ServesShard(shard int) bool { return b.serving.Load().shards>>shard&1 != 0 }

// serves tells whether the session of a client is served here, and not just coming or going with
// its shard. One that is lost may wait a second for CloseShards, and gives back at once what it is
// given meanwhile.
func (b *Broker) serves(c *Client) bool {
	if !c.is(isDurable) || b.peers == nil && b.serving.Load().shards == allShards {
		return true
	}
	shard := sessionstore.ShardOf(c.id())
	s := b.sessions.Latest(shard)
	return b.ServesShard(shard) && (s == nil || !s.Closed())
}

// UseShards is UseState on a node of a cluster. None of the shards of kept is open, and local has
// the retained messages of this node. It is called once, before Start.
func (b *Broker) UseShards(ctx context.Context, kept, local *sessionstore.ShardSet, owners SessionOwners) error {
	b.sessions, b.retainedState, b.owners = kept, local, owners
	b.Serve(allShards, false)
	r := b.restorer()
	if err := r.load(ctx, local.Shards()); err != nil {
		return err
	}
	b.sweepState()
	r.report("retained messages restored")
	return nil
}

// OpenShards serves the sessions of shards from now on, and calls opened for each. One goroutine at
// a time calls it and CloseShards. After an error none of them is open.
func (b *Broker) OpenShards(ctx context.Context, numbers []int, opened func()) ([]*sessionstore.Shard, error) {
	r := b.restorer()
	if b.peers != nil {
		b.peers.Opening(numbers)
	}
	shards, err := b.sessions.Prepare(ctx, numbers)
	if err != nil {
		return nil, err
	}
	for _, s := range shards {
		s.Term = b.owners.Term(s.Index())
	}
	if err = r.load(ctx, shards); err == nil {
		err = r.moveRetained(ctx)
	}
	if err != nil {
		b.CloseShards(shards)
		return nil, err
	}
	lost := make([]*sessionstore.Shard, len(shards))
	var wg sync.WaitGroup
	for i, s := range shards {
		// none waits for another: what this one has still to hear may itself wait for a shard that
		// is served
		wg.Go(func() {
			if b.peers != nil {
				b.peers.Opened(ctx, s.Index(), b.owners.Term(s.Index()))
			} else {
				b.Serve(1<<s.Index(), true)
			}
			r.relayPosted(r.postedIn(s), nil)
			if s.Open() {
				opened()
				return
			}
			lost[i] = s
			b.Lost(s.Index())
		})
	}
	wg.Wait()
	if lost = slices.DeleteFunc(lost, func(s *sessionstore.Shard) bool { return s == nil }); len(lost) > 0 {
		b.CloseShards(lost)
	}
	b.clients.each(b.scheduleExpiry)
	r.report("sessions taken over")
	return shards, nil
}

// Lost says that nobody knows what becomes of what a shard is given, as this node does not lead its
// log any more. CloseShards follows.
func (b *Broker) Lost(shard int) {
	if b.peers != nil {
		b.peers.Leaving(shard)
	}
}

// CloseShards ends the sessions of shards on this node, which does not lead their logs any more:
// for whoever does they go on. Their clients lose the connection, and nothing is said of what was
// on its way. It gives how many sessions there were.
func (b *Broker) CloseShards(shards []*sessionstore.Shard) (sessions int) {
	mask := uint64(0)
	for _, s := range shards {
		mask |= 1 << s.Index()
	}
	if b.peers != nil {
		b.peers.Closing(mask)
	}
	b.Serve(mask, false)
	b.finish(shards)
	for _, s := range shards {
		s.Close()
	}
	if b.peers != nil {
		// ends when the log has answered for everything, or with the broker
		go b.closed(shards, mask)
	}
	isOf := func(c *Client) bool { return c.durable != nil && slices.Contains(shards, c.durable.shard) }
	b.clients.each(func(c *Client) {
		if c.is(isDurable) && b.clients.remove(c, isOf) {
			b.releaseClient(c)
			sessions++
		}
	})
	return sessions
}

// closed tells the other nodes' part when everybody has heard what came of what shards were given
// here.
func (b *Broker) closed(shards []*sessionstore.Shard, mask uint64) {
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

// finishTime bounds how long the end of shards waits for what was on its way to them.
const finishTime = time.Second

// finish waits until what has been published to sessions of shards is on disk, as it is when
// another node is to lead them: then its publishers need not send it again.
func (b *Broker) finish(shards []*sessionstore.Shard) {
	limit := time.After(finishTime)
	for _, l := range b.loops { // one may be in the middle of a message
		select {
		case <-mailBarrier(l):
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

// left ends a client whose shard was closed while it connected, so that CloseShards may have missed
// it.
func (b *Broker) left(c *Client, s *sessionstore.Shard) {
	if b.clients.remove(c, func(c *Client) bool { return c.durable != nil && c.durable.shard == s }) {
		b.releaseClient(c)
	}
}

// vacate makes room for the session of a client in a shard that comes to this node: whoever is just
// connecting looks for the client anew. false: it is connected, with a session that ends with the
// connection.
func (b *Broker) vacate(id string) bool {
	c := b.clients.find(id)
	return c == nil || b.clients.remove(c, func(c *Client) bool { return c.link == nil }) || c.is(dead)
}

// releaseClient ends what a client that is dead had on this node, but for the session itself: who
// is just giving it a message must hear from the shard that nobody knows what came of it.
func (b *Broker) releaseClient(c *Client) {
	c.mu.Lock()
	for s := range c.sess.All() {
		b.removeRoute(s)
	}
	c.forgiveAll()
	var left []session.ReturnedMessage
	if g := c.Consumers(); g != nil {
		left = g.Leave(nil, false)
	}
	link := c.link
	for _, a := range c.durable.after {
		if a.kind == actConnect { // it waits for the client, and looks for it anew
			a.link.conn.Loop().Post(&sessionTakeover{c: c, to: a.link, back: true})
		}
	}
	c.mu.Unlock()
	if len(left) > 0 {
		b.poller.Turn(func(t *netpoll.Turn) { b.worker(t).moveShared(c, left, nil) })
	}
	if link != nil {
		link.conn.Loop().Post((*disconnectAfterOwnerChange)(link))
	}
}

// disconnectAfterOwnerChange ends a connection whose session has another owner. It is closed
// without a word: there are clients that take any DISCONNECT for the end, and would not come back.
type disconnectAfterOwnerChange Connection

func (f *disconnectAfterOwnerChange) Mail(t *netpoll.Turn) {
	l := (*Connection)(f)
	if l.state != linkLive {
		return
	}
	w := l.b.worker(t)
	l.state, l.end = linkEnding, session.ShuttingDown
	l.conn.Close(t)
	l.detach(w)
}

// ownedShard gives the shard that is to keep a client's session; ok is false when this node does
// not serve it, or stops: then it hands the logs over, and would accept a will that none of them
// gets. The caller holds c.mu.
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
