package broker

import (
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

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
	settled, err := c.settle(w, a)
	lessor, _ := settled.Source.(QueueLeaseSource)
	if lessor != nil && settled.Token != 0 {
		lessor.Settling(settled.Oldest, w.turn.Awake())
	}
	client.mu.Unlock()
	if err != nil {
		return err
	}
	if w.b.sessions != nil {
		w.MarkDirty()
	}
	if w.traced() && (settled.Done || a.Code.IsError()) {
		w.note(c, TraceEvent{What: "acknowledged", Client: client.id(), ID: a.PacketID, Code: a.Code})
	}
	if settled.Done {
		if lessor != nil {
			lessor.Settled(w, settled)
		}
		w.settled = true
	}
	return nil
}

// pumpSettled sends what the acknowledgements that were just taken have made room for.
func (c *Connection) pumpSettled(w *Worker) {
	if w.settled {
		if w.settled = false; c.state == linkLive {
			c.pump(w)
		}
	}
}

// settle tells the session, and answers. The caller holds the client's mutex.
func (c *Connection) settle(w *Worker, a *mqtt.Ack) (settled session.SettledDelivery, err error) {
	s := &c.client.sess
	switch a.Type {
	case mqtt.PUBACK:
		return s.Puback(a.PacketID, a.Code)
	case mqtt.PUBREC:
		var answer session.Pubrel
		answer, settled, err = s.Pubrec(a.PacketID, a.Code)
		if err == nil && answer.Send {
			c.sendSettled(w, mqtt.PUBREL, a.PacketID, answer.Code)
		}
		return settled, err
	case mqtt.PUBREL:
		code := s.Pubrel(a.PacketID)
		if d := c.client.durable; d != nil && code == mqtt.Success {
			d.free(a.PacketID)
		}
		c.sendSettled(w, mqtt.PUBCOMP, a.PacketID, code)
		return session.SettledDelivery{}, nil
	default:
		return s.Pubcomp(a.PacketID, a.Code)
	}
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
