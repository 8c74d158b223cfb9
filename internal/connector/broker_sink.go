package connector

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// brokerSink sends messages to a remote broker or the local one, at QoS 1, or at QoS 2 with
// exactly_once. If the broker supports only QoS 0, the sink sends a PINGREQ after the messages and
// treats the PINGRESP as their acknowledgement.
type brokerSink struct {
	*brokerConnection
	shared   *sharedConnection // nil if the sink has a connection of its own
	w        *partitionSender
	isLocal  bool              // see brokerOpener
	once     *exactlyOnceState // nil at QoS 1
	over     chan struct{}
	closeErr error // why the connection ended; set before over is closed

	running sync.WaitGroup
	props   []byte // properties of the message being encoded

	// Only the reading goroutine uses these fields.
	ack     mqtt.Ack
	results []sendResult

	// These fields are used by readLocal.
	unanswered atomic.Int64 // messages sent at QoS 1
	isEnding   atomic.Bool  // no more messages may be sent

	unconfirmedMu sync.Mutex
	unconfirmed   []unconfirmedMessage // messages sent at QoS 0; guarded by unconfirmedMu
}

// unconfirmedMessage is a message that was sent at QoS 0. It counts as delivered once the broker
// answers the PINGREQ whose sequence number is in the ping field.
type unconfirmedMessage struct {
	at   uint16
	ping uint64
}

// detectionExpiry is the expiry interval, in seconds, of a session whose only purpose is to detect
// that the remote broker has lost its data.
const detectionExpiry = 30 * 24 * 60 * 60

// brokerOpener opens the sinks of one sender.
type brokerOpener struct {
	ps         *partitionSender
	isLocal    bool // the destination is the local broker
	hadSession bool // the broker should have a persistent session
}

func (bo *brokerOpener) open(ctx context.Context) (sink, error) {
	c, w := bo.ps.c, bo.ps
	b := &brokerSink{w: w, isLocal: bo.isLocal, over: make(chan struct{})}
	o := client.Options{ClientID: c.clientID(w.p), CleanStart: true}
	group := w.groupStatus()
	bo.hadSession = bo.hadSession || group.Settled > 0
	keepsRetained := !b.isLocal && c.o.Retained && w.from.isOwnQueue() && w.p.Number == 0
	if c.o.ExactlyOnce && !c.broker.downgraded.Load() {
		w.once.waitForSettlements(ctx)
		b.once = w.once.forNextConnection()
		b.once.dropped, w.once = w.p.LocalStatus().Dropped+group.Expired, b.once
		requestPersistentSession(&o)
	} else if keepsRetained && !c.o.CleanSession {
		requestPersistentSession(&o)
		o.Properties.SessionExpiry = detectionExpiry
	}
	if err := b.connect(ctx, &o); err != nil {
		return nil, err
	}
	if b.once != nil && b.qos < 2 {
		b.once = nil
		c.downgradeToQoS1(fmt.Sprintf("the remote broker supports at most QoS %d", b.qos))
	}
	lost := bo.hadSession && !b.resumed
	w.once, bo.hadSession = b.once, true
	if b.once != nil {
		c.warnAboutExpiry(b.brokerConnection)
		if lost {
			c.reportMissingSession("exactly-once delivery is not guaranteed, and messages that were in flight may be duplicated")
		}
		b.running.Go(b.releaseLoop) // exits when the connection closes
	}
	if lost && keepsRetained && b.retain { // with clean_session, after each reconnect
		wake.Signal(c.resync)
	}
	if b.shared != nil {
		b.shared.sink.Store(b)
		return b, nil
	}
	read := b.read
	if b.isLocal {
		read = b.readLocal
	}
	b.running.Go(read) // this goroutine and the next exit when the connection closes
	b.running.Go(func() { b.flushLoop(b.over) })
	if b.resumed && len(c.in) == 0 && o.ClientID == c.o.ClientID {
		// The connector has no inbound routes now, but an earlier configuration may have had some
		// that used this session. Remove their subscriptions.
		c.unsubscribeRemoved(b.brokerConnection, c.firstControlID(w.p))
	}
	return b, nil
}

// connect takes the shared connection, or opens a connection with the options o.
func (b *brokerSink) connect(ctx context.Context, o *client.Options) (err error) {
	if b.isLocal {
		b.brokerConnection, err = b.w.c.dialOwnBroker(ctx, o)
		return err
	} else if !b.w.usesSharedConnection() {
		b.brokerConnection, err = b.w.dialAndAnnounce(ctx, o)
		return err
	}
	b.shared = b.w.c.broker.shared.Swap(nil)
	if b.shared == nil {
		return errClosedBySender // the inbound bridge reports the cause
	}
	b.brokerConnection, b.over = b.shared.brokerConnection, b.shared.over
	return nil
}

