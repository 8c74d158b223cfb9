package broker

import (
	"time"

	"github.com/millrace-mq/millrace/internal/netpoll"
)

// Reasons not to read a link, bits of link.stops.
const (
	StopAnswer   = 1 << iota // what it sent last must be answered before anything else
	StopThrottle             // the loop has too much under way
	stopStored               // too much is on its way to the disk
	stopQuota                // it has used up our Receive Maximum, and we owe it acknowledgements
	stopQuantum              // it has had its turn, and others have theirs
	StopPeers                // another node that is to have its messages does not keep up
	stopRate                 // it publishes more than its quota has
)

// PauseReading stops to read the link; proceed goes on, on its loop.
func (c *Connection) PauseReading(why uint8) bool {
	if c.stops&why != 0 {
		return false
	}
	was := c.stops
	c.stops |= why
	switch {
	case c.stops == stopRate:
		c.conn.Hear()
	case was&^stopRate == 0:
		if c.conn.Pause(); why != stopQuantum {
			c.watchPause()
		}
	}
	if was == 0 {
		c.parts = ^c.parts // whatever is read next shows that the client is there
	}
	return true
}

func (c *Connection) ResumeReading(why uint8) {
	if c.stops&why == 0 {
		return
	}
	if c.stops &^= why; c.stops&^stopRate == 0 && c.rare != nil {
		c.rare.ahead.long = false
	}
	switch c.stops {
	case 0:
		c.conn.Resume()
	case stopRate:
		c.conn.Hear()
	}
}

// maxPending is the number of bytes on their way to the disk from which publishers are not read.
const maxPending = 32 << 20

// relief is the time between two looks whether less is on its way there.
const relief = 5 * time.Millisecond

// throttleStored stops to read a publisher while too much is on its way to the disk.
func (w *Worker) throttleStored(l *Connection) {
	if w.b.sessions.Pending() < maxPending || l.stops&stopStored != 0 || l.state != linkLive {
		return
	}
	l.PauseReading(stopStored)
	if w.slow = append(w.slow, l); len(w.slow) == 1 {
		w.turn.Loop().Do(w.b.resumeStored)
	}
}

// resumeStored goes on reading the publishers of a loop when less is on its way to the disk,
// whoever has published that.
func (b *Broker) resumeStored(t *netpoll.Turn) {
	if b.sessions.Pending() > maxPending/2 {
		loop := t.Loop()
		time.AfterFunc(relief, func() { loop.Do(b.resumeStored) }) // ends with the loop
		return
	}
	w := b.worker(t)
	for _, l := range w.slow {
		l.ResumeReading(stopStored)
	}
	clear(w.slow)
	w.slow = w.slow[:0]
}

// acknowledged follows whatever may have let acknowledgements leave: a client that sent more than
// our Receive Maximum allows was not read meanwhile (session.ErrQuota), and is read again. The
// caller holds c.mu.
func (w *Worker) acknowledged(c *Client) {
	if !c.sess.QuotaAgain() || c.link == nil {
		return
	}
	if loop := c.link.conn.Loop(); loop == w.turn.Loop() {
		c.link.ResumeReading(stopQuota)
	} else {
		loop.Post((*resumeAfterAcks)(c.link))
	}
}

// resumeAfterAcks is mail that resumes reading a connection which had used up our Receive Maximum.
type resumeAfterAcks Connection

func (m *resumeAfterAcks) Mail(*netpoll.Turn) { (*Connection)(m).ResumeReading(stopQuota) }

// What one connection sent at once may lead to any amount of work: a read brings hundreds of
// messages, and each may have a hundred thousand receivers. So a link has a quantum of it, and then
// gives way until the others have had their turn.
const (
	// quantum is how long a link's packets are taken in a row while others wait.
	quantum = 10 * time.Millisecond
	// quantumStep is the work, in receivers and nodes of the router, after which the clock is
	// looked at: about a millisecond.
	quantumStep = 16 << 10
	// quantumMail bounds the receivers that other loops serve, whose time this one's clock does not
	// see.
	quantumMail = 256 << 10
)

// connectionWorkMeter measures the work that a worker has done for the connection that it is
// reading.
type connectionWorkMeter struct {
	packets int // that were taken
	work    int // since the clock was looked at
	total   int
	started time.Time // when it was looked at first
}

// spent tells whether the quantum is over. It reads the clock only after much work.
func (e *connectionWorkMeter) spent() bool {
	if e.work < quantumStep {
		return false
	}
	e.total += e.work
	e.work = 0
	now := time.Now()
	if e.started.IsZero() {
		e.started = now
	}
	return now.Sub(e.started) >= quantum || e.total >= quantumMail
}

// giveWay stops to read the link until every loop that it has mailed work to has done that, and
// this one has looked after others.
func (c *Connection) giveWay(w *Worker) {
	c.PauseReading(stopQuantum)
	w.turn.Loop().Post(&crossLoopBarrier{l: c})
}

// crossLoopBarrier visits each loop behind the mail that is already under way, and then resumes the
// connection.
type crossLoopBarrier struct {
	l    *Connection
	next int // loop to visit
}

func (m *crossLoopBarrier) Mail(t *netpoll.Turn) {
	b, own := m.l.b, m.l.conn.Loop()
	for m.next < len(b.loops) {
		to := m.next
		m.next++
		if to != own.Index() && b.lane(own.Index(), to).Load() > 0 {
			b.loops[to].Post(m)
			return
		}
	}
	if t.Loop() != own {
		own.Post(m)
		return
	}
	m.l.ResumeReading(stopQuantum)
}
