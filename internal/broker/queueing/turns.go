package queueing

import (
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// A session has one in-flight window for all its subscriptions. While it is full, the partitions
// that have messages take turns, and together get half of each batch of free slots. The session's
// own queue gets the other half.

// ShareWindow implements broker.QueueConsumers. It schedules the blocked partitions to be served at
// the end of the turn.
func (c *clientConsumers) ShareWindow(w *broker.Worker) (spared int) {
	c.scheduleFeed(w.Queues().(*worker))
	free := c.client.Session().FreeLeaseWindow()
	if c.feedScheduled {
		spared = free / 2
		if free%2 == 1 {
			if c.hasOddSlot = !c.hasOddSlot; c.hasOddSlot {
				spared++
			}
		}
	}
	return min(free, max(spared, c.countReserved()))
}

func (c *clientConsumers) countReserved() int {
	if c.reserved == nil {
		return 0
	}
	return 1
}

func (c *clientConsumers) scheduleFeed(w *worker) {
	if len(c.blocked) > 0 {
		c.feedAtEndOfTurn(w)
	}
}

func (c *clientConsumers) feedAtEndOfTurn(w *worker) {
	if !c.feedScheduled && c.client.Connection() != nil {
		c.feedScheduled = true
		w.readyClients = append(w.readyClients, c)
		w.MarkDirty()
	}
}

// feed serves a client's blocked partitions in order, for as long as the client can accept
// messages.
func (w *worker) feed(g *clientConsumers) {
	c := g.client
	c.Lock()
	defer c.Unlock()
	g.feedScheduled = false
	// The loop stops when the client cannot accept more. Delivery resumes when the client next
	// acknowledges a message, or when its connection's outbound buffer has drained.
	for len(g.blocked) > 0 && w.Ready(c) && c.Session().FreeLeaseWindow() > g.countReserved() && !g.isPaused() {
		b := g.blocked[0]
		g.blocked = g.blocked[1:]
		b.cs.serving, b.cs.remainingQuota = b.p, max(minPartitionShare, messagesPerRound/len(b.p.Queue().Partitions()))
		if g.reserved != nil {
			b.cs.remainingQuota = c.Session().FreeLeaseWindow() - 1
		}
		c.Unlock()
		isRequested := b.cs.member.NotifyRoom(b.p)
		if isRequested {
			g.reserve(w.all, b)
		} else {
			w.pumpNow(b.p)
		}
		c.Lock()
		b.cs.serving = nil
		b.cs.promoteWaiting(g)
	}
	w.UseSparedWindow(c, g.countReserved())
}

// maxReservation is how long a slot is kept free for a message that was requested from another
// node. No message arrives if other consumers have taken the messages meanwhile.
const maxReservation = 250 * time.Millisecond

// reserve keeps one slot of the window free for the partition b, whose messages were returned to a
// leader on another node and have just been requested again. Without that, the client's other
// subscriptions would fill the window each time before the messages arrive. The caller must not
// hold the client's mutex.
func (c *clientConsumers) reserve(q *Queues, b blockedConsumer) {
	c.client.Lock()
	defer c.client.Unlock()
	if c.reserved != nil || len(c.blocked) == 0 && !c.client.Session().HasQueued() {
		return
	}
	c.reserved = &b
	end := &reservationEnd{q, c, c.reserved}
	time.AfterFunc(maxReservation, func() { q.b.Post(c.client, end) }) // fires once
}

// reservationEnd is an event loop task that gives up a reservation.
type reservationEnd struct {
	all       *Queues
	consumers *clientConsumers
	reserved  *blockedConsumer
}

func (e *reservationEnd) RunTask(t *netpoll.Turn) {
	g := e.consumers
	g.client.Lock()
	defer g.client.Unlock()
	if g.reserved == e.reserved {
		g.reserved = nil
		g.feedAtEndOfTurn(e.all.worker(t))
	}
}

// takeReservedTurn ends a reservation for p, and lets one message use its slot. The caller must
// hold the client's mutex.
func (c *consumer) takeReservedTurn(w *worker, p *queues.Partition) {
	if g := consumersOf(c.client); g != nil && g.reserved != nil && *g.reserved == (blockedConsumer{c, p}) {
		g.reserved, c.serving, c.remainingQuota = nil, p, 1
		g.feedAtEndOfTurn(w)
	}
}
