package broker

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// Some clients lose messages that they were sent and never acknowledge them: Telegraf, when its
// buffer is full. Each takes a place of the window for good, and with the last one the client is
// connected, answers pings, and hears nothing more. Only a new connection, on which all of them are
// sent again, helps.

const (
	stuckFor  = 5 * time.Minute // until operators are told
	stuckLook = time.Minute     // between two looks at a client that has something to acknowledge
)

// ackStall tracks how long a client has acknowledged nothing although its window is full and more
// messages wait.
type ackStall struct {
	since int64 // the session's answer: another one begins anew
	first int64 // when that was seen, in time awake: who could not be heard was not silent
}

// stuck tells whether the connection was ended because its client has acknowledged nothing for too
// long, and tells operators before.
func (c *Connection) stuck(w *Worker) bool {
	client := c.client
	if client.sess.Load() == 0 {
		return false
	}
	client.mu.Lock()
	since := client.sess.Stuck()
	inflight, waiting := client.sess.Outgoing()
	client.mu.Unlock()
	if since == 0 {
		return false
	}
	x, now := &c.rest().acks, w.turn.Awake()
	if x.since != since {
		*x = ackStall{since, now}
	}
	quiet, most := milliseconds(now-x.first), c.b.limits.Load().AckTimeout
	ends := most > 0 && quiet >= most
	if ends || quiet >= stuckFor {
		why := fmt.Sprintf("%d messages that it was sent, while %d wait", inflight, waiting)
		c.refused(w, NotAcknowledged, client.id(), mqtt.ReceiveMaximumExceeded, false, "detail", why)
	}
	if ends {
		c.quit(w, mqtt.QuotaExceeded, "nothing was acknowledged for "+most.String()+", and messages wait", "")
	}
	return ends
}

// nextLook is when to look at a client again that may be silent for so many milliseconds, 0 for
// ever.
func (c *Connection) nextLook(silence int64) int64 {
	if silence > 0 && c.client.sess.Load() == 0 {
		return silence
	}
	look := stuckLook
	if most := c.b.limits.Load().AckTimeout; most > 0 {
		look = min(look, most)
	}
	if silence == 0 {
		return look.Milliseconds()
	}
	return min(silence, look.Milliseconds())
}
