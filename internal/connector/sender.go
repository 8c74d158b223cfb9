package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// outgoingMessage is a buffered message, with the state that only its sender sees.
type outgoingMessage struct {
	driver.Outgoing
	token    partition.LeaseToken
	liveOnly bool // the topic matches the connector's live_only setting

	isInKeyShare bool // counted by keyShares
	keyBytes     int  // the size that keyShares has counted

	done      bool // the message has a final result; guarded by the sender's mu
	suspicion      // guarded by the sender's mu
	transformState
}

// sendResult is the final result of sending one message.
type sendResult struct {
	at        uint16
	err       error // nil if the message was accepted; otherwise a permanent rejection
	expired   bool  // the message was not sent because it has expired
	filtered  bool  // the message was not sent because the routes filtered it out
	looped    bool  // the message was not sent because it has already passed its local route
	sentAhead bool  // the message was accepted before the queue delivered it; see scout
}

// Limits and timing of a partitionSender.
const (
	// minBytes is the number of bytes that a sender may buffer even if the connectors have used up
	// their memory budget.
	minBytes = 256 << 10

	// alarmingRejections is the number of consecutive rejections that marks a connection as down.
	// The likely cause is then the connector's settings or permissions, not the messages.
	alarmingRejections = 20

	maxBackoff = time.Minute
)

// retryAtOnceError ends a connection and resets the backoff. It does not unwrap, so its cause
// blames no message.
type retryAtOnceError struct{ error }

// partitionSender sends the messages of a partition while this node is its leader. It holds them in
// a ring buffer: positions [first, next) were delivered by the queue, and [first, sent) were sent
// on the current connection.
type partitionSender struct {
	connectionKeeper
	from        *sourceQueue
	consumer    *queues.Consumer
	opener      driver.Opener
	checkpoints driver.Checkpointer
	pace        *rate.Limiter
	sequence    driver.SequencedSink // the current sink, if it is sequenced
	batch       []*driver.Outgoing   // reused for each call of Sink.Send
	connectedAt atomic.Int64         // node time when the last connection began
	pacing      atomic.Bool          // the sender is waiting for the rate limiter
	builder     *rowBuilder          // nil if all routes forward messages unchanged
	births      birthCache

	settling sync.Mutex // keeps checkpoints in order; acquired before mu

	mu                sync.Mutex
	ring              []*outgoingMessage // mu guards ring and the fields below
	messages          []*outgoingMessage // those of ring, by an index that never changes
	first, next, sent uint64
	endOffset         uint64 // exceeds the offsets of all buffered messages
	shares            keyShares
	bytes             int
	rowBytes          int // the part of bytes that transformations have added
	// tenure identifies the leadership period (Partition.Tenure) in which the buffered messages
	// were delivered. Only the run goroutine writes it.
	tenure uint64
	// fullAt is nonzero while the queue is waiting for free space in the buffer: the sender
	// declined a delivery and has not yet notified the queue to continue. The value is one more
	// than the number of bytes that were buffered when the last delivery was declined.
	fullAt       int
	openedAt     time.Time // when the current connection was opened
	lastActivity time.Time // time of the last response, or of the first send after it
	diagnosis    diagnosis
	scout        scout
	timer        *time.Timer // see wakeAt; nil until first needed
	rejections   int         // messages rejected since a message was last accepted
	// doublings is the number of large transfers that timed out. Each one doubles the timeout for
	// large transfers, because the transfer may only have been slow: a proxy can hide its progress
	// from the sender.
	doublings        int
	sendsSingly      bool // the current sink has one message in each request
	isConcurrent     bool // of the current sink; see trialConditions
	hasFailedRequest bool // on the current sink; see needsNewSink
	down             bool // the connection counts as down until a message is accepted
	// failingRoute, if not nil, is the route whose message must be accepted for that.
	failingRoute *config.ConnectorRoute
	// Messages that were acknowledged or expired but are not settled yet.
	unsettled []partition.LeaseToken
}

