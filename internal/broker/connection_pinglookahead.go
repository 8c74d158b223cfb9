package broker

import (
	"errors"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// When a client exceeds its publish rate limit, the broker delays processing its packets. A PINGREQ
// behind the delayed packets would go unanswered, so the client would close the connection and the
// delayed messages would be lost. To prevent this, the broker keeps reading, scans ahead for
// PINGREQs and answers them early.
//
// The broker buffers at most maxLookahead bytes, and cannot see pings beyond that buffer. If the
// buffer filled up at least half the keep alive ago, the response to such a ping may be overdue. To
// reach the ping sooner, the broker then stops delaying QoS 0 messages that exceed the rate limit,
// and rejects them instead. It does so until it has read all input. QoS 1 and 2 messages are not
// rejected, because the client limits how many it has in flight.
//
// Other pauses, such as for a slow disk or peer, are usually short. If such a pause lasts for half
// the keep alive, the broker scans ahead in the same way.

// maxLookahead is the number of bytes buffered for a paused connection, in addition to one packet.
const maxLookahead = 1 << 20

// pingLookahead tracks the search for PINGREQs among the unread packets of a throttled connection.
type pingLookahead struct {
	scanned int // bytes scanned, counted from the first unconsumed byte
	pings   int // PINGREQs answered early and not yet consumed
	// The since field is the awake time at which the lookahead buffer filled up. It is reset to 0
	// once all input has been read.
	since          int64
	checkScheduled bool // a call to checkPause is scheduled
	longPause      bool // reading has been paused for half the keep alive
}

// watchPause schedules checkPause to run after half the keep alive.
func (c *Connection) watchPause() {
	if c.keepAlive() == 0 || c.ensureRare().lookahead.checkScheduled {
		return
	}
	c.rare.lookahead.checkScheduled = true
	c.b.pauseChecks.add(c, c.b.Now()+c.halfKeepAlive().Milliseconds(), c.halfKeepAlive())
}

// pauseCheckMillis is the period within which the checks of pauses share a timer.
const pauseCheckMillis = 50

// pauseChecks holds the connections whose checkPause is scheduled. An overloaded node pauses most
// of its clients, and the runtime scans all of its timers whenever one of them moves.
type pauseChecks struct {
	mu       sync.Mutex
	byPeriod map[int64][]*Connection // guarded by mu
}

// add schedules the check of c for the given node time, which is wait from now.
func (p *pauseChecks) add(c *Connection, at int64, wait time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	period := at / pauseCheckMillis
	if p.byPeriod[period] == nil {
		if p.byPeriod == nil {
			p.byPeriod = map[int64][]*Connection{}
		}
		time.AfterFunc(wait, func() { // fires once
			for _, c := range p.take(period) {
				c.do(c.checkPause)
			}
		})
	}
	p.byPeriod[period] = append(p.byPeriod[period], c)
}

func (p *pauseChecks) take(period int64) []*Connection {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer delete(p.byPeriod, period)
	return p.byPeriod[period]
}

// checkPause starts scanning ahead for pings if reading is still paused.
func (c *Connection) checkPause(*netpoll.Turn) {
	c.rare.lookahead.checkScheduled = false
	if c.state == connLive && c.pauseReasons&^stopRate != 0 && !c.rare.isStopped {
		c.rare.lookahead.longPause = true
		c.conn.LookAhead()
	}
}

// scanForPings answers the PINGREQs in b[used:], the input that a paused connection has not
// consumed.
func (c *Connection) scanForPings(w *Worker, b []byte, used int) {
	if c.rare == nil || c.rare.quota == nil && c.rare.lookahead == (pingLookahead{}) {
		return
	}
	a, now := &c.rare.lookahead, w.turn.Awake()
	a.scanned = max(0, a.scanned-used)
	if used == len(b) && used < maxLookahead/32 { // all input received so far has been consumed
		a.since = 0
	}
	if c.pauseReasons != stopRate && !a.longPause || c.state != connLive {
		return
	}
	rest := b[used:]
	for {
		h, ok, err := mqtt.ParseHeader(rest[a.scanned:])
		if end := a.scanned + int(h.Len()); err != nil || !ok || end > len(rest) {
			break
		} else {
			a.scanned = end
		}
		if h.Type == mqtt.PINGREQ {
			a.pings++
			c.sendPingresp(w)
		}
	}
	if len(rest) <= maxLookahead && !c.b.memoryPressure.Load() {
		return
	}
	c.conn.Pause()
	if c.pauseReasons == stopRate && a.since == 0 && c.keepAlive() > 0 {
		a.since = now
		time.AfterFunc(c.halfKeepAlive(), func() { c.Post((*resumeAfterQuota)(c)) })
	}
}

func (c *Connection) halfKeepAlive() time.Duration {
	return time.Duration(c.keepAlive()) * time.Second / 2
}

// overdue reports whether the lookahead buffer filled up at least half the keep alive ago. A
// PINGREQ beyond the buffer may have been unanswered for that long.
func (l *pingLookahead) overdue(c *Connection, now int64) bool {
	return l.since != 0 && now-l.since >= c.halfKeepAlive().Milliseconds()
}

// errTooFast rejects a QoS 0 message that exceeds the client's rate limit.
var errTooFast = errors.New("broker: publish rate limit exceeded")
