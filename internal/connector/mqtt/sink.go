package mqtt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// brokerSink sends messages to a remote broker or the local one, at QoS 1, or at QoS 2 with
// exactly_once. If the broker supports only QoS 0, the sink sends a PINGREQ after the messages and
// treats the PINGRESP as their acknowledgement.
type brokerSink struct {
	*brokerConnection
	shared   *sharedConnection // nil if the sink has a connection of its own
	c        *connector
	w        driver.Sender
	once     *exactlyOnceState // nil at QoS 1
	over     chan struct{}
	closeErr error // why the connection ended; set before over is closed

	running sync.WaitGroup
	props   []byte // properties of the message being encoded

	// Only the reading goroutine uses these fields.
	ack     mqtt.Ack
	results []driver.SendResult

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
	c          *connector
	w          driver.Sender
	hadSession bool // the broker should have a persistent session
	// once is the state of the last connection in the given tenure. It is nil unless that used
	// QoS 2.
	once   *exactlyOnceState
	tenure uint64
}

func (bo *brokerOpener) Open(ctx context.Context) (driver.Sink, error) {
	c, w := bo.c, bo.w
	if bo.tenure != w.Tenure() {
		bo.once, bo.tenure = nil, w.Tenure()
	}
	b := &brokerSink{c: c, w: w, over: make(chan struct{})}
	o := client.Options{ClientID: w.ClientID(), CleanStart: true}
	group := w.Group()
	bo.hadSession = bo.hadSession || group.Settled > 0
	keepsRetained := !b.c.isLocal && c.Settings.Retained && w.IsOwnQueue() && w.Partition().Number == 0
	if c.Settings.ExactlyOnce && !c.broker.downgraded.Load() {
		bo.once.waitForSettlements(ctx)
		b.once = bo.once.forNextConnection()
		b.once.dropped, bo.once = w.Partition().LocalStatus().Dropped+group.Expired, b.once
		requestPersistentSession(&o)
	} else if keepsRetained && !c.Settings.CleanSession {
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
	bo.once, bo.hadSession = b.once, true
	if b.once != nil {
		c.warnAboutExpiry(b.brokerConnection)
		if lost {
			c.reportMissingSession("exactly-once delivery is not guaranteed, and messages that were in flight may be duplicated")
		}
		b.running.Go(b.releaseLoop) // exits when the connection closes
	}
	if lost && keepsRetained && b.retain { // with clean_session, after each reconnect
		c.Runner.ResendRetained()
	}
	if b.shared != nil {
		b.shared.sink.Store(b)
		return b, nil
	}
	read := b.read
	if b.c.isLocal {
		read = b.readLocal
	}
	b.running.Go(read) // this goroutine and the next exit when the connection closes
	b.running.Go(func() { b.flushLoop(b.over) })
	if b.resumed && len(c.In) == 0 && o.ClientID == c.Settings.ClientID {
		// The connector has no inbound routes now, but an earlier configuration may have had some
		// that used this session. Remove their subscriptions.
		c.unsubscribeRemoved(b.brokerConnection, c.firstControlID(w.Partition()))
	}
	return b, nil
}

// connect takes the shared connection, or opens a connection with the options o.
func (b *brokerSink) connect(ctx context.Context, o *client.Options) (err error) {
	if b.c.isLocal {
		b.brokerConnection, err = b.c.dialOwnBroker(ctx, o)
		return err
	} else if !b.w.UsesSharedConnection() {
		b.brokerConnection, err = b.c.dialAndAnnounce(ctx, b.w, o)
		return err
	}
	b.shared = b.c.broker.shared.Swap(nil)
	if b.shared == nil {
		return driver.ErrClosedBySender // the inbound bridge reports the cause
	}
	b.brokerConnection, b.over = b.shared.brokerConnection, b.shared.over
	return nil
}

func (b *brokerSink) Window() int {
	_, held := b.once.bounds()
	return min(b.c.BufferSize(), max(0, b.receiveMaximum-held))
}
func (b *brokerSink) Ended() <-chan struct{} { return b.over }

// IsSequenced implements driver.SequencedSink, as does Bounds.
func (b *brokerSink) IsSequenced() bool                 { return b.once != nil }
func (b *brokerSink) Bounds() (offset uint64, held int) { return b.once.bounds() }

func (b *brokerSink) Err() error {
	if b.shared != nil {
		return b.shared.err
	}
	return b.closeErr
}

// Meter implements driver.Sink. On a connection that is shared with the inbound routes, received
// bytes also count as progress, because an acknowledgement can be queued behind inbound messages.
func (b *brokerSink) Meter() progress.TrafficFunc {
	if b.shared != nil {
		return b.tcp.Traffic
	} else if b.tcp == nil { // only responses count as the progress of local routes
		return func() (int64, int64) { return 0, 0 }
	}
	return progress.OutboundOnly(b.tcp.Traffic)
}

func (b *brokerSink) Close() {
	if b.shared != nil {
		b.shared.closed.Store(true)
	}
	b.disconnect()
	<-b.over
	b.running.Wait()
}

// Send implements driver.Sink.
func (b *brokerSink) Send(ctx context.Context, list []*driver.Outgoing) error {
	defer context.AfterFunc(ctx, b.disconnect)() // interrupts a blocked write
	b.writing.Lock()
	defer b.writing.Unlock()
	now := b.c.Now()
	var settled []driver.SendResult
	for _, m := range list {
		if b.isEnding.Load() {
			break // the next connection sends the rest
		}
		if taken, err := b.bufferPublish(m, now); taken || err != nil {
			settled = append(settled, driver.SendResult{Index: m.Index, Err: err})
			if b.once != nil && !m.InTrial {
				b.buf = b.once.advance(b.buf, m.Offset, false)
			}
		} else if len(b.buf) >= progress.WriteSize {
			if err := b.write(); err != nil {
				return b.explainWriteError(err)
			}
		}
	}
	b.w.Report(settled, nil)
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
		return b.Err()
	case <-time.After(time.Second):
		return err
	}
}

