package broker

import (
	"errors"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Whatever a client wants to do is asked here, and nowhere else.

// IgnorableWillError is an error of Rights.Publish that can say: let the client connect, but
// without the will that was refused.
type IgnorableWillError interface {
	error
	Lenient() bool
}

// screenWill refuses a will that the client may not publish.
func (c *Connection) screenWill(pending *pendingConnect) error {
	p := pending.packet
	if pending.rights == nil || !p.HasWill {
		return nil
	}
	err := pending.rights.Publish(p.Will.Topic, p.Will.QoS, p.Will.Retain)
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[IgnorableWillError](err); ok && e.Lenient() || message.Reserved(p.Will.Topic) {
		c.leaveOutWill(p, detail(err))
		return nil
	}
	return err
}

// mayPublish refuses names that are the server's own ([MQTT-4.7.2-1]), and what the client has no
// right to.
func (c *Connection) mayPublish(p *mqtt.Publish) error {
	if message.Reserved(p.Topic) && !c.b.ofQueue(p.Topic) && !c.tellsState(p) {
		return &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the topic belongs to the server"}
	}
	if g := c.client.has().granted; g != nil {
		return g.Publish(p.Topic, p.QoS, p.Retain)
	}
	return nil
}

// author describes the client, for what it leaves behind; "" if nothing limits it and it is nobody
// in particular. Who has proven a name may be limited later. l is its link, or nil. The loop of the
// link calls it, or who holds c.mu.
func (c *Client) author(b *Broker, l *Connection) string {
	x := c.has()
	who := x.who
	if b.historian == nil || x.granted == nil && (who == nil || !who.Proven()) {
		return ""
	}
	if known := x.signature.Load(); known != nil {
		return *known
	}
	if who == nil && l != nil {
		who = l.describe(c.id(), "")
	}
	if who == nil { // where it came from is not known any more, and rules may go by that
		return ""
	}
	text := b.historian.Author(who)
	x.signature.Store(&text)
	return text
}

// stands tells whether a message that was left here, retained, as a will or for a session, may
// still be given to others: its author might publish it now.
func (b *Broker) stands(m *message.Message) bool {
	return b.stillMay(m.Author, m.Topic, m.QoS, m.Retain)
}

// anonymize lets go of an author that other nodes could not read, in the shards of sessions that
// they may serve next.
func (b *Broker) anonymize(m *message.Message) {
	if m.Author != "" && !m.Retain && b.peers != nil && !b.peers.KnowAuthors() {
		m.Author = ""
	}
}

func (b *Broker) stillMay(author string, topic []byte, qos byte, retain bool) bool {
	return author == "" || b.historian == nil || b.historian.StillMay(author, topic, qos, retain)
}

// reach checks a filter without $share and group, and tells how much of it the client may be given.
// The caller holds c.mu.
func (w *Worker) reach(c *Client, filter string, qos byte) (session.FilterPermission, error) {
	granted := c.has().granted
	if granted == nil {
		return session.ReachAll, nil
	}
	whole, err := granted.Subscribe(filter, qos)
	switch {
	case err == nil && whole:
		return session.ReachAll, nil
	case !w.b.limited.Load():
		w.b.limited.Store(true)
	}
	if err != nil {
		return session.ReachNone, err
	}
	return session.ReachSome, nil
}

// MayConsume checks a subscription to a queue or a stream, by its filter without $share and group.
// The caller holds c.mu.
func (c *Client) MayConsume(filter, group string) error {
	if granted := c.has().granted; granted != nil {
		return granted.Consume(filter, group)
	}
	return nil
}

// mayHave tells whether a message may be given to a client because of a subscription that does not
// reach everything. The caller holds c.mu.
func (c *Client) mayHave(reach session.FilterPermission, topic []byte) bool {
	granted := c.has().granted
	return reach == session.ReachSome && (granted == nil || granted.Receive(topic))
}

// mayRewind checks the filter of a subscription that begins in the past. The caller holds c.mu.
func (c *Client) mayRewind(filter string) error {
	switch granted := c.has().granted.(type) {
	case nil:
		return nil
	case HistoryRights:
		if err := granted.Rewind(filter); err != nil {
			return &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the past takes a right of its own (allow: history): " + detail(err)}
		}
		return nil
	}
	return &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the client's rights say nothing of the past"}
}

// mayHavePast tells whether a message of the past may be given to a client: it may have those of
// now, and the past too. The caller holds c.mu.
func (c *Client) mayHavePast(s *subscription, topic []byte) bool {
	granted := c.has().granted
	past, ok := granted.(HistoryRights)
	return (granted == nil || ok && past.ReceivePast(topic)) && (s.Reach == session.ReachAll || c.mayHave(s.Reach, topic))
}

// mayGive tells whether the message on its way may be given to a member of a shared group.
func (p *Publication) mayGive(s *subscription) bool {
	if !p.w.b.limited.Load() {
		return true
	}
	c := owner(s)
	c.mu.Lock()
	defer c.mu.Unlock()
	return s.Reach == session.ReachAll || c.mayHave(s.Reach, p.m.Topic)
}

// lastWish gives the will if the client may still publish it, else nil. After a restart its author
// alone is known. The caller holds c.mu.
func (b *Broker) lastWish(c *Client, will *session.Will) *session.Will {
	granted := c.has().granted
	if will == nil || granted != nil && granted.Publish(will.Topic, will.QoS, will.Retain) != nil || !b.stillMay(will.Author, will.Topic, will.QoS, will.Retain) {
		return nil
	}
	return will
}

// grant gives a client other rights, and looks at what it has by those it had: subscriptions reach
// as far as it may now, and messages that wait and that it may not have are dropped. What it gives
// back is to be given to moveShared after the lock: consumers of queues that may not go on. The
// caller holds c.mu.
func (w *Worker) grant(c *Client, r Rights) (left []session.ReturnedMessage) {
	if c.has().granted == nil && r == nil {
		w.withhold(c, nil)
		return nil
	}
	c.gets().granted = r
	c.gets().signature.Store(nil)
	for s := range c.sess.All() {
		if lessor := lessorOf(s); lessor != nil {
			left = append(left, lessor.Review()...)
			continue
		}
		filter := routed(s.Filter)
		if from, shared := sharedSource(s); shared {
			filter = from.filter
		}
		had := s.Reach
		if s.Reach, _ = w.reach(c, filter, s.QoS); s.Reach != had {
			w.b.router.Touch(filter)
		}
		if owed := c.has().replay; owed != nil {
			owed.reach(s)
		}
	}
	w.withhold(c, r)
	return left
}

// withhold drops what waits for a client that may not have it, or whose author might not publish it
// any more. The caller holds c.mu.
func (w *Worker) withhold(c *Client, r Rights) {
	if r == nil && w.b.historian == nil {
		return
	}
	if c.sess.Withhold(func(m *message.Message) bool { return (r == nil || r.Receive(published(m.Topic))) && w.b.stands(m) }) > 0 {
		w.MarkDirty()
	}
}

// detail is what the log says about a refusal: more than the client is told, if Rights know more.
func detail(err error) string {
	if e, ok := err.(*mqtt.Error); ok {
		return e.Reason
	}
	return err.Error()
}