func (b *brokerSink) window() int {
	_, held := b.once.bounds()
	return min(b.w.c.bufferSize(), max(0, b.receiveMaximum-held))
}
func (b *brokerSink) ended() <-chan struct{} { return b.over }

func (b *brokerSink) err() error {
	if b.shared != nil {
		return b.shared.err
	}
	return b.closeErr
}

// meter implements sink. On a connection that is shared with the inbound routes, received bytes
// also count as progress, because an acknowledgement can be queued behind inbound messages.
func (b *brokerSink) meter() trafficFunc {
	if b.shared != nil {
		return b.tcp.traffic
	} else if b.tcp == nil { // only responses count as the progress of local routes
		return func() (int64, int64) { return 0, 0 }
	}
	return outboundOnly(b.tcp.traffic)
}

func (b *brokerSink) close() {
	if b.shared != nil {
		b.shared.closed.Store(true)
	}
	b.disconnect()
	<-b.over
	b.running.Wait()
}

// send implements sink.
func (b *brokerSink) send(ctx context.Context, list []*outgoingMessage) error {
	defer context.AfterFunc(ctx, b.disconnect)() // interrupts a blocked write
	b.writing.Lock()
	defer b.writing.Unlock()
	now := b.w.c.set.o.Queues.Clock().Now()
	var settled []sendResult
	for _, m := range list {
		if b.isEnding.Load() {
			break // the next connection sends the rest
		}
		if taken, err := b.bufferPublish(m, now); taken || err != nil {
			settled = append(settled, sendResult{at: m.at, err: err})
			if b.once != nil && !m.inTrial {
				b.buf = b.once.advance(b.buf, m.offset, false)
			}
		} else if len(b.buf) >= writeSize {
			if err := b.write(); err != nil {
				return b.explainWriteError(err)
			}
		}
	}
	b.w.handleResults(settled, nil)
	if b.qos == 0 {
		b.bufferPing()
	}
	return b.explainWriteError(b.write())
}

// explainWriteError returns the reason why the connection ended, if the reading goroutine has found
// one. Otherwise it returns err, which may be nil. The caller must hold the writing mutex.
func (b *brokerSink) explainWriteError(err error) error {
	if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		return classifyTimeout(err)
	}
	b.writing.Unlock() // the reader's goroutines write as they exit
	defer b.writing.Lock()
	select {
	case <-b.over:
		return b.err()
	case <-time.After(time.Second):
		return err
	}
}

// classifyTimeout wraps a timeout error in errNoResponse, so that the failure is not attributed to
// a message. It returns other errors unchanged.
func classifyTimeout(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("%w: %w", errNoResponse, err)
	}
	return err
}

