package mqtt

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// inboundBridge publishes messages from a remote broker on the local broker. It relays packets
// between two persistent sessions, one on each broker. A message keeps its packet identifier in
// both sessions, and is acknowledged to the remote broker only after the local broker has
// acknowledged it. The bridge therefore needs no durable state, and after any failure a new bridge
// can resume on this node or another.
type inboundBridge struct {
	driver.Keeper
	c               *connector
	local, remote   *brokerConnection
	handling        sync.Mutex        // held while a packet from the remote broker is handled
	shared          *sharedConnection // nil unless the remote connection is shared with a sender
	checkedSeparate bool              // checkSeparateSession has succeeded
	subscriptions   subscriptions
	retainedCopy    retainedCopy
	// localFailed is set if the local broker has stopped accepting messages. Later messages are
	// ignored, and the remote broker resends them on the next connection.
	localFailed    atomic.Bool
	tenure         uint64          // Partition.Tenure at the last connect, to detect a failover
	topic          []byte          // local topic of the current message
	props          []byte          // properties of the current message
	retainedTopics map[string]bool // see isRetained

	// After the local broker rejects a message, messages are published one at a time to identify
	// the rejected one. serialRemaining is the number of messages still to publish that way, and
	// serialResults carries the local broker's response to each.
	serialRemaining atomic.Int64
	serialResults   chan error // closed when the local connection ends
}

// serialMessageCount is the number of messages to publish one at a time after a rejection. The
// rejected message can be any of those that were in flight. The count exceeds the in-flight limit,
// so that it is certain to include that message.
const serialMessageCount = 2 * driver.MaxWindow

func (c *connector) newInboundBridge(k driver.Keeper) *inboundBridge {
	b := &inboundBridge{Keeper: k, c: c, retainedTopics: map[string]bool{}}
	b.subscriptions.routes, b.subscriptions.lastRetained = make([]routeSubscription, len(c.In)), map[uint64]relayedValue{}
	return b
}

// localFailureLinger is how long a shared connection stays open for the sender after the local
// broker has stopped accepting inbound messages.
const localFailureLinger = 5 * time.Second

// connect opens the local and the remote connection and relays packets until one of them ends.
func (b *inboundBridge) connect(ctx context.Context) error {
	if err := b.open(ctx); err != nil {
		return err
	}
	b.beginSubscriptions(b.localFailed.Swap(false))
	b.serialResults = make(chan error, 1)
	over, remoteClosed := make(chan struct{}), make(chan struct{})
	fromLocal, fromRemote := make(chan error, 1), make(chan error, 1)
	fail := func(err error) {
		if !b.localFailed.Swap(true) {
			fromLocal <- err
		}
	}
	var running sync.WaitGroup
	// These goroutines exit when the connections close.
	running.Go(func() {
		fromRemote <- b.relayFromRemote(ctx, fail)
		close(remoteClosed)
	})
	running.Go(func() {
		fail(b.relayFromLocal())
		close(b.serialResults)
	})
	running.Go(func() { b.remote.flushLoop(over) })
	copying, stopCopying := context.WithCancel(ctx)
	running.Go(func() { b.completeRetained(copying, fail) }) // exits after stopCopying
	b.c.broker.shared.Store(b.shared)
	local, err := b.supervise(ctx, fromLocal, fromRemote)
	stopCopying()
	b.c.broker.shared.Store(nil)
	if b.shared != nil && b.shared.closed.Load() && !local {
		err = driver.ErrClosedBySender
	}
	close(over)
	b.local.disconnect()
	b.handling.Lock()
	if local {
		b.remote.closeWrite()
		b.handling.Unlock() // the reader ignores further messages, because localFailed is set
		b.remote.closeAfter(remoteClosed)
	} else {
		b.remote.disconnect()
		b.handling.Unlock()
	}
	running.Wait()
	b.localFailed.Store(local)
	b.endSubscriptions(err)
	if b.shared != nil {
		b.shared.err = err
		if local || b.subscriptions.timedOut {
			b.shared.err = &driver.OutageError{Err: err} // no outbound message is at fault
		}
		close(b.shared.over)
	}
	return err
}

