package broker

import (
	"slices"
	"sort"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Costs of a broadcast, in the units of netpoll.Turn.Spend. A write adds netpoll.ConnCost.
const (
	visitCost    = 2  // examining a subscriber
	inflightCost = 2  // a QoS 1 or 2 delivery
	storeCost    = 12 // a QoS 1 or 2 delivery to a durable session
	bytesPerUnit = 256
	// maxPassBatch is the number of subscribers that a loop takes from a pass at a time.
	maxPassBatch = 8
)

// broadcastScratch is a worker's reusable state for delivering broadcasts.
type broadcastScratch struct {
	// p is the Publication used to deliver a broadcast. Worker.current cannot be used for this,
	// because a broadcast may be delivered while the worker is in the middle of publishing another
	// message.
	p       *Publication
	subs    []*subscription
	encoded []encodedPublishCache // by broadcast.index, for the current step
}

// RunStep implements netpoll.Job.
func (p *broadcastPass) RunStep(t *netpoll.Turn) (done bool) {
	if !p.acquire() {
		return true
	}
	defer p.release()
	w := p.b.worker(t)
	s := &w.broadcast
	s.encoded = slices.Grow(s.encoded[:0], len(p.messages))[:len(p.messages)]
	defer clear(s.encoded)
	var batch [maxPassBatch]*subscription
	sent, cost := &w.stats.counts[BytesSent], netpoll.ConnCost+len(p.messages)+p.bytes/bytesPerUnit
	for more := true; more && !done; more = t.Budget() > 0 {
		want := min(max(1, t.Budget()/cost), maxPassBatch)
		taken := p.takeSubscribers(batch[:want])
		done = len(taken) < want
		for _, sub := range taken {
			c, before := owner(sub), sent.Load()
			c.mu.Lock()
			w.advanceClient(c, p.b.broadcasts.list.Load(), p)
			c.mu.Unlock()
			t.Spend(visitCost)
			if n := sent.Load() - before; n > 0 {
				t.Spend(netpoll.ConnCost + int(n/bytesPerUnit))
			}
		}
	}
	return done
}

// deliverBroadcasts delivers the unfinished broadcasts that have not reached c yet. The caller must
// hold c.mu.
func (w *Worker) deliverBroadcasts(c *Client) {
	if list := w.b.broadcasts.list.Load(); list != nil {
		w.advanceClient(c, list, nil)
	}
}

// flushBroadcastsTo is like deliverBroadcasts, but the caller must not hold c.mu.
func (w *Worker) flushBroadcastsTo(c *Client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w.deliverBroadcasts(c)
}

// advanceClient delivers, in order, the broadcasts in list that match c's subscriptions and that c
// has not received yet. When called from broadcastPass.RunStep, step is that pass, and delivery
// stops after the pass's last message. Otherwise step is nil, and advanceClient goes through the
// whole list. The caller must lock c.mu before it loads list, and keep it locked during the call.
func (w *Worker) advanceClient(c *Client, list *broadcastList, step *broadcastPass) {
	served, until := c.lastBroadcast(list.last), list.last
	if step != nil {
		until = step.messages[len(step.messages)-1].number
	}
	if served >= until {
		return
	}
	c.setLastBroadcast(until)
	rest := list.all[sort.Search(len(list.all), func(i int) bool { return list.all[i].number > served }):]
	for len(rest) > 0 && rest[0].number <= until {
		pass, n := rest[0].pass, 1
		for n < len(rest) && rest[n].pass == pass && rest[n].number <= until {
			n++
		}
		subs := c.appendSubscriptions(w.broadcast.subs[:0], pass.filters)
		switch {
		case len(subs) == 0:
		case pass == step:
			w.deliverBatch(c, subs, rest[:n], w.broadcast.encoded)
		case pass.acquire(): // fails only if c subscribed while the message was being published
			w.deliverBatch(c, subs, rest[:n], nil)
			pass.release()
		}
		clear(subs)
		w.broadcast.subs, rest = subs, rest[n:]
	}
}

// appendSubscriptions appends to dst each of the client's subscriptions whose routing filter is in
// filters, which must be sorted. The caller must hold c.mu.
func (c *Client) appendSubscriptions(dst []*subscription, filters []string) []*subscription {
	if c.hasFlag(hasPrefixedFilter) || len(filters) > 1 && c.sess.Subscriptions() < len(filters) {
		for s := range c.sess.All() {
			if _, found := slices.BinarySearch(filters, routingFilter(s.Filter)); found {
				dst = append(dst, s)
			}
		}
		return dst
	}
	for _, filter := range filters {
		if s := c.sess.Subscription(filter); s != nil {
			dst = append(dst, s)
		}
	}
	return dst
}

// deliverBatch delivers broadcasts of one pass to c, whose matching subscriptions are subs. encoded
// holds the pass's cached encodings, or is nil. The caller must hold c.mu and a reference to the
// pass.
func (w *Worker) deliverBatch(c *Client, subs []*subscription, batch []*broadcast, encoded []encodedPublishCache) {
	p, cost := w.broadcast.p, 0
	for _, x := range batch {
		p.m, p.broadcastStart = x.m, x.start
		p.waits = x.pending != nil
		p.pending = x.pending
		p.blob = x.blob
		p.routing = x.routing
		p.shards, p.localShards, p.durableOnly = x.shards, x.shards, x.durableOnly
		p.postponed = x.postponed
		same := &p.plain
		if encoded != nil {
			same = &encoded[x.index]
		} else {
			same.reset()
		}
		same.shared = x.encoded
		if len(subs) == 1 {
			p.deliverLocked(c, subs[0], same)
		} else {
			p.merged.mergeClient(subs, x.m.Sender, func(s *subscription) bool {
				p.deliverLocked(c, s, same)
				return true
			})
		}
		switch {
		case x.m.QoS == 0:
		case c.durable != nil:
			cost += storeCost
		default:
			cost += inflightCost
		}
	}
	p.m = nil
	p.pending = nil
	p.blob = nil
	p.routing = nil
	p.plain.shared = nil
	w.turn.Spend(cost + len(batch)*len(subs)/4)
}

// minSharedEncoding is the size in bytes at which a broadcast is encoded only once, instead of once
// per event loop turn. Subscribers that cannot receive such a message immediately share one copy of
// the encoded packet.
const minSharedEncoding = 4 << 10

// sharedEncodings is like encodedPublishCache, but is shared across turns and event loops.
type sharedEncodings [2 * clientVariants]atomic.Pointer[sharedEncoding]

type sharedEncoding struct {
	netpoll.ArenaSlice
	expiry int64 // see session.Delivery
}

// encodeVariant returns the encoding of m that is cached in s[i]. It first encodes m if s[i] is
// empty or was encoded with a different message expiry interval.
func (s *sharedEncodings) encodeVariant(i int, w *Worker, c *Client, m *message.Message, d *session.Delivery) netpoll.ArenaSlice {
	e := s[i].Load()
	if e == nil || e.expiry != d.Expiry {
		name, props := w.selectFields(c, m, d)
		packet := mqtt.AppendPublish(nil, c.activeConn.version, d.Head(), name, props, m.Payload)
		e = &sharedEncoding{netpoll.ShareBytes(packet), d.Expiry}
		s[i].Store(e)
	}
	return e.ArenaSlice
}
