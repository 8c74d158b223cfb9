package connector

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// Mosquitto 2.0 puts the retained messages for a QoS 1 or 2 subscription into the session's queue
// all at once, and drops those beyond max_queued_messages without telling the client. That limit
// does not apply at QoS 0. So after a burst that may have filled such a queue, the bridge reads the
// retained messages again at QoS 0, and publishes those that it has missed.
//
// The copy has its own connection. Lowering the QoS of the bridge's own subscriptions, however
// briefly, could lose live messages.

const (
	// A copy is made if a connection begins with at least suspectBurst messages at QoS 1 or 2, of
	// which suspectRetained are retained. These are the smallest default queue and in-flight window
	// of Mosquitto.
	suspectBurst, suspectRetained = 100, 20
	// maxBurstWait is how long the copy waits for a pause in the bridge's own messages.
	maxBurstWait = 10 * time.Second
	// maxCopyAttempts is the number of consecutive copies that may be interrupted. The copy itself
	// may be what ends the bridge's connection.
	maxCopyAttempts = 5
	// maxObservedTopics limits retainedCopy.observed to about 40 MB.
	maxObservedTopics = 1 << 20
)

// retainedCopy is the state of the copy for the current connection of an inboundBridge.
type retainedCopy struct {
	messages, retained atomic.Int64 // received by the bridge at QoS 1 or 2
	attempts           int          // copies started since the last one that finished

	// inboundBridge.handling guards these fields.
	observed  map[uint64]observedValue // by hash of the remote topic; nil if no copy can follow
	isCopying bool
}

// observedValue is the last retained message that the bridge itself has received on a topic.
type observedValue struct {
	payload    uint64 // hash
	duringCopy bool   // the copy's value may be older
}

// begin resets the state for a new connection. expectsRetained is true if the connection requests
// retained messages from a broker that may drop them.
func (r *retainedCopy) begin(expectsRetained bool) {
	r.messages.Store(0)
	r.retained.Store(0)
	if r.observed, r.isCopying = nil, false; expectsRetained {
		r.observed = map[uint64]observedValue{}
	}
}

// observe records a message of the bridge's own connection.
func (r *retainedCopy) observe(p *mqtt.Publish) {
	if r.observed == nil {
		return
	}
	if p.QoS > 0 {
		if r.messages.Add(1); p.Retain {
			r.retained.Add(1)
		}
	}
	name := maphash.Bytes(hashSeed, p.Topic)
	if _, known := r.observed[name]; known || (p.Retain || r.isCopying) && len(r.observed) < maxObservedTopics {
		r.observed[name] = observedValue{maphash.Bytes(hashSeed, p.Payload), r.isCopying}
	}
}

// completeRetained makes a copy if the current connection needs one. It returns when that is
// finished or ctx is done.
func (b *inboundBridge) completeRetained(ctx context.Context, onLocalFailure func(error)) {
	r, log := &b.retainedCopy, b.c.set.o.Log
	defer func() {
		b.handling.Lock()
		defer b.handling.Unlock()
		r.observed = nil
	}()
	if !b.awaitEndOfBurst(ctx) {
		return
	}
	copied, err := 0, errors.New("the connection ended during each attempt")
	if r.attempts++; r.attempts <= maxCopyAttempts {
		copied, err = b.copyRetained(ctx, onLocalFailure)
	}
	switch {
	case ctx.Err() != nil:
		return
	case err != nil:
		log.Warn("failed to check for retained messages that the remote broker has dropped; allow the client ID, or raise the remote broker's queue limit",
			"connector", b.c.Name, "client_id", b.c.copierID(), "error", err)
	default:
		log.Info("connector has all retained messages of the remote broker", "connector", b.c.Name, "recovered", copied)
	}
	r.attempts = 0
}

// awaitEndOfBurst waits until the remote broker has sent the retained messages that it has queued,
// because they could otherwise replace newer values from the copy. It reports whether they were so
// many that others may have been dropped.
func (b *inboundBridge) awaitEndOfBurst(ctx context.Context) bool {
	r := &b.retainedCopy
	for last, since := int64(-1), time.Now(); clock.Sleep(ctx, b.c.checkInterval()); {
		count := r.messages.Load()
		paused, suspect := count == last, count >= suspectBurst && r.retained.Load() >= suspectRetained
		switch last = count; {
		case b.isSubscribing():
			last, since = -1, time.Now()
		case suspect && (paused || time.Since(since) > maxBurstWait):
			return true
		case time.Since(since) > replayPeriod:
			return false
		}
	}
	return false
}

// isSubscribing reports whether a SUBSCRIBE is in flight or a refresh is postponed.
func (b *inboundBridge) isSubscribing() bool {
	s := &b.subscriptions
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.routes {
		if r.granted && r.refresh {
			return true
		}
	}
	return len(s.pending) > 0
}