// supervise maintains the subscriptions until the connection must end. It returns the reason, and
// reports whether the reason is a failure of the local broker.
func (b *inboundBridge) supervise(ctx context.Context, fromLocal, fromRemote <-chan error) (local bool, err error) {
	tick := time.NewTicker(b.c.CheckInterval())
	defer tick.Stop()
	for err = b.maintainSubscriptions(); err == nil; {
		select {
		case err = <-fromRemote:
		case <-ctx.Done():
			err = ctx.Err()
		case <-tick.C:
			err = b.maintainSubscriptions()
			if !b.ShouldReceive() {
				err = driver.ErrNotLeader
			}
		case err = <-fromLocal:
			if _, oneMessage := errors.AsType[*driver.RefusalError](err); !oneMessage && b.shared != nil {
				b.RecordFailure(err)
				select {
				case <-time.After(localFailureLinger):
				case <-fromRemote:
				case <-ctx.Done():
				}
			}
			return true, err
		}
	}
	return false, err
}

// open connects to both brokers. If the remote broker has no session, open resets the local session
// too. The remote broker then reuses packet identifiers, and if the local session still held one of
// them, a new message would look like a duplicate.
func (b *inboundBridge) open(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, b.c.ConnectTimeout())
	defer cancel()
	if b.c.SharesConnection() && !b.checkedSeparate {
		if err := b.c.checkSeparateSession(ctx); err != nil {
			return err
		}
		b.checkedSeparate = true
	}
	o, suffix := client.Options{ClientID: b.c.SeparateReceiverID(), Bridge: true, CleanStart: true}, separateSuffix
	if b.c.SharesConnection() {
		o.ClientID, suffix = b.c.Settings.ClientID, sharedSuffix
	}
	if b.local, err = b.c.dialLocal(ctx, suffix, false); err != nil {
		return err
	}
	if !b.c.Settings.CleanSession {
		requestPersistentSession(&o)
	}
	o.Properties.ReceiveMaximum, o.Properties.Has = uint16(min(b.local.receiveMaximum, driver.MaxWindow)), o.Properties.Has.With(mqtt.PropReceiveMaximum)
	// The local session serves as a record that a remote session was created, and this record
	// survives a restart or a failover. To keep the record accurate, delete a new local session if
	// the connection to the remote broker fails.
	hadSession := b.local.resumed
	if b.remote, err = b.c.dialAndAnnounce(ctx, b, &o); err != nil {
		if hadSession {
			b.local.disconnect()
		} else {
			b.local.endSession()
		}
		return err
	}
	b.c.warnAboutExpiry(b.remote)
	if hadSession && !b.remote.resumed && !b.c.Settings.CleanSession {
		b.c.reportMissingSession("messages that were published on the remote broker while the connector was offline may be lost")
	}
	if !b.remote.resumed {
		b.local.disconnect()
		if b.local, err = b.c.dialLocal(ctx, suffix, true); err != nil {
			b.remote.disconnect()
			return err
		}
	}
	b.shared = nil
	if suffix == sharedSuffix {
		b.shared = &sharedConnection{brokerConnection: b.remote, over: make(chan struct{})}
	}
	return nil
}

// dialLocal opens an in-process connection to the local broker, with a persistent session.
func (c *connector) dialLocal(ctx context.Context, suffix string, clean bool) (*brokerConnection, error) {
	o := c.InboundOptions(suffix, clean)
	conn, _, err := openConnection(ctx, &o)
	if err != nil {
		return nil, fmt.Errorf("local broker: %w", err)
	}
	return conn, nil
}

