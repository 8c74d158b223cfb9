package connect

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// inboundBridge publishes the messages of another broker on this one. It stands between two kept
// sessions, one there and one here, and passes packets on: a message has its identifier there in
// both, and is acknowledged there when it is acknowledged here. So a relay has nothing to remember,
// and whatever ends it the next one goes on, on this node or another.
type inboundBridge struct {
	connectionKeeper
	here, there *brokerConnection
	handling    sync.Mutex // held while something is done about a packet from there
	subscribed  bool       // since this node was started, and in the session that there is
	topic       []byte     // of the message on its way, and
	props       []byte     // its properties

	// After a refusal messages go one at a time, so that it is known which one is refused.
	careful atomic.Int64 // how many are to
	answers chan error   // to these; closed with the connection
}

// carefulness is more than can be on their way at once.
const carefulness = 2 * maxWindow

func (c *connector) newInboundBridge(p *queues.Partition) *inboundBridge {
	return &inboundBridge{connectionKeeper: newConnectionKeeper(c, p, "receives")}
}

// connect passes on by one pair of connections, until one of them ends.
func (r *inboundBridge) connect(ctx context.Context) error {
	if err := r.open(ctx); err != nil {
		return err
	}
	if r.subscribed {
		r.connected()
	}
	r.answers = make(chan error, 1)
	over := make(chan struct{})
	why := make(chan error, 2)
	var running sync.WaitGroup
	running.Go(func() { why <- r.fromThere(ctx) }) // ends with the connections, as does the next
	running.Go(func() { why <- r.fromHere() })
	running.Go(func() { r.there.pings(over) })
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	var err error
	for err == nil {
		select {
		case err = <-why:
		case <-ctx.Done():
			err = ctx.Err()
		case <-tick.C:
			if !r.may() {
				err = errElsewhere
			}
		}
	}
	close(over)
	r.here.leave()
	r.handling.Lock()
	r.there.leave()
	r.handling.Unlock()
	running.Wait()
	return err
}

// open connects to both sides. If the other broker has no session the one here begins anew, too: an
// identifier that is still held in it would swallow a new message.
func (r *inboundBridge) open(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, r.c.o.Timeout)
	defer cancel()
	if r.here, err = r.c.enter(ctx, false); err != nil {
		return err
	}
	o := client.Options{ClientID: r.c.receiverID()}
	o.Properties.SessionExpiry, o.Properties.ReceiveMaximum = math.MaxUint32, uint16(min(r.here.room, maxWindow))
	o.Properties.Has = o.Properties.Has.With(mqtt.PropSessionExpiry).With(mqtt.PropReceiveMaximum)
	if r.there, err = r.c.dial(ctx, &o); err != nil {
		r.here.leave()
		return err
	}
	if !r.there.resumed {
		r.subscribed = false
		r.here.leave()
		r.here, err = r.c.enter(ctx, true)
	}
	if err == nil && !r.subscribed {
		err = r.subscribe()
	}
	if err != nil {
		r.there.leave()
	}
	return err
}

// enter connects to this broker.
func (c *connector) enter(ctx context.Context, clean bool) (*brokerConnection, error) {
	o := client.Options{
		URL: "mqtt://this", ClientID: "connector/" + c.Name, CleanStart: clean, Version: mqtt.V5, Timeout: c.o.Timeout,
		Dial: func(context.Context, string, string) (net.Conn, error) { return c.set.o.Enter(c.Name) },
	}
	o.Properties.SessionExpiry, o.Properties.Has = math.MaxUint32, o.Properties.Has.With(mqtt.PropSessionExpiry)
	c.introduce(&o)
	l, _, err := open(ctx, &o)
	if err != nil {
		return nil, fmt.Errorf("this broker: %w", err)
	}
	return l, nil
}

// subscribe asks for what is to come in. The settings may be others than when the session began.
func (r *inboundBridge) subscribe() error {
	s, qos := mqtt.Subscribe{PacketID: 1}, byte(1)
	if r.c.o.ExactlyOnce {
		qos = min(2, r.there.qos)
	}
	for _, route := range r.c.receives {
		s.Subscriptions = append(s.Subscriptions, mqtt.Subscription{
			Filter: bytes.Join(route.filter, slash), QoS: qos, RetainAsPublished: true, RetainHandling: 1,
		})
	}
	r.there.buf = s.Append(r.there.buf, r.there.version)
	return r.there.flush()
}

