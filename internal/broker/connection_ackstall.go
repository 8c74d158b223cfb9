package broker

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/mqtt"
)

// Some clients discard messages without acknowledging them; Telegraf does so when its buffer is
// full. Each such message stays in the in-flight window permanently. Once the window is full, the
// client stays connected and keeps sending pings, but receives no more messages. Only a reconnect
// helps, because the broker then redelivers the in-flight messages.

const (
	// ackStallWarnAfter is how long acknowledgements must stall before the client is reported to
	// operators.
	ackStallWarnAfter     = 5 * time.Minute
	ackStallCheckInterval = time.Minute // how often a client with pending messages is checked
)

// ackStall tracks how long a client has sent no acknowledgement although its in-flight window is
// full and more messages are queued.
type ackStall struct {
	since int64 // start time reported by the session; a new value means a new stall
	first int64 // when the stall was first seen, in milliseconds of awake time (see Broker.awake)
}

// checkAckStall checks whether the client has stopped sending acknowledgements. It reports a long
// stall to operators, and closes the connection once the stall exceeds AckTimeout. It returns true
// if it closed the connection.
func (c *Connection) checkAckStall(w *Worker) bool {
	client := c.client
	if client.sess.Load() == 0 {
		return false
	}
	client.mu.Lock()
	since := client.sess.StalledSince(client.Consumers() != nil && client.Consumers().HoldsBacklogMessages())
	inflight, waiting := client.sess.Outgoing()
	client.mu.Unlock()
	if since == 0 {
		return false
	}
	x, now := &c.ensureRare().acks, w.turn.Awake()
	if x.since != since {
		*x = ackStall{since, now}
	}
	quiet, limit := milliseconds(now-x.first), c.b.limits.Load().AckTimeout
	ends := limit > 0 && quiet >= limit
	if ends || quiet >= ackStallWarnAfter {
		why := fmt.Sprintf("%d messages are in flight and %d more are queued", inflight, waiting)
		c.recordRefusal(w, insight.NotAcknowledged, client.id(), mqtt.ReceiveMaximumExceeded, false, "detail", why)
	}
	if ends {
		reason := nameSetting("the client did not acknowledge its in-flight messages in time while more messages were queued", "limits.ack_timeout", limit)
		c.whenPublisherStopped(w, func(w *Worker) { c.closeWithReason(w, mqtt.QuotaExceeded, reason, "") })
	}
	return ends
}

// nextCheckDelay returns the milliseconds until the connection's timer should fire, for either the
// keep alive or the acknowledgement stall check. keepAliveLeft is the time until the keep alive
// timeout in milliseconds, or 0 if there is none.
func (c *Connection) nextCheckDelay(keepAliveLeft int64) int64 {
	if keepAliveLeft > 0 && c.client.sess.Load() == 0 {
		return keepAliveLeft
	}
	look := ackStallCheckInterval
	if limit := c.b.limits.Load().AckTimeout; limit > 0 {
		look = min(look, limit)
	}
	if keepAliveLeft == 0 {
		return look.Milliseconds()
	}
	return min(keepAliveLeft, look.Milliseconds())
}
