package connector

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// brokerSink sends messages to a remote broker at QoS 1, or at QoS 2 with exactly_once. It never
// uses QoS 0, which does not confirm delivery. At QoS 1 the remote session ends with the
// connection, because the next connection resends all unacknowledged messages.
type brokerSink struct {
	*brokerConnection
	net      *batchedReadConn // TCP connection below brokerConnection
	w        *partitionSender
	once     *exactlyOnceState // nil at QoS 1
	over     chan struct{}
	closeErr error // why the connection ended; set before over is closed

	running sync.WaitGroup
	ack     mqtt.Ack // scratch space for the read goroutine
	props   []byte   // properties of the message being encoded
}

func (c *connector) openBroker(ctx context.Context, w *partitionSender) (sink, error) {
	b := &brokerSink{w: w, over: make(chan struct{})}
	o := client.Options{ClientID: c.clientID(w.p), CleanStart: true}
	if c.o.ExactlyOnce && !c.downgraded.Load() {
		w.once.waitForSettlements(ctx)
		b.once = w.once.forNextConnection()
		partition, group := w.status()
		b.once.dropped, w.once = partition.Dropped+group.Expired, b.once
		w.hadSession = w.hadSession || group.Settled > 0
		requestPersistentSession(&o)
	}
	made := useBatchedReads(&o)
	var err error
	if b.brokerConnection, err = c.dial(ctx, &o); err != nil {
		return nil, err
	}
	b.net = made()
	if b.once != nil && b.qos < 2 {
		b.once = nil
		c.downgradeToQoS1("the remote broker supports at most QoS 1")
	}
	if w.once = b.once; b.once != nil {
		if c.warnAboutExpiry(b.brokerConnection); w.hadSession && !b.resumed {
			c.reportMissingSession("exactly-once delivery is not guaranteed, and messages that were in flight may be duplicated")
		}
		w.hadSession = true
	}
	b.running.Go(b.read) // this goroutine and the two below exit when the connection closes
	b.running.Go(func() { b.pingLoop(b.over) })
	if b.once != nil {
		b.running.Go(b.releaseLoop)
	}
	return b, nil
}

func (b *brokerSink) window() int {
	_, held := b.once.bounds()
	return min(maxWindow, max(0, b.receiveMaximum-held))
}
func (b *brokerSink) ended() <-chan struct{} { return b.over }
func (b *brokerSink) err() error             { return b.closeErr }

func (b *brokerSink) close() {
	b.disconnect()
	b.running.Wait()
}

// send implements sink.
func (b *brokerSink) send(list []*outgoingMessage) error {
	b.writing.Lock()
	defer b.writing.Unlock()
	now := b.w.c.set.o.Queues.Clock().Now()
	var settled []sendResult
	for _, m := range list {
		if taken, err := b.bufferPublish(m, now); taken || err != nil {
			settled = append(settled, sendResult{at: m.at, err: err})
			if b.once != nil {
				b.buf = b.once.advance(b.buf, m.offset, false)
			}
		} else if len(b.buf) >= writeSize {
			if err := b.write(); err != nil {
				return err
			}
		}
	}
	if err := b.w.handleResults(settled, nil); err != nil {
		return err
	}
	return b.write()
}

// bufferPublish appends a PUBLISH for m to the output buffer. It skips the message and returns true
// if the remote broker already has it, or returns an error if the message can never be sent. The
// caller must hold the writing mutex.
func (b *brokerSink) bufferPublish(m *outgoingMessage, now int64) (taken bool, err error) {
	h := mqtt.PublishHead{QoS: 1, Retain: m.retain, PacketID: m.at + 1, Expiry: -1}
	if m.expires != 0 {
		h.Expiry = max(1, (m.expires-now+999)/1000)
	}
	if b.version == mqtt.V5 {
		via, hops := message.ReadPath(m.props)
		if back := hasBroker(via, b.brokerID) || hasBroker(via, b.w.c.set.self); back && (len(via) > 1 || !b.shouldEcho(m, via[0])) {
			b.w.c.reportDrop(drop.BridgeLoop, m.from, "")
			return true, nil
		}
		if hops >= maxHops {
			return false, newHopLimitError(hops)
		}
		b.props = message.AppendHop(append(b.props[:0], m.props...), b.w.c.set.self, m.from, m.topic, m.payload)
	}
	if size := mqtt.PublishSize(b.version, h, len(m.topic), len(b.props), len(m.payload)); size > b.maxPacketSize {
		return false, fmt.Errorf("the packet size of %d bytes exceeds the remote broker's limit of %d bytes", size, b.maxPacketSize)
	}
	if b.once != nil {
		h.QoS, h.PacketID = 2, packetID(m.offset)
		b.buf = b.once.advance(b.buf, m.offset, true)
	}
	b.buf = mqtt.AppendPublish(b.buf, b.version, h, m.topic, b.props, m.payload)
	return false, nil
}