// granted looks whether all subscriptions were taken.
func (r *inboundBridge) granted(head mqtt.Header, body []byte) error {
	var s mqtt.Suback
	if err := s.Decode(r.there.version, head.Flags, body); err != nil {
		return err
	}
	for i, code := range s.Codes {
		if code.IsError() && i < len(r.c.receives) {
			return fmt.Errorf("the broker refuses the subscription to %s: %w", bytes.Join(r.c.receives[i].filter, slash), &client.PublishError{Code: code})
		}
	}
	r.subscribed = true
	r.connected()
	return nil
}

// fromThere passes on what the other broker sends, all that has come at once together.
func (r *inboundBridge) fromThere(ctx context.Context) error {
	var body []byte
	for {
		if r.there.r.Buffered() == 0 {
			if err := errors.Join(r.here.flush(), r.there.flush()); err != nil {
				return err
			}
		}
		head, packet, err := r.there.next(body)
		if err == nil {
			body = packet
			r.handling.Lock()
			err = r.handle(ctx, head, packet)
			r.handling.Unlock()
		}
		if err != nil {
			return err
		}
	}
}

// handle takes a packet of the other broker.
func (r *inboundBridge) handle(ctx context.Context, head mqtt.Header, body []byte) error {
	switch head.Type {
	case mqtt.PUBLISH:
		return r.arrived(ctx, head, body)
	case mqtt.PUBREL:
		ack := mqtt.Ack{Type: mqtt.PUBREL}
		err := ack.Decode(r.there.version, head.Flags, body)
		r.here.add(&ack)
		return err
	case mqtt.SUBACK:
		return r.granted(head, body)
	}
	return r.there.beside(head, body)
}

// add has an acknowledgement leave with the next flush. That it is one counts alone.
func (l *brokerConnection) add(a *mqtt.Ack) {
	plain := mqtt.Ack{Type: a.Type, PacketID: a.PacketID}
	l.writing.Lock()
	l.buf = plain.Append(l.buf, l.version)
	l.writing.Unlock()
}

// arrived publishes a message here.
func (r *inboundBridge) arrived(ctx context.Context, head mqtt.Header, body []byte) error {
	var p mqtt.Publish
	if err := p.Decode(r.there.version, head.Flags, body); err != nil {
		return err
	}
	var fits bool
	if r.topic, fits = appendTopic(r.topic[:0], r.c.receives, p.Topic); !fits {
		return r.taken(&p) // the session is older than the settings
	}
	// What has come from here is dropped. Of the echo of a retained message this broker decides.
	if hops, back := passed(p.Properties.User, r.c.set.self, ""); back && (hops > 1 || !p.Retain) {
		return r.taken(&p)
	}
	r.props = mqtt.UserProperties(p.Properties.AppendForward(r.props[:0])).Append(session.ViaProperty, r.there.there)
	h := mqtt.PublishHead{Dup: p.Dup, QoS: p.QoS, Retain: p.Retain, PacketID: p.PacketID, Expiry: -1}
	if p.Properties.Has.Contains(mqtt.PropMessageExpiry) {
		h.Expiry = int64(p.Properties.MessageExpiry)
	}
	if size := mqtt.PublishSize(mqtt.V5, h, len(r.topic), len(r.props), len(p.Payload)); size > r.here.most {
		return r.setAside(ctx, &p, fmt.Errorf("it has %d bytes as a packet, and this broker takes %d", size, r.here.most))
	}
	if r.topic[0] == '$' {
		return r.setAside(ctx, &p, errors.New("its topic would belong to this broker"))
	}
	return r.publish(ctx, &p, h)
}

// publish sends a message into this broker, and waits for the answer while that is called for.
func (r *inboundBridge) publish(ctx context.Context, p *mqtt.Publish, h mqtt.PublishHead) error {
	careful := r.careful.Load() > 0
	r.here.writing.Lock()
	r.here.buf = mqtt.AppendPublish(r.here.buf, mqtt.V5, h, r.topic, r.props, p.Payload)
	if careful && p.QoS == 0 {
		r.here.buf = new(mqtt.Pingreq).Append(r.here.buf, mqtt.V5) // which has an answer
	}
	var err error
	if careful || len(r.here.buf) >= writeSize {
		err = r.here.write()
	}
	r.here.writing.Unlock()
	if p.QoS == 0 {
		r.c.received.Add(1)
	}
	if err != nil || !careful {
		return err
	}
	err, ok := <-r.answers
	if !ok {
		return errSilent // who closed it says why
	}
	r.careful.Add(-1)
	if _, never := errors.AsType[*messageRefusedError](err); never {
		return r.setAside(ctx, p, err)
	}
	if err == nil {
		err = r.taken(p)
	}
	return err
}

