package mqtt

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// Mosquitto 2.0 puts the retained messages for a QoS 1 or 2 subscription into the session's queue
// all at once, and drops those beyond max_queued_messages without telling the client. At QoS 0, it
// drops messages only if the connection falls that far behind. So after a burst that may have
// reached such a limit, the bridge reads the retained messages again at QoS 0, and publishes those
// that it has missed. See retainedCopier.
//
// The copy has its own connection. Lowering the QoS of the bridge's own subscriptions, however
// briefly, could lose live messages.

const (
	// A copy is made if a connection begins with at least suspectBurst messages, of which
	// suspectRetained are retained. These are the smallest default queue and in-flight window of
	// Mosquitto. Messages at QoS 0 count only if they are retained.
	suspectBurst, suspectRetained = 100, 20
	// maxBurstWait is how long the copy waits for a pause in the bridge's own messages.
	maxBurstWait = 10 * time.Second
	// maxCopyAttempts is the number of consecutive copies that may be interrupted. The copy itself
	// may be what ends the bridge's connection.
	maxCopyAttempts = 5
	// maxObservedTopics limits retainedCopy.observed and retainedCopier.topics to about 40 MB each.
	maxObservedTopics = 1 << 20
)

// retainedCopy is the state of the copy for the current connection of an inboundBridge.
type retainedCopy struct {
	messages, retained atomic.Int64 // received by the bridge; see suspectBurst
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
	r.observed, r.isCopying = nil, false
	if expectsRetained {
		r.observed = map[uint64]observedValue{}
	}
}

// observe records a message of the bridge's own connection.
func (r *retainedCopy) observe(p *mqtt.Publish) {
	if r.observed == nil {
		return
	}
	if p.QoS > 0 || p.Retain {
		r.messages.Add(1)
		if p.Retain {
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
	r, log := &b.retainedCopy, b.c.Log
	defer func() {
		b.handling.Lock()
		defer b.handling.Unlock()
		r.observed = nil
	}()
	if !b.awaitEndOfBurst(ctx) {
		return
	}
	c := &retainedCopier{b: b, onLocalFailure: onLocalFailure, topics: map[uint64]bool{}}
	err := errors.New("the connection ended during each attempt")
	r.attempts++
	if r.attempts <= maxCopyAttempts {
		err = c.run(ctx)
	}
	switch {
	case ctx.Err() != nil || b.localFailed.Load():
		return
	case err != nil:
		log.Warn("failed to check for retained messages that the remote broker has dropped; allow the client ID, or raise the remote broker's queue limit",
			"connector", b.c.Name, "client_id", b.c.copierID(), "error", err)
	case !c.hasMarker:
		log.Warn(`connector cannot verify that it has all retained messages; compare the counts of both brokers, or use "millrace import" for Mosquitto`,
			"connector", b.c.Name, "recovered", c.copied, "reason", "the remote broker is not Mosquitto 2.0, or "+markerTopic+" is not readable")
	case len(c.incomplete) > 0:
		log.Warn(`connector is missing retained messages that the remote broker has dropped; use "millrace import", or raise the remote broker's max_queued_messages and max_queued_bytes`,
			"connector", b.c.Name, "recovered", c.copied, "filters", c.incomplete)
	default:
		log.Info("connector has all retained messages of the remote broker", "connector", b.c.Name, "recovered", c.copied)
	}
	r.attempts = 0
}

// awaitEndOfBurst waits until the remote broker has sent the retained messages that it has queued,
// because they could otherwise replace newer values from the copy. It reports whether they were so
// many that others may have been dropped.
func (b *inboundBridge) awaitEndOfBurst(ctx context.Context) bool {
	r := &b.retainedCopy
	for last, since := int64(-1), time.Now(); clock.Sleep(ctx, b.c.CheckInterval()); {
		count := r.messages.Load()
		paused, suspect := count == last, count >= suspectBurst && r.retained.Load() >= suspectRetained
		last = count
		switch {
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
func (c *connector) copierID() string { return c.SeparateReceiverID() + "-copy" }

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
	probe.disconnect()
	if probe.resumed && !clock.Sleep(ctx, b.c.Settings.Timeout) {
		b.retainedCopy.attempts = maxCopyAttempts
		return nil, context.Cause(ctx)
	}
	return b.c.dial(ctx, &client.Options{ClientID: b.c.copierID(), CleanStart: true})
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
	b.topic, fits = driver.AppendTopic(b.topic[:0], b.c.receives, p.Topic)
	if !fits || !seen && b.c.IsRetainedValue(b.topic, p.Payload) {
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