// relayFromRemote relays packets from the remote broker until that connection fails. It calls
// onLocalFailure if the local broker fails. It flushes only when no more input is buffered, so that
// packets are written in batches.
func (b *inboundBridge) relayFromRemote(ctx context.Context, onLocalFailure func(error)) error {
	var body []byte
	defer b.reportOutboundResults()
	for {
		if b.remote.r.Buffered() == 0 {
			b.reportOutboundResults()
			b.remote.requestFlush()
			if !b.localFailed.Load() {
				if err := b.local.flush(); err != nil {
					onLocalFailure(fmt.Errorf("local broker: %w", err))
				}
			}
		}
		head, packet, err := b.remote.readPacket(body)
		if err == nil {
			body = packet
			b.handling.Lock()
			err = b.handleRemotePacket(ctx, head, packet, onLocalFailure)
			b.handling.Unlock()
		}
		if err != nil {
			return classifyTimeout(err)
		}
	}
}

// outboundSink returns the sink that shares the remote connection, or nil.
func (b *inboundBridge) outboundSink() *brokerSink {
	if b.shared == nil {
		return nil
	}
	return b.shared.sink.Load()
}

func (b *inboundBridge) reportOutboundResults() {
	if s := b.outboundSink(); s != nil {
		s.reportResults()
	}
}

// handleRemotePacket handles one packet from the remote broker.
func (b *inboundBridge) handleRemotePacket(ctx context.Context, head mqtt.Header, body []byte, fail func(error)) error {
	switch head.Type {
	case mqtt.PUBLISH:
		if !b.localFailed.Load() {
			if err := b.handlePublish(ctx, head, body); err != nil {
				fail(err)
			}
		}
		return nil
	case mqtt.PUBREL:
		ack := mqtt.Ack{Type: mqtt.PUBREL}
		err := ack.Decode(b.remote.version, head.Flags, body)
		b.local.bufferAck(&ack)
		return err
	case mqtt.SUBACK:
		return b.handleSuback(head, body)
	case mqtt.UNSUBACK: // if unsubscribing failed, later messages for that filter are dead-lettered
		b.subscriptions.unsubacksDue.Add(-1)
		return nil
	}
	if s := b.outboundSink(); s != nil {
		return s.handlePacket(head, body)
	}
	return b.remote.handleControlPacket(head, body)
}

// errNoRoute is the reason for an inbound message that matches no filter of the connector.
var errNoRoute = errors.New(partition.NoRoute.String())

var errReservedTopic = errors.New("the message maps to a reserved local topic")

// verifyPath checks and returns the path of p, which is the list of brokers that p has passed
// through. It also copies the properties of p to b.props. If the path's checksum shows that the
// path was written for a different message, the path is left out of the copy. b.topic must be the
// local topic of p.
func (b *inboundBridge) verifyPath(p *mqtt.Publish) (via [][]byte, hops int) {
	b.props = message.VerifyPath(p.Properties.AppendForward(b.props[:0]), p.Topic, b.topic, p.Payload)
	return message.ReadPath(b.props)
}

// handlePublish publishes a message from the remote broker on the local broker, or dead-letters it.
func (b *inboundBridge) handlePublish(ctx context.Context, head mqtt.Header, body []byte) error {
	var p mqtt.Publish
	if err := p.Decode(b.remote.version, head.Flags, body); err != nil {
		return b.refuseInvalid(ctx, head, body, err)
	}
	if len(p.Topic) == 0 {
		return b.refuseInvalid(ctx, head, body, errTopicAlias)
	}
	b.retainedCopy.observe(&p)
	return b.relay(ctx, &p)
}