// taken acknowledges a message there.
func (r *inboundBridge) taken(p *mqtt.Publish) error {
	switch p.QoS {
	case 1:
		r.there.add(&mqtt.Ack{Type: mqtt.PUBACK, PacketID: p.PacketID})
	case 2:
		r.there.add(&mqtt.Ack{Type: mqtt.PUBREC, PacketID: p.PacketID})
	}
	return nil
}

// fromHere passes on what this broker answers.
func (r *inboundBridge) fromHere() error {
	defer close(r.answers)
	var body []byte
	for {
		if r.here.r.Buffered() == 0 {
			if err := r.there.flush(); err != nil {
				return err
			}
		}
		head, packet, err := r.here.next(body)
		if err != nil {
			return fmt.Errorf("this broker: %w", err)
		}
		body = packet
		switch head.Type {
		case mqtt.PUBACK, mqtt.PUBREC, mqtt.PUBCOMP:
			ack := mqtt.Ack{Type: head.Type}
			if err = ack.Decode(mqtt.V5, head.Flags, packet); err == nil {
				err = r.answered(&ack)
			}
		case mqtt.PINGRESP:
			r.answers <- nil
		default:
			err = r.here.beside(head, packet)
			if d, ok := errors.AsType[*client.DisconnectError](err); ok && forGood(d.Disconnect.Code) {
				err = r.refused(&messageRefusedError{err, 0})
			}
		}
		if err != nil {
			return err
		}
	}
}

// answered takes an acknowledgement of this broker. A refusal is never passed on: others take a
// PUBACK for a delivery, whatever it says.
func (r *inboundBridge) answered(ack *mqtt.Ack) error {
	if ack.Code.IsError() && ack.Type != mqtt.PUBCOMP {
		why := &client.PublishError{Code: ack.Code, Properties: ack.Properties}
		if forGood(ack.Code) {
			return r.refused(&messageRefusedError{why, ack.PacketID})
		}
		return fmt.Errorf("this broker takes no message: %w", why)
	}
	if ack.Type != mqtt.PUBCOMP {
		r.c.received.Add(1)
		if r.careful.Load() > 0 {
			r.answers <- nil
			return nil
		}
	}
	r.there.add(ack)
	return nil
}

// refused has the message be set aside, if it is known which one that is. Else the connection ends,
// and the next one finds out.
func (r *inboundBridge) refused(why *messageRefusedError) error {
	if r.careful.Load() > 0 {
		r.answers <- why
		return nil
	}
	r.careful.Store(carefulness)
	return why
}

// forGood tells whether this broker would refuse a message again.
func forGood(code mqtt.ReasonCode) bool {
	switch code {
	case mqtt.TopicNameInvalid, mqtt.PayloadFormatInvalid, mqtt.NotAuthorized, mqtt.PacketTooLarge, mqtt.RetainNotSupported, mqtt.QoSNotSupported:
		return true
	}
	return false
}

// RefusedQueue is where messages wait for a person that another broker has sent, and that this one
// does not take.
func RefusedQueue(name string) string { return QueueOf(name) + ".refused" }

// setAside keeps a message that cannot be published here, and acknowledges it.
func (r *inboundBridge) setAside(ctx context.Context, p *mqtt.Publish, why error) error {
	if err := r.c.keepRefused(ctx, r.p, &partition.Message{Topic: p.Topic, Props: p.Properties.AppendForward(nil), Payload: p.Payload}, why); err != nil {
		return err
	}
	return r.taken(p)
}

// keepRefused stores a message that came from the other side where a person finds it.
func (c *connector) keepRefused(ctx context.Context, of *queues.Partition, m *partition.Message, why error) error {
	ctx, cancel := context.WithTimeout(ctx, c.o.Timeout)
	defer cancel()
	name := RefusedQueue(c.Name)
	q := c.set.o.Queues.Find([]byte(name))
	if q == nil {
		var err error
		s := of.Queue().Settings().ForDeadLetters()
		if q, err = c.set.o.Queues.Create(ctx, name, s); err != nil {
			return fmt.Errorf("queue %s: %w", name, err)
		}
	}
	m.Props = append(mqtt.UserProperties(nil).Append(queues.PropReason, why.Error()), m.Props...)
	if _, _, err := q.Publish(ctx, m); err != nil && !errors.Is(err, partition.ErrTooLarge) {
		return fmt.Errorf("queue %s: %w", name, err)
	}
	c.setAside.Add(1)
	c.set.o.Log.Warn("message set aside", "connector", c.Name, "topic", string(m.Topic), "queue", name, "error", why)
	return nil
}
