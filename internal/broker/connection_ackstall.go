package broker

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/protocol/session"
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

	// held is the client's oldest unacknowledged message from the backlog of a shared subscription.
	// heldSince is when that message was first seen, in the same unit as first.
	held      session.LeaseID
	heldSince int64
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
	since := client.sess.StalledSince()
	inflight, waiting := client.sess.Outgoing()
	var held session.LeaseID
	var group string
	if g := client.Consumers(); g != nil {
		held, group = g.OldestBacklogMessage()
	}
	client.mu.Unlock()
	if held.Token != 0 && c.checkHeldMessage(w, held, group) {
		return true
	}
	if since == 0 {
		return false
	}
	x, now := &c.ensureRare().acks, w.turn.Awake()
	if x.since != since {
		x.since, x.first = since, now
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

// memberAckTimeout returns the acknowledgement timeout for a message from the backlog of a shared
// subscription, or 0 if there is none. It also returns the name of the setting that applies.
func (l *Limits) memberAckTimeout() (limit time.Duration, setting string) {
	if l.AckTimeout > 0 && (l.GroupAckTimeout == 0 || l.AckTimeout < l.GroupAckTimeout) {
		return l.AckTimeout, "limits.ack_timeout"
	}
	return l.GroupAckTimeout, "limits.group_ack_timeout"
}

// checkHeldMessage is like checkAckStall for the client's oldest unacknowledged message from the
// backlog of a shared subscription. While the client holds that message, no other member of the
// group can process it. The result is true if the connection is being closed.
func (c *Connection) checkHeldMessage(w *Worker, held session.LeaseID, group string) bool {
	x, now := &c.ensureRare().acks, w.turn.Awake()
	if x.held != held {
		x.held, x.heldSince = held, now
	}
	age := milliseconds(now - x.heldSince)
	limit, setting := c.b.limits.Load().memberAckTimeout()
	ends := limit > 0 && age >= limit
	if ends || age >= max(ackStallWarnAfter, limit/2) {
		why := fmt.Sprintf("it holds a message of %s", c.client.tenant().LocalFilter(group))
		c.recordRefusal(w, insight.NotAcknowledged, c.client.id(), mqtt.ReceiveMaximumExceeded, false, "detail", why)
	}
	if ends {
		reason := nameSetting("the client did not acknowledge a message of its shared subscription in time", setting, limit)
		c.whenPublisherStopped(w, func(w *Worker) { c.closeWithReason(w, mqtt.QuotaExceeded, reason, "") })
	}
	return ends
}

// checksPerAckTimeout is how often a connection is checked within an acknowledgement timeout. Both
// the detection of a stall and the disconnect can be late by one check interval.
const checksPerAckTimeout = 4

// nextCheckDelay returns the milliseconds until the connection's timer should fire, for either the
// keep alive or the acknowledgement stall check. keepAliveLeft is the time until the keep alive
// timeout in milliseconds, or 0 if there is none.
func (c *Connection) nextCheckDelay(keepAliveLeft int64) int64 {
	delay := keepAliveLeft
	if keepAliveLeft == 0 || c.client.sess.Load() > 0 {
		delay = min(cmp.Or(delay, math.MaxInt64), ackStallCheckInterval.Milliseconds())
	}
	// A message from a backlog can arrive at any time, so check this often even if nothing is in
	// flight now.
	if limit, _ := c.b.limits.Load().memberAckTimeout(); limit > 0 {
		delay = min(delay, max(1, limit.Milliseconds()/checksPerAckTimeout))
	}
	return delay
}