func newPartitionSender(from *sourceQueue, consumer *queues.Consumer, p *queues.Partition) *partitionSender {
	w := &partitionSender{connectionKeeper: newConnectionKeeper(from.c, p, "outbound"), from: from, consumer: consumer, pace: newRateLimiter(from.c.Settings.Rate)}
	w.ring = make([]*outgoingMessage, from.c.BufferSize())
	w.messages = make([]*outgoingMessage, len(w.ring))
	if from.isOwnQueue() {
		w.shares.limit = from.c.keyShare
	}
	w.opener = from.c.driver.NewOpener(w)
	w.checkpoints, _ = w.opener.(driver.Checkpointer)
	if w.checkpoints == nil {
		w.checkpoints = noCheckpoint{w}
	}
	w.wake, w.primary = make(chan struct{}, 1), p.Number == 0 && from == from.c.firstSource() && len(from.c.In) == 0
	if needsRowBuilder(&from.c.Settings, from.out) {
		w.builder = newRowBuilder(&from.c.Settings, from.out)
		for i := 0; from.c.Kind.MarksRoutes && i < len(from.out); i++ {
			w.builder.routeIDs = append(w.builder.routeIDs, from.c.RouteID(&from.out[i]))
		}
	}
	return w
}

// capacity returns the size of the ring buffer, which never changes.
func (ps *partitionSender) capacity() uint64 { return uint64(len(ps.ring)) }

// isFull reports whether the buffer takes no more messages. The caller must hold mu.
func (ps *partitionSender) isFull() bool { return ps.fullAt > 0 || ps.next-ps.first == ps.capacity() }

// slot returns the message at a position of the ring buffer. The caller must hold mu.
func (ps *partitionSender) slot(position uint64) *outgoingMessage {
	return ps.ring[position%ps.capacity()]
}

// newRateLimiter returns a limiter for perSecond messages per second, with a burst of one tenth of
// that. 0 means no limit.
func newRateLimiter(perSecond int) *rate.Limiter {
	if perSecond == 0 {
		return rate.NewLimiter(rate.Inf, driver.MaxWindow)
	}
	return rate.NewLimiter(rate.Limit(perSecond), min(driver.MaxWindow, max(1, perSecond/10)))
}

// deliver copies a message from the queue into the ring buffer. The caller must hold the
// partition's lock.
func (ps *partitionSender) deliver(d *partition.Delivery) partition.OfferResult {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.tenure != ps.p.Tenure() { // the buffered messages predate the last leadership change
		ps.fullAt = ps.bytes + 1
		ps.signalWake()
		return partition.NoRoom
	}
	if ps.next-ps.first == ps.capacity() || ps.bytes > driver.MaxBytes || ps.bytes > minBytes && ps.c.set.isOverBudget() {
		if ps.fullAt == 0 {
			ps.signalWake() // ends the wait for a fuller batch
		}
		ps.fullAt = ps.bytes + 1
		return partition.NoRoom
	}
	at := ps.next % ps.capacity()
	m := ps.ring[at]
	if m == nil {
		m = &outgoingMessage{Index: uint16(at)}
		ps.ring[at], ps.messages[at] = m, m
	}
	m.token = d.Token
	if !ps.load(m, &d.Message, d.Offset, d.Time) {
		return ps.from.handleUnrouted(ps.p, d)
	}
	if !ps.shares.admit(m, d.Message.Key) {
		ps.release(m)
		return partition.NoRoomForKey
	}
	ps.next++
	ps.endOffset = max(ps.endOffset, d.Offset+1)
	if ps.next-ps.sent == 1 || ps.next-ps.sent == driver.MaxWindow/2 || ps.diagnosis.isIsolating() {
		ps.signalWake()
	}
	return partition.Leased
}