// relay is the part of handlePublish that follows decoding.
func (b *inboundBridge) relay(ctx context.Context, p *mqtt.Publish) error {
	var fits bool
	b.topic, fits = driver.AppendTopic(b.topic[:0], b.c.receives, p.Topic)
	if !fits {
		// No route matches, so the message comes from a subscription made with earlier settings.
		return b.deadLetter(ctx, p, errNoRoute)
	}
	if b.isUnchangedReplay(p) {
		return b.ackRemote(p)
	}
	via, hops := b.verifyPath(p)
	// Drop a message that has already passed through the local broker, to prevent a loop. The
	// exception is a retained message whose path names only the local broker. It is published,
	// because the local broker may need it to resolve concurrent updates (see
	// broker/publish_bridgeloop.go).
	if driver.HasBroker(via, b.c.Self()) && (len(via) > 1 || !p.Retain) {
		b.c.ReportDrop(drop.BridgeLoop, b.topic, "")
		return b.ackRemote(p)
	}
	if hops > driver.MaxHops {
		return b.deadLetter(ctx, p, driver.NewHopLimitError(hops))
	}
	b.props = message.AppendHop(b.props, b.remote.brokerID, p.Topic, b.topic, p.Payload)
	if message.Reserved(b.topic) {
		return b.deadLetter(ctx, p, errReservedTopic)
	}
	if err := b.confine(p.Topic); err != nil {
		return b.deadLetter(ctx, p, err)
	}
	h := mqtt.PublishHead{Dup: p.Dup, QoS: p.QoS, Retain: b.isRetained(p), PacketID: p.PacketID, Expiry: -1}
	if p.Properties.Has.Contains(mqtt.PropMessageExpiry) {
		h.Expiry = int64(p.Properties.MessageExpiry)
	}
	if size := mqtt.PublishSize(mqtt.V5, h, len(b.topic), len(b.props), len(p.Payload)); size > b.local.maxPacketSize {
		return b.deadLetter(ctx, p, fmt.Errorf("the packet size of %d bytes exceeds the local broker's limit of %d bytes", size, b.local.maxPacketSize))
	}
	if err := message.ValidateTopic(b.topic); err != nil {
		return b.deadLetter(ctx, p, fmt.Errorf("the route maps the message to an invalid local topic: %w", err))
	}
	return b.publish(ctx, p, h)
}

// maxRetainedTopics limits the size of inboundBridge.retainedTopics. For further topics, isRetained
// only checks the local broker's retained messages.
const maxRetainedTopics = 100_000

// isRetained reports whether p must be retained on the local topic b.topic.
//
// Some remote brokers clear the retain flag of live messages. With such a broker, the bridge cannot
// see which messages update a retained value. So once a topic has had a retained message, the
// bridge retains all later messages on that topic. Otherwise the first retained value would never
// be replaced.
func (b *inboundBridge) isRetained(p *mqtt.Publish) bool {
	if !b.remote.hidesRetain {
		return p.Retain
	}
	known := b.retainedTopics[string(b.topic)]
	retained := p.Retain || known || b.c.Retained.Has(string(b.topic))
	if retained && !known && len(b.retainedTopics) < maxRetainedTopics {
		b.retainedTopics[string(b.topic)] = true
	}
	return retained
}

// publish sends a message to the local broker. While messages are published one at a time, it also
// waits for the response.
func (b *inboundBridge) publish(ctx context.Context, p *mqtt.Publish, h mqtt.PublishHead) error {
	careful := b.serialRemaining.Load() > 0
	b.local.writing.Lock()
	b.local.buf = mqtt.AppendPublish(b.local.buf, mqtt.V5, h, b.topic, b.props, p.Payload)
	if careful && p.QoS == 0 {
		// A QoS 0 message gets no acknowledgement. Send a PINGREQ after it, and wait for the
		// PINGRESP instead.
		b.local.buf = new(mqtt.Pingreq).Append(b.local.buf, mqtt.V5)
	}
	var err error
	if careful || len(b.local.buf) >= progress.WriteSize {
		err = b.local.write()
	}
	b.local.writing.Unlock()
	if p.QoS == 0 {
		b.c.Received.Add(1)
	}
	if err != nil || !careful {
		return err
	}
	err, ok := <-b.serialResults
	if !ok {
		return nil // relayFromLocal has exited and reports the error
	}
	b.serialRemaining.Add(-1)
	if _, never := errors.AsType[*driver.RefusalError](err); never {
		return b.deadLetter(ctx, p, err)
	}
	if err == nil {
		err = b.ackRemote(p)
	}
	return err
}