// copierID returns the client ID of the connection that copies retained messages.
func (c *connector) copierID() string { return c.separateReceiverID() + "-copy" }

// dialCopier opens the copy's connection, with a clean session. Some brokers replace the client ID
// with the username, and Clean Start would then delete the bridge's own session. So dialCopier
// first connects without it, which in that case ends the bridge's connection, and thereby ctx.
func (b *inboundBridge) dialCopier(ctx context.Context) (*brokerConnection, error) {
	o := client.Options{ClientID: b.c.copierID()}
	requestPersistentSession(&o)
	probe, err := b.c.dial(ctx, &o)
	if err != nil {
		return nil, err
	}
	if probe.disconnect(); probe.resumed && !clock.Sleep(ctx, b.c.o.Timeout) {
		b.retainedCopy.attempts = maxCopyAttempts
		return nil, context.Cause(ctx)
	}
	return b.c.dial(ctx, &client.Options{ClientID: b.c.copierID(), CleanStart: true})
}

// copyRetained reads the remote retained messages at QoS 0, and returns how many it has published.
// MQTT does not mark the last one, so the copy ends at a pause. A PINGRESP shows that the pause is
// not the link's.
func (b *inboundBridge) copyRetained(ctx context.Context, onLocalFailure func(error)) (copied int, err error) {
	conn, err := b.dialCopier(ctx)
	if err != nil {
		return 0, err
	}
	over := make(chan struct{})
	defer close(over)
	go conn.flushLoop(over) // exits when this function returns
	defer conn.disconnect()
	defer context.AfterFunc(ctx, conn.disconnect)()
	var paused atomic.Bool
	pause := 2 * b.c.checkInterval()
	idle := time.AfterFunc(pause, func() {
		paused.Store(true)
		conn.bufferControl(new(mqtt.Pingreq))
		conn.requestFlush()
	})
	defer idle.Stop()
	unanswered := b.subscribeCopier(conn)
	for body := []byte(nil); err == nil; {
		var head mqtt.Header
		var p mqtt.Publish
		switch head, body, err = conn.readPacket(body); {
		case err != nil:
		case head.Type == mqtt.PINGRESP && paused.Load() && unanswered == 0:
			return copied, nil
		case head.Type == mqtt.SUBACK:
			unanswered--
			paused.Store(false)
			idle.Reset(pause)
			err = checkCopierSuback(conn, head, body)
		case head.Type != mqtt.PUBLISH:
			err = conn.handleControlPacket(head, body)
		case p.Decode(conn.version, head.Flags, body) == nil && p.Retain && p.QoS == 0:
			idle.Stop() // the local broker may be slow
			if b.publishIfMissed(ctx, &p, onLocalFailure) {
				copied++
			}
			paused.Store(false)
			idle.Reset(pause)
		}
	}
	return copied, err
}

// subscribeCopier subscribes conn to the routes that the bridge has been granted, and returns the
// number of SUBSCRIBE packets.
func (b *inboundBridge) subscribeCopier(conn *brokerConnection) (packets int) {
	b.handling.Lock()
	b.retainedCopy.isCopying = true
	b.handling.Unlock()
	s := &b.subscriptions
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, route := range b.c.in {
		if s.routes[i].granted {
			packets++
			conn.bufferControl(&mqtt.Subscribe{PacketID: packetID(uint64(packets)), Subscriptions: []mqtt.Subscription{{Filter: []byte(route.Filter)}}})
		}
	}
	conn.requestFlush()
	return packets
}

func checkCopierSuback(conn *brokerConnection, head mqtt.Header, body []byte) error {
	var ack mqtt.Suback
	err := ack.Decode(conn.version, head.Flags, body)
	if err == nil && len(ack.Codes) > 0 && ack.Codes[0].IsError() {
		return fmt.Errorf("the remote broker rejected a subscription: %w", &client.PublishError{Code: ack.Codes[0]})
	}
	return err
}

// publishIfMissed publishes a message of the copy, unless the local broker has that value or a
// newer one. It reports whether it did.
func (b *inboundBridge) publishIfMissed(ctx context.Context, p *mqtt.Publish, onLocalFailure func(error)) bool {
	b.handling.Lock()
	defer b.handling.Unlock()
	last, seen := b.retainedCopy.observed[maphash.Bytes(hashSeed, p.Topic)]
	if b.localFailed.Load() || ctx.Err() != nil || seen && (last.duringCopy || last.payload == maphash.Bytes(hashSeed, p.Payload)) {
		return false
	}
	var fits bool
	if b.topic, fits = appendTopic(b.topic[:0], b.c.receives, p.Topic); !fits || !seen && b.c.isRetainedValue(b.topic, p.Payload) {
		return false
	}
	err := b.relay(ctx, p)
	if err == nil {
		err = b.local.flush()
	}
	if err != nil {
		onLocalFailure(fmt.Errorf("local broker: %w", err))
	}
	return err == nil
}