// load copies a stored message to m, which must later be passed to release. It returns false if no
// route matches. The caller must hold mu.
func (ps *partitionSender) load(m *outgoingMessage, stored *partition.Message, offset uint64, time int64) (routed bool) {
	m.From = ps.from.appendName(m.From[:0], stored.Topic)
	m.Topic, routed = driver.AppendTopic(m.Topic[:0], ps.from.routes, m.From)
	if !routed {
		return false
	}
	m.Offset = offset
	m.Time = time
	m.Expires = stored.Expires
	m.done, m.InTrial, m.IsRetriedAlone = false, false, false
	m.suspicion = suspicion{}
	ps.copyProperties(m, *stored)
	m.Payload = append(m.Payload[:0], stored.Payload...)
	m.Key = uint64(stored.Key)
	if ps.from.isOwnQueue() {
		m.Key = uint64(ps.p.Queue().KeyOf(&partition.Message{Topic: m.From, Props: m.Props}))
	}
	m.Digest = ps.checkpoints.Digest(stored.Topic, stored.Payload, time)
	m.liveOnly = ps.c.IsLiveOnly(m.From)
	ps.addBytes(m.size())
	return true
}

func (m *outgoingMessage) size() int { return m.Size() + len(m.original) }

// addBytes accounts for n more buffered bytes. The caller must hold mu.
func (ps *partitionSender) addBytes(n int) {
	ps.bytes += n
	ps.c.set.buffered.Add(int64(n))
}

// releaseFirst removes the oldest message from the ring buffer. The caller must hold mu.
func (ps *partitionSender) releaseFirst() {
	ps.release(ps.slot(ps.first))
	ps.first++
}

// release frees the memory of a loaded message. The caller must hold mu.
func (ps *partitionSender) release(m *outgoingMessage) {
	ps.addBytes(-m.size())
	ps.rowBytes, m.transformState, m.Transformed = ps.rowBytes-m.addedBytes, transformState{}, driver.Transformed{}
	m.From, m.Topic = driver.ReuseBuffer(m.From, driver.ReusedBytes), driver.ReuseBuffer(m.Topic, driver.ReusedBytes)
	m.Props, m.Payload = driver.ReuseBuffer(m.Props, driver.ReusedBytes), driver.ReuseBuffer(m.Payload, driver.ReusedBytes)
}

func (ps *partitionSender) signalWake() { wake.Signal(ps.wake) }

// connect opens one connection and sends messages until it ends.
func (ps *partitionSender) connect(ctx context.Context) error {
	if !ps.waitForSharedConnection(ctx) {
		return driver.ErrNotLeader
	}
	ps.checkpoints.ReleaseUnverified()
	began := ps.c.Now()
	dialing, cancel := context.WithTimeout(ctx, ps.c.ConnectTimeout())
	s, err := ps.opener.Open(dialing)
	cancel()
	if err != nil {
		return err
	}
	// With exactly_once, confirm leadership after connecting. Otherwise a deposed leader would
	// resend messages with packet identifiers that the new leader has already released. One check
	// is enough. Any later leader connects after this check with the same client ID, and the remote
	// broker then closes this connection.
	if ps.c.Settings.ExactlyOnce {
		if err := ps.p.ConfirmLeadership(); err != nil {
			s.Close()
			return driver.ErrNotLeader
		}
	}
	ps.beginConnection(s, began)
	ctx, abort := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() { abort(ps.watch(ctx, s.Meter())) }) // exits when ctx is done
	abort(ps.send(ctx, s))
	watching.Wait()
	s.Close()
	ps.settle(nil)
	return ps.handleFailedConnection(context.Cause(ctx))
}

// send passes messages to s until the connection ends, and returns the reason.
func (ps *partitionSender) send(ctx context.Context, s driver.Sink) error {
	select {
	case <-time.After(ps.quietPeriod()):
	case <-s.Ended():
		return s.Err()
	case <-ctx.Done():
		return ctx.Err()
	}
	for {
		err := ps.sendUntilFailure(ctx, s)
		if failure, ok := errors.AsType[*driver.RequestError](err); ok {
			err = ps.handleFailedRequest(ctx, s, failure)
		}
		if err != nil {
			return err
		}
	}
}