// classifyTimeout wraps a timeout error in driver.ErrNoResponse, so that the failure is not
// attributed to a message. It returns other errors unchanged.
func classifyTimeout(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("%w: %w", driver.ErrNoResponse, err)
	}
	return err
}

var queuePrefix = []byte(queues.Prefix)

// bufferPublish appends a PUBLISH for m to the output buffer. It skips the message and returns true
// if the remote broker already has it, or returns an error if the message can never be sent. The
// caller must hold the writing mutex.
func (b *brokerSink) bufferPublish(m *driver.Outgoing, now int64) (taken bool, err error) {
	h := mqtt.PublishHead{QoS: min(1, b.qos), Retain: m.Retain && b.retain && !b.c.Settings.StripRetain, PacketID: m.Index + 1, Expiry: -1}
	if m.Expires != 0 {
		h.Expiry = max(1, (m.Expires-now+999)/1000)
	}
	if b.c.isLocal {
		if m.Route.Retain != nil && m.Failure == "" {
			h.Retain = *m.Route.Retain
		}
		if b.props, err = b.c.markLocalHop(b.props[:0], m); err != nil {
			return false, err
		}
	} else if b.version == mqtt.V5 {
		via, hops := message.ReadPath(m.Props)
		if back := driver.HasBroker(via, b.brokerID) || driver.HasBroker(via, b.c.Self()); back && (len(via) > 1 || !b.shouldEcho(m, via[0])) {
			b.c.ReportDrop(drop.BridgeLoop, m.From, "")
			return true, nil
		}
		if hops >= driver.MaxHops {
			return false, driver.NewHopLimitError(hops)
		}
		b.props = message.AppendHop(append(b.props[:0], m.Props...), b.c.Self(), m.From, m.Topic, m.Payload)
	}
	if !b.c.isLocal {
		if err := b.confine(m); err != nil {
			return false, err
		}
	}
	// The source queue has applied these, or has captured the message without applying them.
	if bytes.HasPrefix(m.Topic, queuePrefix) && !b.w.IsOwnQueue() {
		b.props = message.RemoveUserProperties(b.props, "dedup-id", "delay")
	}
	if size := mqtt.PublishSize(b.version, h, len(m.Topic), len(b.props), len(m.Payload)); size > b.maxPacketSize {
		return false, fmt.Errorf("the packet size of %d bytes exceeds the destination broker's limit of %d bytes", size, b.maxPacketSize)
	}
	if err := message.ValidateTopic(m.Topic); err != nil {
		return false, fmt.Errorf("the route maps the message to an invalid remote topic: %w", err)
	}
	if b.once != nil {
		h.QoS, h.PacketID = 2, packetID(m.Offset)
		if m.InTrial {
			b.once.recordTrial(m.Offset)
		} else {
			b.buf = b.once.advance(b.buf, m.Offset, true)
		}
	}
	if h.QoS == 0 {
		b.unconfirmedMu.Lock()
		b.unconfirmed = append(b.unconfirmed, unconfirmedMessage{m.Index, b.pings + 1})
		b.unconfirmedMu.Unlock()
	}
	if h.QoS == 1 {
		b.unanswered.Add(1)
	}
	b.buf = mqtt.AppendPublish(b.buf, b.version, h, m.Topic, b.props, m.Payload)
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
func (b *brokerSink) shouldEcho(m *driver.Outgoing, sourceBroker []byte) bool {
	c := b.c
	if !m.Retain || !b.announcedID || string(sourceBroker) != b.brokerID || c.Self() < b.brokerID {
		return false
	}
	_, fetched := driver.AppendTopic(nil, c.receives, m.Topic)
	return !fetched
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
			if limit := b.w.ExpectedInFlight(b.Window()); b.qos > 0 && limit >= minBatchedWindow {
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
	b.w.Report(b.results, b.once.takeReleaseCallback())
	b.results = b.results[:0]
}

// confirmByPing collects results for the QoS 0 messages that were sent before the most recently
// answered PINGREQ.
func (b *brokerSink) confirmByPing() {
	b.unconfirmedMu.Lock()
	defer b.unconfirmedMu.Unlock()
	for len(b.unconfirmed) > 0 && b.unconfirmed[0].ping <= b.pongs {
		b.results, b.unconfirmed = append(b.results, driver.SendResult{Index: b.unconfirmed[0].at}), b.unconfirmed[1:]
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
func (b *brokerSink) handleAck(list []driver.SendResult, head mqtt.Header, body []byte) ([]driver.SendResult, error) {
	ack := &b.ack
	*ack = mqtt.Ack{Type: head.Type}
	if err := ack.Decode(b.version, head.Flags, body); err != nil {
		return list, err
	}
	at, known := ack.PacketID-1, true
	if b.once != nil {
		b.once.handleAck(ack)
		if ack.Type == mqtt.PUBCOMP {
			b.w.Resume()
			return list, nil
		}
		at, known = b.w.FindInFlight(func(offset uint64) bool { return packetID(offset) == ack.PacketID })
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
		return append(list, driver.SendResult{Index: at, Err: refused}), nil
	case ack.Code == mqtt.UnspecifiedError:
		return list, &driver.RefusalError{Err: refused, Index: at}
	case ack.Code.IsError(): // the broker may accept the message later
		return list, &driver.OutageError{Err: refused, Pause: driver.MinBackoff}
	case b.once != nil && ack.Type == mqtt.PUBACK:
		b.c.downgradeToQoS1("the remote broker acknowledges QoS 2 messages with PUBACK instead of PUBREC")
	}
	return append(list, driver.SendResult{Index: at}), nil
}
