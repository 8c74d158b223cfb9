package queueing

import (
	"time"

	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// A suspect must be the only message that its client has from any queue or backlog; see
// partition.Isolation. All deliveries to the client therefore pause twice: until it has settled its
// earlier messages, and until it has settled the suspect.

// maxSuspectPause limits each pause, because the client may acknowledge nothing until it has a full
// batch, or leave a failed job unacknowledged. Other suspects wait until a last attempt has ended,
// and are offered again after each heldSuspectDelay.
const maxSuspectPause, heldSuspectDelay = 10 * time.Second, time.Second

// suspectIsolation is the part of clientConsumers that isolates suspects. All functions in this
// file but RunTask require the client's mutex.
type suspectIsolation struct {
	pause *suspectPause // nil if there is none
	// hasTimedOut is set from the timeout of a pause until the client next settles a message.
	hasTimedOut bool
	// hasLastAttempt is set while the client's oldest lease, if it has one, is a last attempt.
	hasLastAttempt bool
	awaited        blockedConsumer // the partition whose suspect waits for the client
}

// A suspectPause lasts while the client has leases. It is also the event loop task of its timeout.
type suspectPause struct {
	all       *Queues
	consumers *clientConsumers
}

func (c *clientConsumers) hasLeases() bool {
	for _, cs := range c.list {
		if cs.leased > 0 {
			return true
		}
	}
	return false
}

// isPaused reports whether a suspect keeps the client from receiving other messages. That includes
// the time in which a waiting suspect returns from a leader on another node. The receiver may be
// nil.
func (c *clientConsumers) isPaused() bool {
	if c == nil {
		return false
	}
	if c.isolation.pause != nil && !c.hasLeases() {
		c.isolation.pause = nil
	}
	return c.isolation.pause != nil || c.reserved != nil && *c.reserved == c.isolation.awaited
}

// admitAlone reports whether d can be sent now, as far as its isolation is concerned. It begins a
// pause if d is a suspect. If it returns false, p is served again when d may be sent.
func (c *consumer) admitAlone(p *queues.Partition, d *partition.Delivery) bool {
	g := consumersOf(c.client)
	if g == nil {
		return true
	}
	x := &g.isolation
	if x.awaited.p == p {
		x.awaited = blockedConsumer{}
	}
	if x.hasLastAttempt && !g.hasLeases() { // its lease has expired, or was returned
		x.hasLastAttempt = false
	}
	switch {
	case d.Isolation == partition.NotIsolated:
		return true
	case x.hasLastAttempt:
		c.retryAfter(heldSuspectDelay)
		return false
	case d.Isolation == partition.PreferAlone && x.hasTimedOut:
		return true
	}
	pause, isAlone := &suspectPause{c.all, g}, !g.hasLeases()
	x.pause, x.hasLastAttempt = pause, isAlone && d.Isolation == partition.RequireAlone
	time.AfterFunc(maxSuspectPause, func() { c.all.b.Post(g.client, pause) }) // fires once
	if !isAlone {
		x.awaited = blockedConsumer{c, p}
		c.serveFirst(g, p)
	}
	return isAlone
}

// RunTask ends the pause, unless it has ended already.
func (p *suspectPause) RunTask(t *netpoll.Turn) {
	g := p.consumers
	g.client.Lock()
	defer g.client.Unlock()
	if g.isPaused() && g.isolation.pause == p {
		g.isolation.pause, g.isolation.hasTimedOut = nil, true
		g.scheduleFeed(p.all.worker(t))
	}
}
