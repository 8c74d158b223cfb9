package broker

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/topic"
)

const (
	// maxParkedBytes limits the memory of a node's parkedMessages.
	maxParkedBytes = 64 << 20
	// parkedMessageBytes is the memory of one parkedMessage, without its message.
	parkedMessageBytes  = 128
	parkedSweepInterval = time.Second
)

// parkedMessages holds QoS 0 deliveries for connections that wait to be reattached. It stands in
// for their outbound buffers, and has the same limit for each.
type parkedMessages struct {
	bytes atomic.Int64 // written under mu

	mu       sync.Mutex                // acquired after a client's mutex
	byClient map[*Client]parkedBacklog // not nil while a sweep is scheduled
	last     *message.Message          // its size has been counted
}

type parkedBacklog struct {
	list  []parkedMessage
	size  int   // of the messages
	bytes int64 // its part of parkedMessages.bytes
}

type parkedMessage struct {
	m       *message.Message
	filter  string
	options session.SubOptions
}

// hold keeps a delivery that an offline session has dropped, and returns the new verdict. The
// caller must hold c.mu.
func (p *parkedMessages) hold(b *Broker, c *Client, m *message.Message, s *subscription) session.Delivery {
	p.mu.Lock()
	defer p.mu.Unlock()
	backlog := p.byClient[c]
	if backlog.size >= b.limits.Load().MaxOutboundBuffer || p.bytes.Load() >= maxParkedBytes || b.memoryPressure.Load() {
		return session.Delivery{Reason: session.NotReady}
	}
	kept, bytes := m.Keep(), int64(parkedMessageBytes)
	if kept != p.last { // the receivers of one message share it
		p.last = kept
		bytes += int64(m.Size())
	}
	p.bytes.Add(bytes)
	backlog.bytes += bytes
	backlog.size += m.Size()
	backlog.list = append(backlog.list, parkedMessage{kept, s.Filter, s.SubOptions})
	if p.byClient == nil {
		p.byClient = map[*Client]parkedBacklog{}
		p.scheduleSweep(b)
	}
	p.byClient[c] = backlog
	return session.Delivery{Verdict: session.Queued}
}

func (p *parkedMessages) take(c *Client) []parkedMessage {
	if p.bytes.Load() == 0 {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	backlog := p.byClient[c]
	delete(p.byClient, c)
	p.bytes.Add(-backlog.bytes)
	p.last = nil
	return backlog.list
}

// release sends the client's messages if its connection has been reattached, and drops them
// otherwise. The caller must hold c.mu.
func (p *parkedMessages) release(w *Worker, c *Client, reattached bool) {
	for _, held := range p.take(c) {
		switch {
		case !reattached:
			w.reportClientDrop(c, held.m, drop.Offline)
		case !held.isAuthorized(w.b, c):
			w.reportClientDrop(c, held.m, drop.NotAuthorized)
		default:
			d := c.sess.Deliver(w.turn.Now(), held.m, &held.options, true)
			w.Send(c, held.m, &d)
		}
		held.m.Release()
	}
}

// isAuthorized applies the rights of the reattached client, which an offline session may not know.
func (p *parkedMessage) isAuthorized(b *Broker, c *Client) bool {
	permits := func(s *subscription) bool { return s.Reach == session.ReachAll || c.mayReceive(s.Reach, p.m.Topic) }
	if b.Access.IsWithdrawn(p.m) {
		return false
	}
	if s := c.sess.Subscription(p.filter); s != nil && permits(s) {
		return true
	}
	for s := range c.sess.All() { // the delivery may be for several overlapping subscriptions
		if topic.Match([]byte(s.Filter), p.m.Topic) && permits(s) {
			return true
		}
	}
	return false
}

func (p *parkedMessages) scheduleSweep(b *Broker) {
	time.AfterFunc(parkedSweepInterval, func() {
		b.poller.Turn(func(t *netpoll.Turn) { p.sweep(b.worker(t)) })
	})
}

// sweep drops the messages of connections that will not be reattached.
func (p *parkedMessages) sweep(w *Worker) {
	p.mu.Lock()
	clients := slices.Collect(maps.Keys(p.byClient))
	p.mu.Unlock()
	for _, c := range clients {
		c.mu.Lock()
		if c.hasFlag(dead) || !c.durable.mayReattach() || w.b.closing.Load() {
			p.release(w, c, false)
		}
		c.mu.Unlock()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.byClient) == 0 {
		p.byClient = nil
		return
	}
	p.scheduleSweep(w.b)
}
