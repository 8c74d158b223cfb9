package broker

import (
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Reasons to pause reading from a connection. Each is a bit in Connection.pauseReasons.
const (
	StopAnswer = 1 << iota // the last packet must be answered before the next is read
	stopIntake             // the connection is in a WaitingLine
	stopStored             // too many bytes are waiting to be written to the session store
	stopQuota              // acknowledgements must be sent first; see session.ErrQuota
	// stopQuantum means that the connection has used up its share of work (see quantum), or is
	// waiting for a broadcast pass that holds its messages.
	stopQuantum
	StopPeers   // back pressure from a peer that receives the client's messages
	stopRate    // the client exceeds its publish rate limit
	stopLeaving // the connection is about to close, or its session is about to move
)

// PauseReading pauses reading from the connection until ResumeReading is called with the same
// reason. It returns false if reading was already paused for that reason. Both methods must be
// called on the connection's event loop.
func (c *Connection) PauseReading(why uint8) bool {
	if c.pauseReasons&why != 0 || c.tracking == replaced || c.tracking == publishing && c.rare.isStopped {
		return false
	}
	was := c.pauseReasons
	c.pauseReasons |= why
	switch {
	case c.pauseReasons == stopRate:
		c.conn.LookAhead()
	case was&^stopRate == 0:
		c.conn.Pause()
		c.watchPause()
	}
	if was == 0 {
		c.parts = ^c.parts // makes the next read count as keep alive activity
	}
	return true
}

// IsPaused reports whether the connection's input is left unread. It may be called from any
// goroutine.
func (c *Connection) IsPaused() bool { return c.conn.IsPaused() }

func (c *Connection) ResumeReading(why uint8) {
	if c.pauseReasons&why == 0 {
		return
	}
	if why == StopAnswer && c.rare != nil && c.rare.lookup != nil {
		c.rare.lookup.ownsPause = true // a review has begun a lookup in the meantime
		return
	}
	c.pauseReasons &^= why
	if c.pauseReasons&^stopRate == 0 && c.rare != nil {
		c.rare.lookahead.longPause = false
	}
	switch {
	// A stopped publisher must not resume the socket, which may have another reader.
	case c.tracking == publishing && c.rare.isStopped:
	case c.tracking == publishing && c.pauseReasons == 0:
		c.rare.tracker.resumeInput()
	case c.pauseReasons == 0:
		c.conn.Resume()
	case c.pauseReasons == stopRate:
		c.conn.LookAhead()
	}
}

// maxPending limits the uncommitted bytes in the session store. When the limit is reached, reading
// from publishers is paused.
const maxPending = 32 << 20

// storePollInterval is how often an event loop with paused publishers checks whether the session
// store has caught up.
const storePollInterval = 5 * time.Millisecond

// throttleStored pauses reading from a publisher if the session store has maxPending or more
// uncommitted bytes.
func (w *Worker) throttleStored(connection *Connection) {
	if w.b.sessions == nil || w.b.sessions.Pending() < maxPending || connection.pauseReasons&stopStored != 0 || connection.state != connLive {
		return
	}
	connection.PauseReading(stopStored)
	w.slow = append(w.slow, connection)
	if len(w.slow) == 1 {
		w.turn.Loop().Do(w.b.resumeStored)
	}
}

// resumeStored resumes reading from the event loop's paused publishers once the uncommitted bytes
// in the session store have fallen to half of maxPending. It polls instead of waiting for the
// paused publishers' own commits, because the uncommitted bytes may belong to other publishers.
func (b *Broker) resumeStored(t *netpoll.Turn) {
	if b.sessions.Pending() > maxPending/2 {
		loop := t.Loop()
		// Polling stops when the event loop stops.
		time.AfterFunc(storePollInterval, func() { loop.Do(b.resumeStored) })
		return
	}
	w := b.worker(t)
	for _, connection := range w.slow {
		connection.ResumeReading(stopStored)
	}
	clear(w.slow)
	w.slow = w.slow[:0]
}

// resumeIfBelowReceiveMax resumes reading from a client that was paused for exceeding the server's
// Receive Maximum (session.ErrQuota), if the client is below that limit again. Call this method
// after any step that may have sent acknowledgements. The caller must hold c.mu.
func (w *Worker) resumeIfBelowReceiveMax(c *Client) {
	if !c.sess.QuotaRestored() || c.activeConn == nil {
		return
	}
	if loop := c.activeConn.conn.Loop(); loop == w.turn.Loop() {
		c.activeConn.ResumeReading(stopQuota)
	} else {
		loop.Post((*resumeAfterAcks)(c.activeConn))
	}
}

// resumeAfterAcks is a task that resumes reading from a connection that had reached the server's
// Receive Maximum.
type resumeAfterAcks Connection

func (a *resumeAfterAcks) RunTask(*netpoll.Turn) { (*Connection)(a).ResumeReading(stopQuota) }

// quantum is how much work one connection's packets may cause before the connection yields to the
// others on its event loop. Work is counted in subscribers and router nodes visited, and one
// quantum takes about a millisecond. A single read can cause far more work, because it may contain
// thousands of messages.
const quantum = 32 << 10

// connectionWorkMeter measures the work that a worker has done for the connection that it is
// reading.
type connectionWorkMeter struct {
	isMember          bool // checkMembership has succeeded during this read
	usesInboundWindow bool // a QoS 1 or 2 PUBLISH was handled in this read

	packets int // packets handled
	work    int // see quantum
	unread  int // bytes from the start of the current packet
}

// yield pauses reading until the event loop has served its other connections.
func (c *Connection) yield(w *Worker) {
	if c.PauseReading(stopQuantum) {
		w.turn.Loop().StartJob((*resumeAfterYield)(c))
	}
}

// readLastPackets processes the pending input of a connection that is about to end. Reading is
// not paused for broadcasts, the intake or the order of publishes during this call, because that
// would lose the unread messages and any DISCONNECT.
func (c *Connection) readLastPackets(w *Worker) {
	w.closing = c
	c.ResumeReading(stopQuantum)
	c.ResumeReading(stopIntake)
	if c.rare != nil && c.rare.awaitsOrder {
		c.ResumeReading(stopQuota)
	}
	c.conn.ReadNow()
	w.closing = nil
}

// ReadLastInput implements netpoll.LastInputHandler.
func (c *Connection) ReadLastInput(t *netpoll.Turn) { c.readLastPackets(c.b.worker(t)) }

// resumeAfterYield resumes reading from a connection that was paused with stopQuantum.
type resumeAfterYield Connection

// RunTask implements netpoll.Task.
func (r *resumeAfterYield) RunTask(*netpoll.Turn) { (*Connection)(r).ResumeReading(stopQuantum) }

// RunStep implements netpoll.Job. It resumes reading, and deducts the cost of the connection's next
// quantum from the turn's budget.
func (r *resumeAfterYield) RunStep(t *netpoll.Turn) bool {
	r.RunTask(t)
	t.Spend(netpoll.DefaultTurnBudget)
	return true
}
