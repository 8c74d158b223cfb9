package connect

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// brokerSink sends to another broker, at QoS 1 or, for exactly_once, 2: nobody knows what becomes
// of less. At QoS 1 the session there ends with the connection, as everything without an answer is
// sent anew.
type brokerSink struct {
	*brokerConnection
	net  *batchedReadConn // beneath link
	w    *partitionSender
	once *exactlyOnceState // nil: QoS 1
	over chan struct{}
	why  error // set before over is closed

	running sync.WaitGroup
	ack     mqtt.Ack        // of read
	props   []byte          // of the message on its way, to go
	p       mqtt.Properties // and as they came
}

func (c *connector) openBroker(ctx context.Context, w *partitionSender) (sink, error) {
	b := &brokerSink{w: w, over: make(chan struct{})}
	o := client.Options{ClientID: c.clientID(w.p), CleanStart: true}
	if c.o.ExactlyOnce && !c.lowered.Load() {
		w.once.rest(ctx)
		b.once = w.once.next()
		partition, group := w.status()
		b.once.dropped, w.once = partition.Dropped+group.Expired, b.once
		o.CleanStart = false
		o.Properties.SessionExpiry, o.Properties.Has = math.MaxUint32, o.Properties.Has.With(mqtt.PropSessionExpiry)
	}
	made := patience(&o)
	var err error
	if b.brokerConnection, err = c.dial(ctx, &o); err != nil {
		return nil, err
	}
	b.net = made()
	if b.once != nil && b.qos < 2 {
		b.once = nil
		c.lower("it announces QoS 1 at most")
	}
	w.once = b.once
	b.running.Go(b.read) // ends with the connection, as do the others
	b.running.Go(func() { b.pings(b.over) })
	if b.once != nil {
		b.running.Go(b.release)
	}
	return b, nil
}

func (b *brokerSink) window() int {
	_, held := b.once.bounds()
	return min(maxWindow, max(0, b.room-held))
}
func (b *brokerSink) ended() <-chan struct{} { return b.over }
func (b *brokerSink) err() error             { return b.why }

func (b *brokerSink) close() {
	b.leave()
	b.running.Wait()
}

// send implements sink.
func (b *brokerSink) send(list []*outgoingMessage) error {
	b.writing.Lock()
	defer b.writing.Unlock()
	now := b.w.c.set.o.Queues.Clock().Now()
	var settled []sendResult
	for _, m := range list {
		if taken, err := b.put(m, now); taken || err != nil {
			settled = append(settled, sendResult{m.at, err})
			if b.once != nil {
				b.buf = b.once.begin(b.buf, m.offset, false)
			}
		} else if len(b.buf) >= writeSize {
			if err := b.write(); err != nil {
				return err
			}
		}
	}
	if err := b.w.answered(settled, nil); err != nil {
		return err
	}
	return b.write()
}

// put has a message leave with the next write. taken: the other broker has it already; the error
// says why it never takes it. The caller holds writing.
func (b *brokerSink) put(m *outgoingMessage, now int64) (taken bool, err error) {
	h := mqtt.PublishHead{QoS: 1, Retain: m.retain, PacketID: m.at + 1, Expiry: -1}
	if m.expires != 0 {
		h.Expiry = max(1, (m.expires-now+999)/1000)
	}
	if b.version == mqtt.V5 {
		hops, back := 0, false
		if bytes.Contains(m.props, []byte(session.ViaProperty)) && b.p.DecodeForward(m.props) == nil {
			hops, back = passed(b.p.User, b.there, b.w.c.set.self)
		}
		if back && (hops > 1 || !b.echoes(m)) {
			return true, nil
		}
		if hops >= maxHops {
			return false, fmt.Errorf("it came through %d brokers: they send it round and round", hops)
		}
		b.props = append(b.props[:0], m.props...)
		b.props = mqtt.UserProperties(b.props).Append(session.ViaProperty, b.w.c.set.self)
	}
	if size := mqtt.PublishSize(b.version, h, len(m.topic), len(b.props), len(m.payload)); size > b.most {
		return false, fmt.Errorf("it has %d bytes as a packet, and the broker takes %d", size, b.most)
	}
	if b.once != nil {
		h.QoS, h.PacketID = 2, packetID(m.offset)
		b.buf = b.once.begin(b.buf, m.offset, true)
	}
	b.buf = mqtt.AppendPublish(b.buf, b.version, h, m.topic, b.props, m.payload)
	return false, nil
}

