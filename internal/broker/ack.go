package broker

import (
	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

func isAck(t mqtt.Type) bool { return mqtt.PUBACK <= t && t <= mqtt.PUBCOMP }

// onAck handles a PUBACK, PUBREC, PUBREL or PUBCOMP. A completed delivery frees space in the
// client's in-flight window. onAck does not fill that space with queued messages. pumpAfterAcks
// does so later, after the other acknowledgements from the same network read have been handled.
func (c *Connection) onAck(w *Worker, h mqtt.Header, body []byte) error {
	a := &w.ack
	a.Type = h.Type
	if err := a.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	client := c.client
	client.mu.Lock()
	done, err := c.applyAck(w, a)
	client.mu.Unlock()
	if err != nil {
		return err
	}
	if w.traced() && (done || a.Code.IsError()) {
		w.traceEvent(c, insight.TraceEvent{What: "acknowledged", Client: client.id(), ID: a.PacketID, Code: a.Code})
	}
	w.afterAcks()
	return nil
}

// handleAckBatch handles the consecutive acknowledgements at the start of b under a single lock,
// and returns the number of bytes consumed. It stops at the first packet whose body contains
// anything besides a packet identifier.
func (c *Connection) handleAckBatch(w *Worker, b []byte) (used int) {
	a := &w.ack
	if w.traced() || !a.DecodeShort(b) {
		return 0
	}
	b = b[:min(len(b), burstMessages*mqtt.ShortAckSize)]
	c.client.mu.Lock()
	for more := true; more; more = a.DecodeShort(b[used:]) {
		c.trackInput(w, b[used:used+mqtt.ShortAckSize])
		if _, err := c.applyAck(w, a); err != nil {
			break // no state has changed; onAck will reject this packet
		}
		used += mqtt.ShortAckSize
	}
	c.client.mu.Unlock()
	w.work.packets += used / mqtt.ShortAckSize
	w.afterAcks()
	return used
}

// afterAcks does the follow-up work for acknowledgements that have been handled, such as reporting
// acknowledged messages to the durable queues that they came from. The caller must not hold the
// client's mutex.
func (w *Worker) afterAcks() {
	if w.b.sessions != nil {
		w.MarkDirty()
	}
	for _, settled := range w.leases {
		settled.Source.(QueueLeaseSource).Settled(w, settled)
	}
	clear(w.leases)
	w.leases = w.leases[:0]
}

// pumpAfterAcks sends queued messages if recent acknowledgements have freed slots in the in-flight
// window.
func (c *Connection) pumpAfterAcks(w *Worker) {
	if w.settled {
		w.settled = false
		if c.state == connLive {
			c.pump(w)
			c.sampleFlow(w)
		}
	}
}

// applyAck passes an acknowledgement to the session, sends any PUBREL or PUBCOMP in response, and
// reports whether the acknowledgement completed a delivery. The caller must hold the client's
// mutex, and must call afterAcks after releasing it.
func (c *Connection) applyAck(w *Worker, a *mqtt.Ack) (done bool, err error) {
	var settled session.SettledDelivery
	switch s := &c.client.sess; a.Type {
	case mqtt.PUBACK:
		settled, err = s.Puback(a.PacketID, a.Code)
	case mqtt.PUBREC:
		var answer session.Pubrel
		answer, settled, err = s.Pubrec(a.PacketID, a.Code)
		if err == nil && answer.Send {
			c.sendAckAfterCommit(w, mqtt.PUBREL, a.PacketID, answer.Code)
		}
	case mqtt.PUBREL:
		code := s.Pubrel(a.PacketID)
		if d := c.client.durable; d != nil && code == mqtt.Success {
			d.storePubrel(a.PacketID)
		}
		c.sendAckAfterCommit(w, mqtt.PUBCOMP, a.PacketID, code)
	default:
		settled, err = s.Pubcomp(a.PacketID, a.Code)
	}
	if !settled.Done {
		return false, err
	}
	if lessor, ok := settled.Source.(QueueLeaseSource); ok {
		if settled.Token != 0 {
			lessor.Settling(settled.Oldest, w.turn.Awake())
		}
		w.leases = append(w.leases, settled)
	}
	w.settled = true
	return true, nil
}

// pump sends the session's queued messages until the in-flight window or the outbound buffer is
// full. It then continues any replay from history and any delivery of retained messages.
func (c *Connection) pump(w *Worker) {
	client := c.client
	client.mu.Lock()
	if client.readRare().interrupted != nil {
		client.repeatGapNotices(w)
	}
	spared := 0
	if g := client.Consumers(); g != nil {
		spared = g.ShareWindow(w)
	}
	w.sendQueued(client, spared)
	if len(client.readRare().rewinding) > 0 {
		client.catchUp(w)
	}
	if d := client.durable; d != nil {
		d.readAhead(0)
		w.MarkDirty()
	}
	client.mu.Unlock()
	if r := client.readRare().replay; r != nil {
		r.advance(w, c)
	}
}

// sendQueued sends the session's queued messages until the outbound buffer or the in-flight window
// is full. spared is the number of window slots to leave free for the client's queue consumers. The
// caller must hold the client's mutex.
func (w *Worker) sendQueued(c *Client, spared int) {
	for now := w.turn.Now(); w.Ready(c) && (spared == 0 || c.sess.FreeLeaseWindow() > spared); {
		d, m, ok := c.sess.Next(now)
		if !ok {
			return
		}
		w.Send(c, m, &d)
	}
}

// UseSparedWindow sends the session's queued messages in the slots of the in-flight window that the
// client's queue consumers have not used. spared is the number of slots that must stay free. The
// caller must hold the client's mutex.
func (w *Worker) UseSparedWindow(c *Client, spared int) {
	if !c.sess.HasQueued() {
		return
	}
	w.sendQueued(c, spared)
	if d := c.durable; d != nil {
		d.readAhead(0)
		w.MarkDirty()
	}
}