// sendUntilFailure passes messages to s until a request or the connection fails.
func (ps *partitionSender) sendUntilFailure(ctx context.Context, s driver.Sink) error {
	var list []*outgoingMessage
	var stale []sendResult
	for ps.tenure == ps.p.Tenure() && ctx.Err() == nil {
		if cause := ps.needsNewSink(); cause != nil {
			return &retryAtOnceError{cause}
		}
		list, stale = ps.nextBatch(list[:0], stale[:0], s.Window())
		if len(list)+len(stale) > 0 {
			began := time.Now()
			ps.handleResults(stale, nil)
			list = ps.transformBatch(list)
			if len(list) == 0 {
				continue
			}
			if err := ps.waitForRate(ctx, len(list)); err != nil {
				return err
			}
			if err := s.Send(ctx, ps.toBatch(list)); err != nil {
				return err
			}
			if err := ps.awaitBatch(ctx, s, began); err != nil {
				return err
			}
			continue
		}
		if ps.findScout() {
			continue
		}
		if err := ps.checkpoints.VerifyIfDue(ctx, s); err != nil {
			return err
		}
		select {
		case <-ps.wake:
		case <-ps.retry:
			ps.retryNow()
		case <-s.Ended():
			return s.Err()
		case <-ctx.Done():
		}
	}
	return cmp.Or(ctx.Err(), driver.ErrNotLeader)
}

// waitForRate blocks until the rate limit allows n more messages. The wait does not count toward
// the timeout.
func (ps *partitionSender) waitForRate(ctx context.Context, n int) error {
	if ps.c.Settings.Rate == 0 || ps.pace.AllowN(time.Now(), n) {
		return nil
	}
	ps.pacing.Store(true)
	defer ps.pacing.Store(false)
	err := ps.pace.WaitN(ctx, n)
	ps.RecordActivity()
	return err
}

// watch runs during a connection, and returns the reason to end it: a timeout, a pause, or the end
// of ctx. traffic may be nil.
func (ps *partitionSender) watch(ctx context.Context, traffic progress.TrafficFunc) error {
	tick := time.NewTicker(ps.c.CheckInterval())
	defer tick.Stop()
	stall := progress.StallDetector{Traffic: traffic}
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
		if ps.from.paused() {
			return driver.ErrNotLeader
		}
		ps.signalWake() // to notice a leadership change or the next round of isolation
		_, held := ps.bounds()
		ps.mu.Lock()
		waiting, since, size := ps.hasInFlight() || held > 0 || ps.checkpoints.IsVerifying(), ps.lastActivity, ps.bytes
		timeout := ps.timeoutFor(size)
		ps.mu.Unlock()
		if waiting && traffic != nil && !ps.pacing.Load() && stall.StalledFor(since, size) > timeout {
			return fmt.Errorf("%w to a sent message within %s", driver.ErrNoResponse, timeout)
		}
	}
}

// timeoutFor returns how long a transfer of size bytes may show no progress. The caller must hold
// mu.
func (ps *partitionSender) timeoutFor(size int) time.Duration {
	if size > progress.WriteSize {
		return ps.c.Settings.Timeout << ps.doublings
	}
	return ps.c.Settings.Timeout
}

// hasInFlight reports whether a sent message awaits its result. The caller must hold mu.
func (ps *partitionSender) hasInFlight() bool {
	return ps.first < ps.sent || ps.diagnosis.inTrial > 0
}

// beginConnection rewinds the send position so that a new connection resends all unacknowledged
// messages. began is the node time at which the connection started. If the previous
// connection failed and there are messages to send, the new one is marked as up only after the
// endpoint has accepted a message.
func (ps *partitionSender) beginConnection(s driver.Sink, began int64) {
	failed := ps.currentState().Error != ""
	ps.mu.Lock()
	ps.sent, ps.lastActivity = ps.first, time.Now()
	ps.openedAt, ps.hasFailedRequest = ps.lastActivity, false
	concurrent, isConcurrent := s.(driver.ConcurrentSink)
	ps.isConcurrent, ps.sendsSingly, ps.sequence = isConcurrent, isConcurrent && concurrent.SendsSingly(), nil
	if sequence, ok := s.(driver.SequencedSink); ok && sequence.IsSequenced() {
		ps.sequence = sequence
	}
	ps.connectedAt.Store(began)
	down := failed && (ps.first < ps.next || ps.rejections >= alarmingRejections)
	ps.down = down
	ps.mu.Unlock()
	if !down {
		ps.RecordConnected()
	}
}