// echoes tells whether a retained message that has come straight from the other broker goes back
// there, so that both end with the same when two have crossed (broker/publish_bridgeloop.go). Of
// two Millraces one does so. Where the connector fetches the topic, the other broker does.
func (b *brokerSink) echoes(m *outgoingMessage) bool {
	c := b.w.c
	if via, _ := b.p.User.Get(session.ViaProperty); !m.retain || !b.named || string(via) != b.there || c.set.self < b.there {
		return false
	}
	_, fetched := appendTopic(nil, c.receives, m.topic)
	return !fetched
}

// maxHops is how many brokers a message may come through.
const maxHops = 8

// passed tells how many brokers have sent a message on, by its user properties, and whether one of
// two is among them: then it has the message.
func passed(user mqtt.UserProperties, one, other string) (hops int, back bool) {
	via := session.Via(user)
	return len(via), slices.ContainsFunc(via, func(b []byte) bool { return string(b) == one || string(b) == other })
}

// ackSize is about what an acknowledgement has, in bytes.
const ackSize = 4

// read takes the answers, all that have come at once together: half a window, if so much is on its
// way, so that the other half keeps the other broker busy meanwhile.
func (b *brokerSink) read() {
	defer close(b.over)
	var list []sendResult
	var body []byte
	for {
		head, packet, err := b.next(body)
		if err == nil {
			body = packet
			list, err = b.take(list, head, packet)
		}
		if err != nil || b.r.Buffered()+b.net.r.Buffered() == 0 {
			if e := b.w.answered(list, b.once.settled()); e != nil {
				err = e
			}
			list = list[:0]
			b.net.enough = b.w.limit(b.window()) / 2 * ackSize
		}
		if err != nil {
			b.why = err
			_ = b.conn.Close() // a write may wait
			return
		}
	}
}

// take adds what a packet says of a message.
func (b *brokerSink) take(list []sendResult, head mqtt.Header, body []byte) ([]sendResult, error) {
	switch head.Type {
	case mqtt.PUBACK, mqtt.PUBREC, mqtt.PUBCOMP:
	default:
		return list, b.beside(head, body)
	}
	ack := &b.ack
	*ack = mqtt.Ack{Type: head.Type}
	if err := ack.Decode(b.version, head.Flags, body); err != nil {
		return list, err
	}
	at, known := ack.PacketID-1, true
	if b.once != nil {
		if b.once.answered(ack); ack.Type == mqtt.PUBCOMP {
			b.w.completed()
			return list, nil
		}
		if at, known = b.w.placeOf(ack.PacketID); !known {
			return list, nil
		}
	}
	var refused error
	if ack.Code.IsError() {
		refused = &client.PublishError{Code: ack.Code, Properties: ack.Properties}
	}
	switch {
	case ack.Code == mqtt.TopicNameInvalid, ack.Code == mqtt.PayloadFormatInvalid, ack.Code == mqtt.NotAuthorized:
		return append(list, sendResult{at, refused}), nil
	case ack.Code == mqtt.UnspecifiedError:
		return list, &messageRefusedError{refused, at}
	case ack.Code.IsError(): // it may take it later
		return list, &retryAfterError{refused, firstPause}
	case b.once != nil && ack.Type == mqtt.PUBACK:
		b.w.c.lower("it answers messages of QoS 2 as if they had QoS 1")
	}
	return append(list, sendResult{at: at}), nil
}
