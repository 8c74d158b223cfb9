package broker

import (
	"fmt"
	"log/slog"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// onPublish handles a PUBLISH packet from start to finish: session checks, quota, authorization,
// retained store, delivery to subscribers and acknowledgement.
func (c *Connection) onPublish(w *Worker, h mqtt.Header, body []byte) error {
	p := &w.publish
	if err := p.Decode(c.version, h.Flags, body); err != nil {
		return err
	}
	if c.awaitsSubscriptions(w) {
		return session.ErrQuota
	}
	if w.peers != nil && !w.work.isMember {
		if err := c.checkMembership(w); err != nil {
			return err
		}
	}
	if p.Retain && w.peers != nil {
		if err := c.checkContested(w, p); err != nil {
			return err
		}
	}
	if err := c.awaitIntake(w, p); err != nil {
		return err
	}
	var overQuota error
	if c.hasQuota() {
		var err error
		if overQuota, err = c.checkPublishQuota(w, h, p); err != nil {
			return err
		}
	}
	client := c.client
	sources := client.readRare().sources
	if sources != nil {
		if err := c.preparePublish(w, sources, p); err != nil {
			return err
		}
	}
	client.mu.Lock()
	if sources != nil {
		client.noteChangedAnswers(w)
	}
	if client.hasFlag(takenOver) {
		client.mu.Unlock()
		return errTakenOver
	}
	if c.awaitsEarlierPublishes(w, p.QoS) {
		client.mu.Unlock()
		return session.ErrQuota
	}
	in, err := client.sess.Publish(p)
	if in.Freed && client.durable != nil {
		client.durable.storePubrel(p.PacketID)
	}
	client.mu.Unlock()
	if err != nil {
		return err
	}
	if c.hasQuota() {
		c.rare.quota.EndReservation()
	}
	w.intake.charge(p.QoS, 1, len(body))
	if overQuota != nil {
		return c.rejectPublish(w, p, in.Ticket, overQuota)
	}
	w.countReceived(p.QoS, 1, len(p.Payload))
	if w.traced() {
		w.traceEvent(c, insight.TraceEvent{What: "publish", Client: client.id(), Topic: string(client.tenant().AppendTopic(nil, p.Topic)), QoS: p.QoS, ID: p.PacketID, Detail: fmt.Sprint(len(p.Payload), " bytes"), Inbound: true})
	}
	return c.publish(w, p, in)
}

// publish acts on the session's verdict for a PUBLISH. It acknowledges duplicates and rejected
// messages immediately. For other messages it validates the topic, authorizes the client and calls
// publishAuthorized.
func (c *Connection) publish(w *Worker, packet *mqtt.Publish, in session.PublishVerdict) error {
	if in.Duplicate || in.Refuse != mqtt.Success {
		return c.acknowledge(w, packet, in.Ticket, session.PublishAck{Code: in.Refuse})
	}
	if err := topic.ValidateName(packet.Topic, w.b.limits.Load().MaxTopicLevels); err != nil {
		return &mqtt.Error{Code: mqtt.TopicNameInvalid, Reason: w.b.limits.Load().DescribeTopicError(err)}
	}
	if err := c.authorizePublish(packet); err != nil {
		return c.rejectPublish(w, packet, in.Ticket, err)
	}
	if err := c.checkProperties(c.client.tenant(), &packet.Properties); err != nil {
		return c.rejectPublish(w, packet, in.Ticket, err)
	}
	if t := c.client.tenant(); t != "" {
		var err error
		if w.global, err = globalizeMessage(t, w.global[:0], &packet.Topic, &packet.Properties); err != nil {
			return err
		}
	}
	if w.b.o.Tracer != nil && w.mayHaveSpan(packet) {
		return c.publishWithSpan(w, packet, in)
	}
	return c.publishAuthorized(w, packet, in)
}

// publishAuthorized admits and publishes an authorized message. A message to $queue/<name> goes to
// that queue only. Any other message goes to the subscribers and to the queues that capture its
// topic.
func (c *Connection) publishAuthorized(w *Worker, packet *mqtt.Publish, in session.PublishVerdict) error {
	var err error
	p, to := c.beginPublication(w, packet), AckTarget{client: c.client, ticket: in.Ticket, readAt: w.turnStart(), repeated: c.isRepeated(packet)}
	p.ticket = in.Ticket
	if packet.Properties.Has.Contains(mqtt.PropUser) {
		if err := c.applyWatch(p.m, packet.Properties.User); err != nil {
			return c.rejectPublish(w, packet, in.Ticket, err)
		}
	}
	if w.b.topTalkers.Running() != nil {
		w.countTraffic(c.client, p.m, true)
	}
	if w.closing == c && p.m.QoS < 2 && c.followOutbox(p) {
		return nil
	}
	if w.b.isQueueTopic(packet.Topic) {
		p.m.Retain = false // queues do not retain messages
		to = to.withConnection(c)
		if err = w.queues.Publish(c, p, &packet.Properties, to); err != nil {
			to.endStoring()
			name, _ := queues.Split(packet.Topic[len(queuePrefix):])
			w.ReportQueueFailure(to, RefusedWith(err), string(name))
			return c.rejectPublish(w, packet, in.Ticket, err)
		}
		w.billReceived(c.client.tenant(), 1, len(packet.Payload))
		return nil
	}
	if p.m.Retain && w.b.Retained.isRedundantEcho(p.m) {
		return c.acknowledge(w, packet, in.Ticket, session.PublishAck{})
	}
	var capture QueueCapture
	if w.queues != nil {
		p.backlogBuffer = w.queues.MatchBacklogs(p.m, p.backlogBuffer[:0])
		p.backlogs = p.backlogBuffer
		if capture, err = w.queues.Capture(p.m, p.backlogs, c.Publisher(), &packet.Properties); err != nil {
			return c.rejectPublish(w, packet, in.Ticket, err)
		}
		p.captured = capture != nil
	}
	if err = p.admit(c.client, capture); err != nil {
		return c.rejectPublish(w, packet, in.Ticket, err)
	}
	answer, err := c.accept(p, packet.PacketID, capture)
	if err != nil {
		return c.rejectPublish(w, packet, in.Ticket, err)
	}
	w.billReceived(c.client.tenant(), 1, len(packet.Payload))
	p.burst.follows = true
	to.admitted = !p.inOutbox // an outbox message can still be rejected by the outbox
	unsaved := p.unsaved()
	stored := p.captured && !p.inOutbox
	if stored {
		if unsaved != nil { // also wait for the durable sessions that store the message
			to = to.WithDestinations(capture.Queues() + 1)
		}
		to = to.withConnection(c)
		capture.Store(to)
	}
	if c.ackWhenSaved(p, unsaved, to, answer) || stored {
		return nil
	}
	return c.acknowledge(w, packet, in.Ticket, answer)
}

// Publisher returns the identity that a queue records for the connection's messages. It must be
// called on the connection's event loop.
func (c *Connection) Publisher() queues.Publisher {
	return queues.Publisher{ClientID: c.client.id(), Username: c.client.user()}
}

// beginPublication starts a Publication for a PUBLISH packet. The topic and payload are borrowed
// from the packet. Only the properties that are forwarded to subscribers are copied, in wire
// format.
func (c *Connection) beginPublication(w *Worker, packet *mqtt.Publish) *Publication {
	m := &w.inbound
	m.Topic = packet.Topic
	m.Payload = packet.Payload
	m.QoS = packet.QoS
	m.Retain = packet.Retain
	m.Sender, m.Expires, m.Props, m.Author = c.client.sess.Sender(), 0, nil, ""
	w.setTimestamp(m)
	// A retained message or a QoS 1 or 2 message may be stored, so record its author for later ACL
	// checks.
	if m.Retain || m.QoS > 0 {
		m.Author = c.client.author(w.b, c)
	}
	// Even an MQTT 3.1.1 message can have properties here, because tracing adds one.
	if props := &packet.Properties; props.Has != 0 {
		w.props = c.sanitizePath(props.AppendForward(w.props[:0]), m)
		m.Props = w.props
		if props.Has.Contains(mqtt.PropMessageExpiry) {
			m.Expires = expiryTime(w.turn.Now(), props.MessageExpiry)
		}
	}
	p := w.Begin(m)
	p.sender, p.waits, p.connection = senderClient, true, c.client.connNumber
	return p
}

// accept publishes a message that has passed Publication.admit, and records it in the history. It
// returns an error if the retained store is too full for a QoS 1 or 2 message. In that case no
// destination has received the message.
func (c *Connection) accept(p *Publication, id uint16, capture QueueCapture) (session.PublishAck, error) {
	w, m := p.w, p.m
	var n int
	var err error
	if m.QoS == 2 && c.client.hasFlag(isDurable) {
		n, err = c.publishExactlyOnce(p, id, capture)
	} else {
		n, err = p.publish()
	}
	if err != nil {
		c.Log(slog.LevelWarn, "failed to retain message", "topic", string(m.Topic), "error", err)
		if m.QoS > 0 {
			return session.PublishAck{}, err
		}
	}
	if !p.inOutbox { // outbox messages are recorded later, once they can no longer be rejected
		m.Retain = m.Retain && err == nil // the history must not show it as the retained message
		w.recordMessage(c.client.id(), c.client.user(), m, n)
	}
	if n == 0 {
		return session.PublishAck{Code: mqtt.NoMatchingSubscribers}, nil
	}
	return session.PublishAck{}, nil
}

// rejectPublish rejects a PUBLISH that has had no effect. MQTT 3.1.1 has no negative
// acknowledgement, so for that version the handling depends on the error. An unauthorized message
// is dropped and acknowledged, as [MQTT-3.3.5-2] allows, because it would fail again after a
// reconnect. Any other error closes the connection.
func (c *Connection) rejectPublish(w *Worker, packet *mqtt.Publish, t session.AckTicket, err error) error {
	if c.rare != nil && c.rare.connector && isTenantLimit(err) && (c.client.tenant() == "" || len(message.ReadRoutes(w.inbound.Props)) > 0) {
		err = errRefusedForTenant
	}
	answer := RefusedWith(err).Answer
	if c.isRepeated(packet) && isTemporary(answer.Code) {
		c.PauseReading(stopLeaving)
		w.Acknowledge(AckTarget{client: c.client, ticket: t}, PublishResult{Answer: answer, Unknown: true})
		return nil
	}
	w.Count(PublishRefused, 1)
	denied, why := answer.Code == mqtt.NotAuthorized, reasonOf(answer)
	if denied {
		why = denialDetail(err)
	}
	c.recordRefusal(w, "publish refused", c.clientID(), answer.Code, false, "topic", string(packet.Topic), "detail", why)
	// After a temporary rejection, a connector reconnects and resends the message. Record the
	// failure on the connection, so that queues do not store its later messages ahead of the resent
	// one. Earlier messages are already admitted, and must still be stored. A message that is too
	// large would never be accepted, so its rejection is not temporary.
	if c.rare != nil && c.rare.connector && !message.IsFinalReason(why) {
		AckTarget{ticket: t}.withConnection(c).failFrom(t, PublishResult{Answer: answer})
	}
	if c.version != mqtt.V5 && denied {
		answer = session.PublishAck{}
	}
	// Acknowledge first, or the client would resend the denied message after each reconnect.
	if err := c.acknowledge(w, packet, t, answer); err != nil || !denied || !c.disconnectsOnDenial() {
		return err
	}
	return errDenied
}

// expiryTime returns the time on the node's clock at which a message with the given expiry interval
// expires. An interval of zero means that the message expires immediately.
func expiryTime(now int64, seconds uint32) int64 { return now + int64(seconds)*1000 }

// acknowledge sends the acknowledgement for a QoS 1 or 2 PUBLISH once all earlier ones have been
// sent. If it returns an error, the connection must be closed.
func (c *Connection) acknowledge(w *Worker, packet *mqtt.Publish, t session.AckTicket, v session.PublishAck) error {
	if packet.QoS == 0 {
		return nil
	}
	client := c.client
	w.emitTo, w.emitFor = c, client
	client.mu.Lock()
	w.endSpan(client, t, v)
	w.latency.acks.add(w.b, w.turnStart(), 1)
	err := client.sess.Acknowledge(t, v, w.emit)
	w.resumeIfBelowReceiveMax(client)
	// Acknowledgements are sent in order, so a temporary rejection may have to wait behind earlier
	// ones. If the connection fails during that wait, the client resends the rejected message,
	// which may then be accepted. Later messages must not get ahead of it, so pause reading until
	// the rejection has been sent.
	if c.version == mqtt.V5 && isTemporary(v.Code) && client.sess.AwaitAcks() {
		c.PauseReading(stopQuota)
	}
	client.mu.Unlock()
	if err == nil && v.Code.IsError() && c.version != mqtt.V5 {
		// MQTT 3.1.1 cannot report a rejection, so the connection will be closed once the earlier
		// messages have been acknowledged. The client will then resend all later messages. Stop
		// reading, so that those messages are not also delivered now.
		c.PauseReading(stopLeaving)
	}
	return explainRejection(err)
}
