package broker

import (
	"fmt"
	"log/slog"

	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// onPublish takes a message of the client through its whole way: session, rights, retained
// store, subscribers, acknowledgement.
func (c *Connection) onPublish(w *Worker, h mqtt.Header, body []byte) error {
	p := &w.publish
	if err := p.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	client := c.client
	client.mu.Lock()
	in, err := client.sess.Publish(p)
	if in.Freed && client.durable != nil {
		client.durable.free(p.PacketID)
	}
	client.mu.Unlock()
	if err != nil {
		return err
	}
	if err := c.charge(w, p.QoS, int(h.Len())); err != nil {
		return c.decline(w, p, in.Ticket, err)
	}
	w.Count(PublishReceived0+Counter(p.QoS), 1)
	w.Count(PublishBytesReceived, len(p.Payload))
	if w.traced() {
		w.note(c, TraceEvent{What: "publish", Client: client.id(), Topic: string(p.Topic), QoS: p.QoS, ID: p.PacketID, Detail: fmt.Sprint(len(p.Payload), " bytes"), inbound: true})
	}
	return c.publish(w, p, in)
}

// publish takes a message that the session has let pass: to a queue by its name, or to subscribers
// and to the queues that capture it.
func (c *Connection) publish(w *Worker, packet *mqtt.Publish, in session.PublishVerdict) error {
	if in.Duplicate || in.Refuse != mqtt.Success {
		return c.acknowledge(w, packet, in.Ticket, session.PublishAck{Code: in.Refuse})
	}
	if err := topic.ValidateName(packet.Topic, w.b.limits.Load().MaxTopicLevels); err != nil {
		return &mqtt.Error{Code: mqtt.TopicNameInvalid, Reason: err.Error()}
	}
	if err := c.mayPublish(packet); err != nil {
		return c.decline(w, packet, in.Ticket, err)
	}
	if w.b.o.Tracer != nil && w.mayHaveSpan(packet) {
		return c.publishWithSpan(w, packet, in)
	}
	return c.publishOn(w, packet, in)
}

// publishOn takes on a message that its client may publish.
func (c *Connection) publishOn(w *Worker, packet *mqtt.Publish, in session.PublishVerdict) error {
	var err error
	p, to := c.received(w, packet), AckTarget{client: c.client, ticket: in.Ticket}
	if x := w.b.topTalkers.running.Load(); x != nil {
		x.count(w, c.client, p.m, true)
	}
	if w.b.ofQueue(packet.Topic) {
		p.m.Retain = false // a queue retains nothing
		if err = w.queues.Publish(c, p, &packet.Properties, to.into(c)); err != nil {
			return c.decline(w, packet, in.Ticket, err)
		}
		return nil
	}
	if p.m.Retain && w.b.needlessEcho(p.m) {
		return c.acknowledge(w, packet, in.Ticket, session.PublishAck{})
	}
	var capture QueueCapture
	if w.queues != nil {
		if capture, err = w.queues.Capture(p.m, &packet.Properties); err != nil {
			return c.decline(w, packet, in.Ticket, err)
		}
		p.captured = capture != nil
	}
	answer := c.accept(p, packet.PacketID)
	p.burst.follows = !answer.Code.IsError()
	unsaved := p.unsaved()
	stored := p.captured && !p.posted && !answer.Code.IsError()
	if stored {
		if unsaved != nil { // durable sessions have it as well
			to = to.Among(capture.Queues() + 1)
		}
		capture.Store(to.into(c))
		w.queues.Throttle(c)
	}
	if c.ackWhenSaved(p, unsaved, to, answer) || stored {
		return nil
	}
	return c.acknowledge(w, packet, in.Ticket, answer)
}

// received puts the message of a PUBLISH on its way. Nothing is copied but its properties: those
// that are passed on, as they are sent.
func (c *Connection) received(w *Worker, packet *mqtt.Publish) *Publication {
	m := &w.inbound
	m.Topic, m.Payload, m.QoS, m.Retain = packet.Topic, packet.Payload, packet.QoS, packet.Retain
	m.Sender, m.Expires, m.Props, m.Author = c.client.sess.Sender(), 0, nil, ""
	w.stamp(m)
	if m.Retain || m.QoS > 0 { // it may outlast his right to publish it
		m.Author = c.client.author(w.b, c)
		w.b.anonymize(m)
	}
	if props := &packet.Properties; props.Has != 0 { // of 3.1.1 too: a span may add one
		w.props = props.AppendForward(w.props[:0])
		m.Props = w.props
		if props.Has.Contains(mqtt.PropMessageExpiry) {
			m.Expires = expires(w.turn.Now(), props.MessageExpiry)
		}
	}
	p := w.Begin(m)
	p.answered, p.waits = true, true
	return p
}

// accept publishes what the client may publish. A code of 0x80 and more refuses this message alone.
func (c *Connection) accept(p *Publication, id uint16) session.PublishAck {
	w, m := p.w, p.m
	if p.full() {
		w.Count(PublishRefused, 1)
		c.refused(w, "publish refused", c.clientID(), mqtt.QuotaExceeded, false, "topic", string(m.Topic), "detail", "the disk is full")
		return RefusedWith(sessionstore.ErrFull).Answer
	}
	n, err := c.publishOnce(p, id)
	if err == nil || m.QoS == 0 {
		w.remember(c.client.id(), m, n)
	}
	switch {
	case err != nil:
		c.Log(slog.LevelWarn, "message not retained", "topic", string(m.Topic), "error", err)
		if m.QoS == 0 {
			return session.PublishAck{} // it was delivered
		}
		return RefusedWith(err).Answer
	case n == 0:
		return session.PublishAck{Code: mqtt.NoMatchingSubscribers}
	}
	return session.PublishAck{}
}

// decline refuses a PUBLISH of which nothing came, and tells the client why where the protocol can.
// 3.1.1 has no acknowledgement that says no: its client is acknowledged as if all was well
// ([MQTT-3.3.5-2]), unless it relies on a queue to have the message: then its connection ends, so
// that it sends it again. Without a right that would be in vain.
func (c *Connection) decline(w *Worker, packet *mqtt.Publish, t session.AckTicket, err error) error {
	answer := RefusedWith(err).Answer
	w.Count(PublishRefused, 1)
	denied, why := answer.Code == mqtt.NotAuthorized, reasonOf(answer)
	if denied {
		why = detail(err)
	}
	c.refused(w, "publish refused", c.clientID(), answer.Code, false, "topic", string(packet.Topic), "detail", why)
	if c.version != mqtt.V5 && (denied || !w.b.ofQueue(packet.Topic)) {
		answer = session.PublishAck{}
	}
	return c.acknowledge(w, packet, t, answer)
}

// expires is the time at which a message with an expiry interval is over; an interval of zero
// is over at once, and 0 would mean never.
func expires(now int64, seconds uint32) int64 { return now + int64(seconds)*1000 }

// acknowledge answers a PUBLISH when all that came before it is answered. Of QoS 0 nobody is told
// anything.
func (c *Connection) acknowledge(w *Worker, packet *mqtt.Publish, t session.AckTicket, v session.PublishAck) error {
	if packet.QoS == 0 {
		return nil
	}
	client := c.client
	w.emitTo, w.emitFor = c, client
	client.mu.Lock()
	w.endSpan(client, t, v)
	err := client.sess.Acknowledge(t, v, w.emit)
	w.acknowledged(client)
	client.mu.Unlock()
	return err
}