// ackRemote acknowledges p to the remote broker.
func (b *inboundBridge) ackRemote(p *mqtt.Publish) error {
	switch p.QoS {
	case 1:
		b.remote.bufferAck(&mqtt.Ack{Type: mqtt.PUBACK, PacketID: p.PacketID})
	case 2:
		b.remote.bufferAck(&mqtt.Ack{Type: mqtt.PUBREC, PacketID: p.PacketID})
	}
	return nil
}

// relayFromLocal relays acknowledgements from the local broker to the remote broker until an error
// occurs.
func (b *inboundBridge) relayFromLocal() error {
	var body []byte
	for {
		if b.local.r.Buffered() == 0 {
			b.remote.requestFlush()
		}
		head, packet, err := b.local.readPacket(body)
		if err != nil {
			return fmt.Errorf("local broker: %w", err)
		}
		body = packet
		switch head.Type {
		case mqtt.PUBACK, mqtt.PUBREC, mqtt.PUBCOMP:
			ack := mqtt.Ack{Type: head.Type}
			err = ack.Decode(mqtt.V5, head.Flags, packet)
			if err == nil {
				err = b.handleLocalAck(&ack)
			}
		case mqtt.PINGRESP:
			b.serialResults <- nil
		default:
			err = b.local.handleControlPacket(head, packet)
			if d, ok := errors.AsType[*client.DisconnectError](err); ok && driver.IsPermanentRejection(d.Disconnect.Code) {
				err = b.handleRejection(&driver.RefusalError{Err: err})
			}
		}
		if err != nil {
			return err
		}
	}
}

// handleLocalAck handles an acknowledgement from the local broker. A rejection is never relayed to
// the remote broker, because brokers other than Millrace treat any PUBACK as a successful delivery,
// regardless of its reason code.
func (b *inboundBridge) handleLocalAck(ack *mqtt.Ack) error {
	if ack.Code.IsError() && ack.Type != mqtt.PUBCOMP {
		why := &client.PublishError{Code: ack.Code, Properties: ack.Properties}
		if driver.IsPermanentRejection(ack.Code) || message.IsRejectedFinally(ack) {
			return b.handleRejection(&driver.RefusalError{Err: why, Index: ack.PacketID})
		}
		return fmt.Errorf("the local broker is not accepting messages: %w", why)
	}
	if ack.Type != mqtt.PUBCOMP {
		b.c.Received.Add(1)
		if b.serialRemaining.Load() > 0 {
			b.serialResults <- nil
			return nil
		}
	}
	b.remote.bufferAck(ack)
	return nil
}

// handleRejection handles a permanent rejection by the local broker. If messages are being
// published one at a time, the current message is dead-lettered. Otherwise the connection ends, and
// the next connection publishes messages one at a time to find the rejected one.
func (b *inboundBridge) handleRejection(why *driver.RefusalError) error {
	if b.serialRemaining.Load() > 0 {
		b.serialResults <- why
		return nil
	}
	b.serialRemaining.Store(serialMessageCount)
	return why
}

// deadLetter stores a message that cannot be published locally in the connector's queue of refused
// messages, and acknowledges it to the remote broker.
func (b *inboundBridge) deadLetter(ctx context.Context, p *mqtt.Publish, why error) error {
	if !utf8.Valid(p.Payload) { // consumers may reject a payload that is wrongly declared as text
		p.Properties.Has = p.Properties.Has.Without(mqtt.PropPayloadFormat)
	}
	if err := b.c.Runner.StoreRefused(ctx, b.Partition(), &partition.Message{Topic: p.Topic, Props: p.Properties.AppendForward(nil), Payload: p.Payload}, why); err != nil {
		return err
	}
	return b.ackRemote(p)
}
