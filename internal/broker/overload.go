package broker

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Overload makes new connections and background work yield to the traffic of connected clients. See
// docs/design/overload.md. It is safe for concurrent use.
type Overload struct {
	b       *Broker
	pacer   *fairshare.Pacer
	loops   []loopProbe // by index
	raftLag atomic.Pointer[func() time.Duration]
	waits   []loopWaits // by index
	// sessionsBehindAt is when a node last was behind with a session, and announcedAt when this
	// node was. Both are node times.
	sessionsBehindAt, announcedAt atomic.Int64
}

const (
	// waitingConnectBytes is the memory of a waiting CONNECT, in addition to its packet.
	waitingConnectBytes = 2 << 10
	// maxWaitingConnectBytes applies to all of them on a node without a memory limit.
	maxWaitingConnectBytes = 1 << 30
	// slowFailoverCores makes a few clients exceed the pacer's rates; see Options.SlowFailover.
	slowFailoverCores = 0.02
)

func (o *Overload) init(b *Broker) {
	o.b = b
	o.loops, o.waits = make([]loopProbe, len(b.loops)), make([]loopWaits, len(b.loops))
	cores := float64(len(b.loops))
	if b.o.SlowFailover > 0 {
		cores = slowFailoverCores
	}
	o.pacer = fairshare.NewPacer(cores, cmp.Or(b.o.MemoryLimit/8, maxWaitingConnectBytes), o.Lag)
}

// WatchRaft adds the lag of the Raft workers to the measurements. lag must not block.
func (o *Overload) WatchRaft(lag func() time.Duration) { o.raftLag.Store(&lag) }

// Stats returns the lag and the work that is waiting.
func (o *Overload) Stats() fairshare.PacerStats { return o.pacer.Stats() }

// loopWaits describes the publishers in the waiting lines of one event loop.
type loopWaits struct {
	mu        sync.Mutex
	stats     PublisherWaits
	changedAt int64 // awake time up to which stats counts
}

// PublisherWaits describes the publishers that wait because the broker is behind.
type PublisherWaits struct {
	Waiting int           // publishers that wait now
	Count   uint64        // waits that have begun
	Time    time.Duration // sum of the time that all publishers have waited
}

// advance counts the time up to now. The caller must hold l.mu.
func (l *loopWaits) advance(now int64) {
	if now > l.changedAt {
		l.stats.Time += time.Duration(l.stats.Waiting) * milliseconds(now-l.changedAt)
		l.changedAt = now
	}
}

// noteWaiting counts a publisher that has joined (1) or left (-1) a line of w.
func (o *Overload) noteWaiting(w *Worker, delta int) {
	l := &o.waits[w.index]
	l.mu.Lock()
	defer l.mu.Unlock()
	l.advance(w.turn.Awake())
	l.stats.Waiting += delta
	l.stats.Count += uint64(max(0, delta))
}

// PublisherWaits returns the totals since the broker started.
func (o *Overload) PublisherWaits() (sum PublisherWaits) {
	for i := range o.waits {
		l := &o.waits[i]
		l.mu.Lock()
		l.advance(o.b.awake())
		sum = PublisherWaits{sum.Waiting + l.stats.Waiting, sum.Count + l.stats.Count, sum.Time + l.stats.Time}
		l.mu.Unlock()
	}
	return sum
}

// loopProbe is a task that measures the lag of an event loop.
type loopProbe struct{ fairshare.Probe }

func (p *loopProbe) RunTask(*netpoll.Turn) { p.Finish() }

// LocalLag returns how long work has recently waited on this node. Each call starts a measurement
// for the next one.
func (o *Overload) LocalLag() (lag time.Duration) {
	for i := range o.loops {
		p := &o.loops[i]
		lag = max(lag, p.Lag(func() { o.b.loops[i].Post(p) }))
	}
	raftLag := o.raftLag.Load()
	if raftLag == nil { // the node is starting
		return lag
	}
	if store := o.b.sessions; store != nil && (store.Pending() > maxPending/2 || store.IsCongested()) {
		lag = max(lag, fairshare.OverloadDelay)
	}
	return max(lag, (*raftLag)())
}

// Lag is like LocalLag, and includes the peers and the links to them.
func (o *Overload) Lag() time.Duration {
	if o.b.peers == nil {
		return o.LocalLag()
	}
	return max(o.LocalLag(), o.b.peers.Lag())
}

// DeliveryLag is like Lag, and includes the time that an acknowledgement waits to be read.
func (o *Overload) DeliveryLag() time.Duration {
	lag := o.Lag()
	for _, l := range o.b.loops {
		lag = max(lag, l.InputDelay())
	}
	return lag
}

// pacedConnect is a CONNECT that waits for the pacer.
type pacedConnect struct {
	h        *handshake
	waiter   *fairshare.Waiter
	deadline int64 // in awake time
	hasInput bool  // reading is paused, so a close would go unnoticed
}

var errOverloaded = &authUnavailableError{"the node is overloaded, and too many clients are waiting to connect"}

// awaitCapacity waits until the cluster can accept a client without delaying the connected ones.
func (h *handshake) awaitCapacity(w *Worker) (err error) {
	c, pacer := h.c, w.b.Overload.pacer
	if pacer.TryConnect() {
		return nil
	}
	p := &pacedConnect{deadline: w.turn.Awake() + fairshare.MaxQueueTime.Milliseconds()}
	p.waiter, err = pacer.EnqueueConnect(fairshare.Origin(c.conn.RemoteAddr()), waitingConnectBytes+len(h.body), func() { c.Post(p) })
	if err != nil {
		return errOverloaded
	}
	p.h = h.wait(stepReview)
	p.h.paced = p
	c.conn.SetAlarm(connectGracePeriod)
	c.conn.WatchForClose()
	return nil
}

// pacedConnect returns nil unless the connection waits for the pacer.
func (c *Connection) pacedConnect() *pacedConnect {
	if c.rare == nil || c.rare.handshake == nil {
		return nil
	}
	return c.rare.handshake.paced
}

// RunTask continues the handshake.
func (p *pacedConnect) RunTask(t *netpoll.Turn) { p.end(p.h.c.b.worker(t), nil) }

// checkDeadline refuses a client that may have given up. Its CONNECT could otherwise take over the
// connection that it has made since.
func (p *pacedConnect) checkDeadline(w *Worker) {
	if p.hasInput || w.turn.Awake() >= p.deadline {
		p.cancel()
		p.end(w, errOverloaded)
		return
	}
	p.h.c.conn.SetAlarm(connectGracePeriod)
}

func (p *pacedConnect) cancel() { p.h.c.b.Overload.pacer.Cancel(p.waiter) }

func (p *pacedConnect) end(w *Worker, err error) {
	h := p.h
	if !h.isWaiting() {
		return
	}
	h.paced = nil
	h.c.conn.SetAlarm(connectGracePeriod)
	h.resume(w, err)
}
