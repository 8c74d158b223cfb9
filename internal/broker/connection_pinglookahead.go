package broker

import (
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// A client that publishes more than its quota has is slowed down: its messages wait until they are
// paid for. Its PINGREQ lies behind them, and when that is not answered the client gives the
// connection up, and what waits is lost. So the link is read on meanwhile, and pings are answered
// ahead of what waits. That is bounded by heldMost. Beyond, the pings cannot be seen any more: when
// that has lasted for half the keep alive, messages of QoS 0 that are too many are refused until
// all that came has been read. A client has its own bound for those of QoS 1 and 2 that are not
// acknowledged.
//
// Whatever else a client is not read for, a slow disk or node, seldom lasts. When it has for half
// the keep alive, the link is read on in the same way.

// heldMost is how many bytes of a client wait for its quota, beside one packet.
const heldMost = 1 << 20

// pingLookahead tracks the search for PINGREQs among the unread packets of a throttled connection.
type pingLookahead struct {
	heard int   // bytes that were looked at, from the first unused one on
	pings int   // PINGREQs that were answered and not taken yet
	since int64 // since when pings may wait unseen, in time awake; 0: they do not
	timed bool  // it will be looked whether the link stands still
	long  bool  // it has for long
}

// watchPause has the link read on for its pings if it is not read for long.
func (c *Connection) watchPause() {
	if c.keepAlive() == 0 || c.rest().ahead.timed {
		return
	}
	c.rare.ahead.timed = true
	time.AfterFunc(c.halfKeepAlive(), func() { c.do(c.checkPause) })
}

// checkPause has the loop look ahead for pings if reading is still paused.
func (c *Connection) checkPause(*netpoll.Turn) {
	c.rare.ahead.timed = false
	if c.state == linkLive && c.stops&^(stopRate|stopQuantum) != 0 {
		c.rare.ahead.long = true
		c.conn.Hear()
	}
}

// hear looks at what waits behind the used bytes of b.
func (c *Connection) hear(w *Worker, b []byte, used int) {
	if c.rare == nil || c.rare.share == nil && c.rare.ahead == (pingLookahead{}) {
		return
	}
	a, now := &c.rare.ahead, w.turn.Awake()
	a.heard = max(0, a.heard-used)
	if used == len(b) && used < heldMost/32 { // all that has come
		a.since = 0
	}
	if c.stops != stopRate && !a.long || c.state != linkLive {
		return
	}
	rest := b[used:]
	for {
		h, ok, err := mqtt.ParseHeader(rest[a.heard:])
		if end := a.heard + int(h.Len()); err != nil || !ok || end > len(rest) {
			break
		} else {
			a.heard = end
		}
		if h.Type == mqtt.PINGREQ {
			a.pings++
			c.pong(w)
		}
	}
	if len(rest) <= heldMost && !c.b.short.Load() {
		return
	}
	c.conn.Pause()
	if c.stops == stopRate && a.since == 0 && c.keepAlive() > 0 {
		a.since = now
		time.AfterFunc(c.halfKeepAlive(), func() { c.Post((*resumeAfterQuota)(c)) })
	}
}

func (c *Connection) halfKeepAlive() time.Duration {
	return time.Duration(c.keepAlive()) * time.Second / 2
}

// overdue tells whether pings have waited for too long.
func (a *pingLookahead) overdue(c *Connection, now int64) bool {
	return a.since != 0 && now-a.since >= c.halfKeepAlive().Milliseconds()
}

// errTooFast refuses a message of QoS 0.
var errTooFast = errors.New("broker: more than the quota lets through")