// shouldEcho reports whether m must be sent back to the broker that it came from. from is that
// broker, the only hop in the path of m. Only retained messages are sent back, so that both brokers
// end up with the same value after concurrent updates (see broker/publish_bridgeloop.go).
//
// Only one of two Millrace brokers sends them back. If this connector also receives the topic, that
// is the remote broker.
func (b *brokerSink) shouldEcho(m *outgoingMessage, from []byte) bool {
	c := b.w.c
	if !m.retain || !b.announcedID || string(from) != b.brokerID || c.set.self < b.brokerID {
		return false
	}
	_, fetched := appendTopic(nil, c.receives, m.topic)
	return !fetched
}

// maxHops is the maximum number of brokers that a message may pass through.
const maxHops = 8

func newHopLimitError(hops int) error {
	return fmt.Errorf("the message has passed through %d brokers, which indicates a loop; check the topic mappings of connectors and bridges", hops)
}

// hasBroker reports whether broker is in via, the list of brokers that a message has passed
// through.
func hasBroker(via [][]byte, broker string) bool {
	return slices.ContainsFunc(via, func(b []byte) bool { return string(b) == broker })
}

// ackSize is the typical size of an acknowledgement packet, in bytes.
const ackSize = 4

// read reads acknowledgements and reports them to the sender in batches, until the connection
// closes. A batch covers at most half of the in-flight limit, so that the remote broker still has
// messages to process while read waits.
func (b *brokerSink) read() {
	defer close(b.over)
	var list []sendResult
	var body []byte
	for {
		head, packet, err := b.readPacket(body)
		if err == nil {
			body = packet
			list, err = b.handlePacket(list, head, packet)
		}
		if err != nil || b.r.Buffered()+b.net.r.Buffered() == 0 {
			if e := b.w.handleResults(list, b.once.takeReleaseCallback()); e != nil {
				err = e
			}
			list = list[:0]
			b.net.minBytes = b.w.inFlightLimit(b.window()) / 2 * ackSize
		}
		if err != nil {
			b.closeErr = err
			_ = b.conn.Close() // unblocks a pending write
			return
		}
	}
}

// handlePacket handles a packet from the remote broker. If the packet acknowledges or permanently
// rejects a message, the result is appended to list.
func (b *brokerSink) handlePacket(list []sendResult, head mqtt.Header, body []byte) ([]sendResult, error) {
	switch head.Type {
	case mqtt.PUBACK, mqtt.PUBREC, mqtt.PUBCOMP:
	default:
		return list, b.handleControlPacket(head, body)
	}
	ack := &b.ack
	*ack = mqtt.Ack{Type: head.Type}
	if err := ack.Decode(b.version, head.Flags, body); err != nil {
		return list, err
	}
	at, known := ack.PacketID-1, true
	if b.once != nil {
		if b.once.handleAck(ack); ack.Type == mqtt.PUBCOMP {
			b.w.handlePubcomp()
			return list, nil
		}
		if at, known = b.w.ringIndex(ack.PacketID); !known {
			return list, nil
		}
	}
	var refused error
	if ack.Code.IsError() {
		refused = &client.PublishError{Code: ack.Code, Properties: ack.Properties}
	}
	switch {
	case ack.Code == mqtt.TopicNameInvalid, ack.Code == mqtt.PayloadFormatInvalid, ack.Code == mqtt.NotAuthorized, message.RejectedForSize(ack):
		return append(list, sendResult{at: at, err: refused}), nil
	case ack.Code == mqtt.UnspecifiedError:
		return list, &messageRefusedError{refused, at}
	case ack.Code.IsError(): // the broker may accept the message later
		return list, &retryAfterError{refused, minBackoff}
	case b.once != nil && ack.Type == mqtt.PUBACK:
		b.w.c.downgradeToQoS1("the remote broker acknowledges QoS 2 messages with PUBACK instead of PUBREC")
	}
	return append(list, sendResult{at: at}), nil
}