// bounds returns driver.SequencedSink.Bounds for any sink.
func (ps *partitionSender) bounds() (offset uint64, held int) {
	if ps.sequence == nil {
		return math.MaxUint64, 0
	}
	return ps.sequence.Bounds()
}

// toBatch returns the messages as a sink sees them. The result is valid until the next call.
func (ps *partitionSender) toBatch(list []*outgoingMessage) []*driver.Outgoing {
	ps.batch = ps.batch[:0]
	for _, m := range list {
		ps.batch = append(ps.batch, &m.Outgoing)
	}
	return ps.batch
}

// nextBatch advances the send position. Messages that must be sent are appended to toSend. For each
// expired message, a result is appended to expiredResults.
func (ps *partitionSender) nextBatch(toSend []*outgoingMessage, expiredResults []sendResult, window int) ([]*outgoingMessage, []sendResult) {
	now := ps.c.Now()
	bound, held := ps.bounds()
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if !ps.hasInFlight() && held == 0 {
		ps.lastActivity = time.Now()
	}
	add := func(m *outgoingMessage) {
		switch {
		case m.done:
		case len(ps.scout.sentAhead) > 0 && ps.scout.sentAhead[m.Offset]:
			expiredResults = append(expiredResults, sendResult{at: m.Index, sentAhead: true})
		case ps.c.isStale(m, now, ps.connectedAt.Load()):
			expiredResults = append(expiredResults, sendResult{at: m.Index, expired: true})
		default:
			toSend = append(toSend, m)
		}
	}
	d := &ps.diagnosis
	if d.isIsolating() {
		for _, m := range ps.pickTrial(min(window, ps.pace.Burst()), bound) {
			d.beginTrial(m)
			m.IsRetriedAlone = m.parked && d.phase == phaseSuspects
			add(m)
		}
	}
	// inFlightLimit lowers the window in order to split failing batches. A sink with one message in
	// each request has no batches, and one hanging message could fill the lowered window.
	if !ps.sendsSingly {
		window = d.inFlightLimit(window)
	}
	for ; !d.isIsolating() && ps.sent < ps.next && ps.sent-ps.first < uint64(window) && len(toSend) < ps.pace.Burst(); ps.sent++ {
		m := ps.slot(ps.sent)
		if m.Offset >= bound {
			break // wait until the endpoint has released an earlier identifier
		}
		if !m.done && !m.isTransformed && ps.sent > ps.first && ps.hasTooManyRows() {
			break
		}
		if ps.sequence != nil {
			bound = min(bound, m.Offset+driver.MaxWindow)
		}
		m.IsRetriedAlone = false
		add(m)
	}
	return toSend, expiredResults
}

// shouldSend reports whether this node leads the partition and the connector is not paused. It
// resets the buffer if leadership has changed since the last call.
func (ps *partitionSender) shouldSend() bool {
	if tenure := ps.p.Tenure(); tenure != ps.tenure {
		ps.resetBuffer(tenure)
	}
	return ps.tenure != 0 && !ps.from.paused()
}

// resetBuffer discards the buffered messages after a leadership change. Another node may have sent
// those messages in the meantime, and the queue redelivers any that are unsettled.
func (ps *partitionSender) resetBuffer(tenure uint64) {
	ps.births = birthCache{}
	ps.discardBuffer(tenure)
	ps.consumer.NotifyRoom(ps.p)
	ps.p.Wake()
}

// discardBuffer empties the buffer. From then on, the buffer accepts deliveries from the given
// leadership period (see Partition.Tenure).
func (ps *partitionSender) discardBuffer(tenure uint64) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for ps.first < ps.next {
		ps.releaseFirst()
	}
	ps.tenure = tenure
	ps.sent = ps.next
	ps.fullAt, ps.endOffset, ps.shares.used = 0, 0, nil
	ps.releaseScout()
	ps.diagnosis.reset()
	ps.failingRoute = nil
	ps.scout = scout{}
	ps.checkpoints.Reset()
}