// bufferPublish appends a PUBLISH for m to the output buffer. It skips the message and returns true
// if the remote broker already has it, or returns an error if the message can never be sent. The
// caller must hold the writing mutex.
func (b *brokerSink) bufferPublish(m *outgoingMessage, now int64) (taken bool, err error) {
	h := mqtt.PublishHead{QoS: min(1, b.qos), Retain: m.retain && b.retain && !b.w.c.o.StripRetain, PacketID: m.at + 1, Expiry: -1}
	if m.expires != 0 {
		h.Expiry = max(1, (m.expires-now+999)/1000)
	}
	if b.isLocal {
		if m.route.Retain != nil && m.failure == "" {
			h.Retain = *m.route.Retain
		}
		if b.props, err = b.w.c.markLocalHop(b.props[:0], m); err != nil {
			return false, err
		}
	} else if b.version == mqtt.V5 {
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
	if !b.isLocal {
		if err := b.confine(m); err != nil {
			return false, err
		}
	}
	if size := mqtt.PublishSize(b.version, h, len(m.topic), len(b.props), len(m.payload)); size > b.maxPacketSize {
		return false, fmt.Errorf("the packet size of %d bytes exceeds the destination broker's limit of %d bytes", size, b.maxPacketSize)
	}
	if err := message.ValidateTopic(m.topic); err != nil {
		return false, fmt.Errorf("the route maps the message to an invalid remote topic: %w", err)
	}
	if b.once != nil {
		h.QoS, h.PacketID = 2, packetID(m.offset)
		if m.inTrial {
			b.once.recordTrial(m.offset)
		} else {
			b.buf = b.once.advance(b.buf, m.offset, true)
		}
	}
	if h.QoS == 0 {
		b.unconfirmedMu.Lock()
		b.unconfirmed = append(b.unconfirmed, unconfirmedMessage{m.at, b.pings + 1})
		b.unconfirmedMu.Unlock()
	}
	if h.QoS == 1 {
		b.unanswered.Add(1)
	}
	b.buf = mqtt.AppendPublish(b.buf, b.version, h, m.topic, b.props, m.payload)
	return false, nil
}

// shouldEcho reports whether m must be sent back to sourceBroker, the broker that m came from. It
// is called if sourceBroker is the only broker that m has passed through. Only retained messages
// are sent back, so that both brokers end up with the same value after concurrent updates (see
// broker/publish_bridgeloop.go).
//
// Of two connected Millrace brokers, only the one with the greater identity sends retained messages
// back. If this connector also has an inbound route for the topic, it does not send m back, and
// leaves the echo to the remote broker.
func (b *brokerSink) shouldEcho(m *outgoingMessage, sourceBroker []byte) bool {
	c := b.w.c
	if !m.retain || !b.announcedID || string(sourceBroker) != b.brokerID || c.set.self < b.brokerID {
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

// minBatchedWindow is the smallest in-flight limit at which acknowledgements are read in batches.
// With a smaller limit, waiting for a batch would reduce the throughput.
const minBatchedWindow = 100

// read reads acknowledgements and reports them to the sender in batches, until the connection
// closes. It waits for at most half of the in-flight limit to be acknowledged, so that the remote
// broker still has messages to process during the wait.
func (b *brokerSink) read() {
	defer close(b.over)
	var body []byte
	for {
		head, packet, err := b.readPacket(body)
		if err == nil {
			body = packet
			err = b.handlePacket(head, packet)
		}
		if err != nil || b.r.Buffered()+b.batched.r.Buffered() == 0 {
			b.reportResults()
			b.batched.minBytes = 0
			if limit := b.w.inFlightLimit(b.window()); b.qos > 0 && limit >= minBatchedWindow && !b.w.isLimitedByBytes() {
				b.batched.minBytes = limit / 2 * ackSize
			}
		}
		if err != nil {
			b.closeErr = classifyTimeout(err)
			_ = b.tcp.Close() // unblocks a pending write
			return
		}
	}
}

// reportResults passes the results that handlePacket has collected to the sender.
func (b *brokerSink) reportResults() {
	b.w.handleResults(b.results, b.once.takeReleaseCallback())
	b.results = b.results[:0]
}

// confirmByPing collects results for the QoS 0 messages that were sent before the most recently
// answered PINGREQ.
func (b *brokerSink) confirmByPing() {
	b.unconfirmedMu.Lock()
	defer b.unconfirmedMu.Unlock()
	for len(b.unconfirmed) > 0 && b.unconfirmed[0].ping <= b.pongs {
		b.results, b.unconfirmed = append(b.results, sendResult{at: b.unconfirmed[0].at}), b.unconfirmed[1:]
	}
}

// handlePacket handles a packet from the remote broker. If the packet acknowledges or permanently
// rejects a message, the result is collected for reportResults.
func (b *brokerSink) handlePacket(head mqtt.Header, body []byte) (err error) {
	switch head.Type {
	case mqtt.PUBACK, mqtt.PUBREC, mqtt.PUBCOMP:
		b.results, err = b.handleAck(b.results, head, body)
	case mqtt.PUBLISH, mqtt.PUBREL, mqtt.UNSUBACK:
		// Ignore these packets, which belong to inbound routes that were removed. The messages are
		// not acknowledged, so they stay in the remote session.
	default:
		err = b.handleControlPacket(head, body)
		b.confirmByPing()
	}
	return err
}

// handleAck appends to list the result that an acknowledgement carries, if any.
func (b *brokerSink) handleAck(list []sendResult, head mqtt.Header, body []byte) ([]sendResult, error) {
	ack := &b.ack
	*ack = mqtt.Ack{Type: head.Type}
	if err := ack.Decode(b.version, head.Flags, body); err != nil {
		return list, err
	}
	at, known := ack.PacketID-1, true
	if b.once != nil {
		b.once.handleAck(ack)
		if ack.Type == mqtt.PUBCOMP {
			b.w.handlePubcomp()
			return list, nil
		}
		at, known = b.w.ringIndex(ack.PacketID)
		if !known {
			return list, nil
		}
	}
	var refused error
	if ack.Code.IsError() {
		refused = &client.PublishError{Code: ack.Code, Properties: ack.Properties}
	}
	switch {
	case ack.Code == mqtt.TopicNameInvalid, ack.Code == mqtt.PayloadFormatInvalid, ack.Code == mqtt.NotAuthorized, message.IsRejectedFinally(ack):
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
