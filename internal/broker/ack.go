package broker

import (
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

func isAck(t mqtt.Type) bool { return mqtt.PUBACK <= t && t <= mqtt.PUBCOMP }

// onAck takes one of the four acknowledgements. What one of them ends makes room for what waits,
// which is sent when those that came with it are taken too.
func (c *Connection) onAck(w *Worker, h mqtt.Header, body []byte) error {
	a := &w.ack
	a.Type = h.Type
	if err := a.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	client := c.client
	client.mu.Lock()
	done, err := c.settle(w, a)
	client.mu.Unlock()
	if err != nil {
		return err
	}
	if w.traced() && (done || a.Code.IsError()) {
		w.note(c, TraceEvent{What: "acknowledged", Client: client.id(), ID: a.PacketID, Code: a.Code})
	}
	w.afterAcks()
	return nil
}

// takeAcks takes the acknowledgements that b begins with under one lock, as far as they say no more
// than a packet identifier, and gives the number of their bytes.
func (c *Connection) takeAcks(w *Worker, b []byte) (used int) {
	a := &w.ack
	if w.traced() || !a.DecodeShort(b) {
		return 0
	}
	b = b[:min(len(b), burstMessages*mqtt.ShortAckSize)]
	c.client.mu.Lock()
	for more := true; more; more = a.DecodeShort(b[used:]) {
		if _, err := c.settle(w, a); err != nil {
			break // it has changed nothing, and is refused in its turn
		}
		used += mqtt.ShortAckSize
	}
	c.client.mu.Unlock()
	w.work.packets += used / mqtt.ShortAckSize
	w.afterAcks()
	return used
}

// afterAcks does what acknowledgements lead to once the client's mutex is free.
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

// pumpSettled sends what the acknowledgements that were just taken have made room for.
func (c *Connection) pumpSettled(w *Worker) {
	if w.settled {
		if w.settled = false; c.state == linkLive {
			c.pump(w)
		}
	}
}

// settle tells the session, answers, and says whether a delivery has ended. The caller holds the
// client's mutex, and calls afterAcks without it.
func (c *Connection) settle(w *Worker, a *mqtt.Ack) (done bool, err error) {
	var settled session.SettledDelivery
	switch s := &c.client.sess; a.Type {
	case mqtt.PUBACK:
		settled, err = s.Puback(a.PacketID, a.Code)
	case mqtt.PUBREC:
		var answer session.Pubrel
		answer, settled, err = s.Pubrec(a.PacketID, a.Code)
		if err == nil && answer.Send {
			c.sendSettled(w, mqtt.PUBREL, a.PacketID, answer.Code)
		}
	case mqtt.PUBREL:
		code := s.Pubrel(a.PacketID)
		if d := c.client.durable; d != nil && code == mqtt.Success {
			d.free(a.PacketID)
		}
		c.sendSettled(w, mqtt.PUBCOMP, a.PacketID, code)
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

// pump sends what waits in the session, as far as the client's window and its connection take
// it, and then goes on with the past and with retained messages.
func (c *Connection) pump(w *Worker) {
	client := c.client
	now := w.turn.Now()
	client.mu.Lock()
	for w.Ready(client) {
		d, m, ok := client.sess.Next(now)
		if !ok {
			break
		}
		w.Send(client, m, &d)
	}
	if g := client.Consumers(); g != nil {
		g.Room(w)
	}
	if len(client.has().rewinding) > 0 {
		client.catchUp(w)
	}
	if client.durable != nil {
		w.MarkDirty()
	}
	client.mu.Unlock()
	if r := client.has().replay; r != nil {
		r.goOn(w, c)
	}
}
