package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// sink is an outbound connection to a remote endpoint.
type sink interface {
	// send starts sending messages in order, and may block under back pressure. The sink reports
	// the result of each message to partitionSender.handleResults. The connection is over once send
	// returns an error or the ended() channel delivers, unless the error is a *requestError. The
	// next connection resends the unacknowledged messages. send must return soon after ctx is done.
	send(ctx context.Context, list []*outgoingMessage) error
	// meter returns a function that reports the bytes transferred on the connection. The sender
	// uses these counts to detect a timeout. meter returns nil if the sink detects timeouts itself.
	meter() trafficFunc
	window() int // maximum number of unacknowledged messages
	ended() <-chan struct{}
	err() error // the failure; valid once the ended() channel has delivered
	close()
}

// outgoingMessage is a copy of a queued message that is waiting to be sent or acknowledged.
type outgoingMessage struct {
	at      uint16 // index in partitionSender.messages
	token   partition.LeaseToken
	offset  uint64
	time    int64  // when it was stored, Unix milliseconds
	expires int64  // in Unix milliseconds; 0 means never
	from    []byte // local topic that the message was published to
	topic   []byte // remote topic to send the message to
	props   []byte // encoded MQTT properties
	payload []byte
	retain  bool
	key     uint64 // hash of the partition key
	digest  int64  // see checkpointer
	// isRetriedAlone marks a suspect, which needs a request of its own. It is set before each send.
	isRetriedAlone bool
	liveOnly       bool // the topic matches the connector's live_only setting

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
	maxWindow = 1000 // maximum number of buffered messages
	// bridgeWindow replaces maxWindow for a bridge at QoS 1. On a high-latency link, the throughput
	// of such a bridge is limited only by the number of messages in flight.
	bridgeWindow = 4000
	maxBytes     = 8 << 20 // buffered bytes above which no more messages are accepted
	// minBytes is the number of bytes that a sender may buffer even if the connectors have used up
	// their memory budget.
	minBytes = 256 << 10
	// reusedBytes is the capacity up to which a message's buffers are kept for the next message.
	reusedBytes = 1 << 10

	// alarmingRejections is the number of consecutive rejections that marks a connection as down.
	// The likely cause is then the connector's settings or permissions, not the messages.
	alarmingRejections = 20
	// maxTimeoutDoublings is the maximum number of times that the timeout for large transfers is
	// doubled.
	maxTimeoutDoublings = 4

	// ackBatchDelay is the longest time that acknowledgements stay unread, and also the longest
	// time that acknowledged messages stay unsettled. The delay lets the sender handle them in
	// batches, and a batch costs little more than one message. If the node fails during the delay,
	// the messages are resent.
	//
	// The queue delivers no more messages once a full in-flight window is unsettled. To avoid that
	// stall, the delay ends early once half a window is acknowledged.
	ackBatchDelay = 50 * time.Millisecond

	minBackoff, maxBackoff = 50 * time.Millisecond, time.Minute
)

var (
	errNotLeader  = errors.New("the connector is paused or has moved to another node")
	errNoResponse = errors.New("no response")
	// errClosedBySender is the error of a sharedConnection that the sender closed. The sender
	// itself reports the underlying cause.
	errClosedBySender = errors.New("the connection was closed after a failure to send")
)

// messageRefusedError ends a connection because one message was rejected. The message may be
// retried.
type messageRefusedError struct {
	error
	at uint16
}

// retryAfterError ends a connection without blaming a message, and sets the minimum delay before
// reconnecting.
type retryAfterError struct {
	error
	pause time.Duration
}

// retryAtOnceError ends a connection and resets the backoff.
type retryAtOnceError struct{ error }

// partitionSender sends the messages of a partition while this node is its leader. It holds them in
// a ring buffer: positions [first, next) were delivered by the queue, and [first, sent) were sent
// on the current connection.
type partitionSender struct {
	connectionKeeper
	from        *sourceQueue
	consumer    *queues.Consumer
	opener      sinkOpener
	checkpoints checkpointer
	pace        *rate.Limiter
	once        *exactlyOnceState // state of the last connection; nil unless it used QoS 2
	connectedAt atomic.Int64      // node time when the last connection began
	pacing      atomic.Bool       // the sender is waiting for the rate limiter
	builder     *rowBuilder       // nil if all routes forward messages unchanged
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
	doublings    int
	sendsSingly  bool // the current sink has one message in each request
	isConcurrent bool // of the current sink; see trialConditions
	down         bool // the connection counts as down until a message is accepted
	// Messages that were acknowledged or expired but are not settled yet.
	unsettled []partition.LeaseToken
}

func newPartitionSender(from *sourceQueue, consumer *queues.Consumer, p *queues.Partition) *partitionSender {
	w := &partitionSender{connectionKeeper: newConnectionKeeper(from.c, p, "outbound"), from: from, consumer: consumer, pace: newRateLimiter(from.c.o.Rate)}
	w.ring = make([]*outgoingMessage, from.c.bufferSize())
	w.messages = make([]*outgoingMessage, len(w.ring))
	if from.isOwnQueue() {
		w.shares.limit = keyShare(&from.c.o)
	}
	w.opener = from.c.driver.newOpener(w)
	w.checkpoints, _ = w.opener.(checkpointer)
	if w.checkpoints == nil {
		w.checkpoints = noCheckpoint{w}
	}
	w.wake, w.primary = make(chan struct{}, 1), p.Number == 0 && from == from.c.firstSource() && len(from.c.in) == 0
	if needsRowBuilder(&from.c.o, from.out) {
		w.builder = newRowBuilder(&from.c.o, from.out)
		for i := 0; from.c.kind.routeID != nil && i < len(from.out); i++ {
			w.builder.routeIDs = append(w.builder.routeIDs, from.c.kind.routeID(from.c, &from.out[i]))
		}
	}
	return w
}

// bufferSize returns the number of messages that a sender of the connector can buffer.
func (c *connector) bufferSize() int {
	if c.kind.bufferSize != nil {
		return c.kind.bufferSize(&c.o)
	}
	return maxWindow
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
		return rate.NewLimiter(rate.Inf, maxWindow)
	}
	return rate.NewLimiter(rate.Limit(perSecond), min(maxWindow, max(1, perSecond/10)))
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
	if ps.next-ps.first == ps.capacity() || ps.bytes > maxBytes || ps.bytes > minBytes && ps.c.set.isOverBudget() {
		if ps.fullAt == 0 {
			ps.signalWake() // ends the wait for a fuller batch
		}
		ps.fullAt = ps.bytes + 1
		return partition.NoRoom
	}
	at := ps.next % ps.capacity()
	m := ps.ring[at]
	if m == nil {
		m = &outgoingMessage{at: uint16(at)}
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
	if ps.next-ps.sent == 1 || ps.next-ps.sent == maxWindow/2 || ps.diagnosis.isIsolating() {
		ps.signalWake()
	}
	return partition.Leased
}

// load copies a stored message to m, which must later be passed to release. It returns false if no
// route matches. The caller must hold mu.
func (ps *partitionSender) load(m *outgoingMessage, stored *partition.Message, offset uint64, time int64) (routed bool) {
	m.from = ps.from.appendName(m.from[:0], stored.Topic)
	m.topic, routed = appendTopic(m.topic[:0], ps.from.routes, m.from)
	if !routed {
		return false
	}
	m.offset = offset
	m.time = time
	m.expires = stored.Expires
	m.done, m.isRetriedAlone = false, false
	m.suspicion = suspicion{}
	ps.copyProperties(m, *stored)
	m.payload = append(m.payload[:0], stored.Payload...)
	m.key = uint64(stored.Key)
	if ps.from.isOwnQueue() {
		m.key = uint64(partition.KeyOf(queues.PartitionKey(&ps.c.key, m.from, m.props)))
	}
	m.digest = ps.checkpoints.digest(stored.Topic, stored.Payload, time)
	m.liveOnly = ps.c.isLiveOnly(m.from)
	ps.addBytes(m.size())
	return true
}

// messageID returns an ID that is unique to m and stays the same when m is resent.
func (ps *partitionSender) messageID(m *outgoingMessage) string {
	id := fmt.Sprintf("%s-%d-%d-%d", ps.c.set.self, ps.p.Queue().ID, ps.p.Number, m.offset)
	if ps.c.set.o.DefersSyncs { // a message that was lost may have had the same offset
		return fmt.Sprintf("%s-%d", id, m.time)
	}
	return id
}

// groupStatus returns the local status of the connector's consumer group in the partition.
func (ps *partitionSender) groupStatus() partition.GroupInfo { return groupStatus(ps.p, ps.from.group) }

func (m *outgoingMessage) size() int {
	return len(m.topic) + len(m.props) + len(m.payload) + len(m.original) + m.rowBytes
}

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
	ps.rowBytes, m.transformState = ps.rowBytes-m.addedBytes, transformState{}
	m.from, m.topic = reuseBuffer(m.from, reusedBytes), reuseBuffer(m.topic, reusedBytes)
	m.props, m.payload = reuseBuffer(m.props, reusedBytes), reuseBuffer(m.payload, reusedBytes)
}

func (ps *partitionSender) signalWake() { wake.Signal(ps.wake) }

// connect opens one connection and sends messages until it ends.
func (ps *partitionSender) connect(ctx context.Context) error {
	if !ps.waitForSharedConnection(ctx) {
		return errNotLeader
	}
	ps.checkpoints.releaseUnverified()
	began := ps.c.set.o.Queues.Clock().Now()
	dialing, cancel := context.WithTimeout(ctx, ps.c.connectTimeout())
	s, err := ps.opener.open(dialing)
	cancel()
	if err != nil {
		return err
	}
	// With exactly_once, confirm leadership after connecting. Otherwise a deposed leader would
	// resend messages with packet identifiers that the new leader has already released. One check
	// is enough. Any later leader connects after this check with the same client ID, and the remote
	// broker then closes this connection.
	if ps.c.o.ExactlyOnce && !ps.c.broker.downgraded.Load() {
		if err := ps.p.ConfirmLeadership(); err != nil {
			s.close()
			return errNotLeader
		}
	}
	ps.beginConnection(began)
	ctx, abort := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() { abort(ps.watch(ctx, s.meter())) }) // exits when ctx is done
	abort(ps.send(ctx, s))
	watching.Wait()
	s.close()
	ps.settle(nil)
	return ps.handleFailedConnection(context.Cause(ctx))
}

// send passes messages to s until the connection ends, and returns the reason.
func (ps *partitionSender) send(ctx context.Context, s sink) error {
	select {
	case <-time.After(ps.quietPeriod()):
	case <-s.ended():
		return s.err()
	case <-ctx.Done():
		return ctx.Err()
	}
	for {
		err := ps.sendUntilFailure(ctx, s)
		if failure, ok := errors.AsType[*requestError](err); ok {
			err = ps.handleFailedRequest(ctx, s, failure)
		}
		if err != nil {
			return err
		}
	}
}

// sendUntilFailure passes messages to s until a request or the connection fails.
func (ps *partitionSender) sendUntilFailure(ctx context.Context, s sink) error {
	var list []*outgoingMessage
	var stale []sendResult
	for ps.tenure == ps.p.Tenure() && ctx.Err() == nil {
		list, stale = ps.nextBatch(list[:0], stale[:0], s.window())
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
			if err := s.send(ctx, list); err != nil {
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
		if err := ps.checkpoints.verifyIfDue(ctx, s); err != nil {
			return err
		}
		select {
		case <-ps.wake:
		case <-ps.retry:
			ps.retryNow()
		case <-s.ended():
			return s.err()
		case <-ctx.Done():
		}
	}
	return cmp.Or(ctx.Err(), errNotLeader)
}

// waitForRate blocks until the rate limit allows n more messages. The wait does not count toward
// the timeout.
func (ps *partitionSender) waitForRate(ctx context.Context, n int) error {
	if ps.c.o.Rate == 0 || ps.pace.AllowN(time.Now(), n) {
		return nil
	}
	ps.pacing.Store(true)
	defer ps.pacing.Store(false)
	err := ps.pace.WaitN(ctx, n)
	ps.recordActivity()
	return err
}

// watch runs during a connection, and returns the reason to end it: a timeout, a pause, or the end
// of ctx. traffic may be nil.
func (ps *partitionSender) watch(ctx context.Context, traffic trafficFunc) error {
	tick := time.NewTicker(ps.c.checkInterval())
	defer tick.Stop()
	stall := stallDetector{traffic: traffic}
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
		if ps.from.paused() {
			return errNotLeader
		}
		ps.signalWake() // to notice a leadership change or the next round of isolation
		_, held := ps.once.bounds()
		ps.mu.Lock()
		waiting, since, size := ps.hasInFlight() || held > 0 || ps.checkpoints.isVerifying(), ps.lastActivity, ps.bytes
		timeout := ps.timeoutFor(size)
		ps.mu.Unlock()
		if waiting && traffic != nil && !ps.pacing.Load() && stall.stalledFor(since, size) > timeout {
			return fmt.Errorf("%w to a sent message within %s", errNoResponse, timeout)
		}
	}
}

// timeoutFor returns how long a transfer of size bytes may show no progress. The caller must hold
// mu.
func (ps *partitionSender) timeoutFor(size int) time.Duration {
	if size > writeSize {
		return ps.c.o.Timeout << ps.doublings
	}
	return ps.c.o.Timeout
}

// timeoutForUpload is like timeoutFor, but acquires mu itself.
func (ps *partitionSender) timeoutForUpload(size int) time.Duration {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.timeoutFor(size)
}

// doubleTimeout doubles the timeout for large transfers.
func (ps *partitionSender) doubleTimeout() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.doublings = min(ps.doublings+1, maxTimeoutDoublings)
}

// dropStale reports a result for each expired message at the start of list, and returns the
// remaining messages. A sink calls it for messages whose sending it has delayed.
func (ps *partitionSender) dropStale(list []*outgoingMessage) []*outgoingMessage {
	now := ps.c.set.o.Queues.Clock().Now()
	for len(list) > 0 && ps.c.isStale(list[0], now, ps.connectedAt.Load()) {
		ps.handleResults([]sendResult{{at: list[0].at, expired: true}}, nil)
		list = list[1:]
	}
	return list
}

// hasInFlight reports whether a sent message awaits its result. The caller must hold mu.
func (ps *partitionSender) hasInFlight() bool {
	return ps.first < ps.sent || ps.diagnosis.inTrial > 0
}

// beginConnection rewinds the send position so that a new connection resends all unacknowledged
// messages. The argument is the node time at which the connection started. If the previous
// connection failed and there are messages to send, the new one is marked as up only after the
// endpoint has accepted a message.
func (ps *partitionSender) beginConnection(began int64) {
	failed := ps.currentState().Error != ""
	ps.mu.Lock()
	ps.sent, ps.lastActivity = ps.first, time.Now()
	ps.openedAt = ps.lastActivity
	ps.connectedAt.Store(began)
	down := failed && (ps.first < ps.next || ps.rejections >= alarmingRejections)
	ps.down = down
	ps.mu.Unlock()
	if !down {
		ps.recordConnected()
	}
}

// isLimitedByBytes reports whether the size of the buffered messages, rather than their number, is
// what limits the buffer. That is the case if the buffer holds more than minBytes while less than
// half of its slots are in use.
func (ps *partitionSender) isLimitedByBytes() bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.bytes > minBytes && ps.next-ps.first < ps.capacity()/2
}

// nextBatch advances the send position. Messages that must be sent are appended to toSend. For each
// expired message, a result is appended to expiredResults.
func (ps *partitionSender) nextBatch(toSend []*outgoingMessage, expiredResults []sendResult, window int) ([]*outgoingMessage, []sendResult) {
	now := ps.c.set.o.Queues.Clock().Now()
	bound, held := ps.once.bounds()
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if !ps.hasInFlight() && held == 0 {
		ps.lastActivity = time.Now()
	}
	add := func(m *outgoingMessage) {
		switch {
		case m.done:
		case len(ps.scout.sentAhead) > 0 && ps.scout.sentAhead[m.offset]:
			expiredResults = append(expiredResults, sendResult{at: m.at, sentAhead: true})
		case ps.c.isStale(m, now, ps.connectedAt.Load()):
			expiredResults = append(expiredResults, sendResult{at: m.at, expired: true})
		default:
			toSend = append(toSend, m)
		}
	}
	d := &ps.diagnosis
	if d.isIsolating() {
		for _, m := range ps.pickTrial(min(window, ps.pace.Burst()), bound) {
			d.beginTrial(m)
			m.isRetriedAlone = m.parked && d.phase == phaseSuspects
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
		if m.offset >= bound {
			break // wait for the PUBCOMP of an earlier message
		}
		if !m.done && !m.transformed && ps.sent > ps.first && ps.hasTooManyRows() {
			break
		}
		if ps.once != nil {
			bound = min(bound, m.offset+maxWindow)
		}
		m.isRetriedAlone = false
		add(m)
	}
	return toSend, expiredResults
}

// ringIndex returns the ring index of the in-flight message with the given QoS 2 packet identifier.
func (ps *partitionSender) ringIndex(id uint16) (at uint16, ok bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for i := ps.first; i < ps.next; i++ { // usually the first message matches
		if m := ps.slot(i); !m.done && (i < ps.sent || m.inTrial) && packetID(m.offset) == id {
			return m.at, true
		}
	}
	return 0, false
}

// recordActivity restarts the timeout.
func (ps *partitionSender) recordActivity() {
	ps.mu.Lock()
	ps.lastActivity = time.Now()
	ps.mu.Unlock()
}

// handlePubcomp wakes the sender after a PUBCOMP, which may allow more messages to be sent.
func (ps *partitionSender) handlePubcomp() {
	ps.recordActivity()
	ps.signalWake()
}

// handleResults settles accepted, expired and filtered messages, and dead-letters rejected ones. If
// onSettled is not nil, it is called once the settlements are on disk. The messages must not be
// used afterward.
func (ps *partitionSender) handleResults(list []sendResult, onSettled func()) {
	if len(list) == 0 {
		return
	}
	var rejected []queues.Rejection
	ps.mu.Lock()
	had, keyWantsMore := len(ps.unsettled), false
	ps.lastActivity = time.Now()
	for _, a := range list {
		switch m := ps.byIndex(a.at); {
		case m == nil || m.done:
		case m == ps.scout.message:
			ps.recordScoutResult(a)
		default:
			ps.recordResult(m, a)
			keyWantsMore = ps.shares.remove(m) || keyWantsMore
			if a.err != nil {
				rejected = append(rejected, queues.Rejection{Token: m.token, Detail: a.err.Error()})
			}
		}
	}
	isByKey := keyShare(&ps.c.o) > 0
	if isByKey {
		ps.closeGaps()
	}
	// Advance past all finished messages, including any acknowledged out of order on an earlier
	// connection.
	for ps.first < ps.next && ps.slot(ps.first).done {
		ps.releaseFirst()
	}
	ps.sent = max(ps.sent, ps.first)
	// Delivery normally resumes when the buffer is half empty. With key shares it resumes at once,
	// because stuck keys can keep the buffer more than half full.
	room := ps.fullAt > 0 && (isByKey || ps.next-ps.first <= ps.capacity()/2 && ps.bytes <= ps.fullAt/2)
	if room {
		ps.fullAt = 0
	}
	// A connection that counts as down is normally marked as up when the endpoint accepts a
	// message. If the buffer is empty, for example because the whole backlog has expired, there is
	// no message to accept, so mark the connection as up now.
	if ps.down && ps.first == ps.next && ps.rejections < alarmingRejections {
		ps.down = false
		ps.recordConnected()
	}
	more, has := ps.sent < ps.next || ps.diagnosis.isIsolating(), len(ps.unsettled)
	ps.mu.Unlock()
	if len(rejected) > 0 {
		ps.c.deadLettered.Add(int64(len(rejected)))
		ps.p.RejectAll(rejected)
	}
	if room || keyWantsMore {
		ps.consumer.NotifyRoom(ps.p)
		// NotifyRoom needs a later Pump. The result of the scout's message settles nothing, and so
		// would not cause one.
		ps.p.Wake()
	}
	switch {
	case onSettled != nil || has >= maxWindow/2 || keyWantsMore:
		ps.settle(onSettled)
	case had == 0 && has > 0:
		time.AfterFunc(ackBatchDelay, func() { ps.settle(nil) })
	}
	if more {
		ps.signalWake()
	}
}

// recordResult applies the final result of a message. The caller must hold mu.
func (ps *partitionSender) recordResult(m *outgoingMessage, a sendResult) {
	m.done = true
	ps.diagnosis.endTrial(m)
	switch {
	case a.sentAhead:
		delete(ps.scout.sentAhead, m.offset)
		ps.unsettled = append(ps.unsettled, m.token)
	case a.expired:
		detail := ""
		if m.liveOnly {
			detail = "the message is not kept for later delivery, because its topic matches the connector's live_only setting"
		}
		ps.unsettled = append(ps.unsettled, m.token)
		ps.c.reportDrop(drop.QueueExpired, m.from, detail)
	case a.looped:
		ps.unsettled = append(ps.unsettled, m.token)
		ps.c.reportDrop(drop.BridgeLoop, m.from, errLoop.Error())
	case a.filtered:
		ps.c.filtered.Add(1)
		ps.unsettled = append(ps.unsettled, m.token)
	case a.err == nil:
		ps.unsettled = append(ps.unsettled, m.token)
		ps.recordSent(m)
	default:
		ps.rejections++
		if ps.rejections >= alarmingRejections {
			ps.down = true
			ps.recordFailure(fmt.Errorf("the last %d messages were rejected and dead-lettered; check the connector's settings and its permissions at the remote endpoint: %w", ps.rejections, a.err))
		} else {
			ps.c.set.o.Log.Warn("connector dead-lettered a message", "connector", ps.c.Name, "topic", string(m.topic), "partition", ps.p.Number, "offset", m.offset, "error", a.err)
		}
	}
}

// recordSent records that the endpoint has accepted m. The caller must hold mu.
func (ps *partitionSender) recordSent(m *outgoingMessage) {
	ps.c.sent.Add(1)
	ps.checkpoints.recordSent(m.offset)
	ps.rejections = 0
	ps.diagnosis.recordAccepted(ps.view(), m)
	if ps.down {
		ps.down = false
		ps.recordConnected()
	}
}

// settle settles the acknowledged messages in the queue. If onSettled is not nil, it is called once
// the settlements are on disk.
func (ps *partitionSender) settle(onSettled func()) {
	ps.settling.Lock()
	defer ps.settling.Unlock()
	ps.mu.Lock()
	taken, checkpoint := ps.unsettled, ps.checkpoints.takeChange()
	ps.unsettled = nil
	ps.mu.Unlock()
	if len(taken) > 0 || checkpoint != nil || onSettled != nil {
		ps.p.SettleAll(taken, queues.Done, ps.c.set.o.Queues.Clock().Now(), checkpoint, onSettled)
	}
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
	ps.once, ps.births = nil, birthCache{}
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
	ps.scout = scout{}
	ps.checkpoints.reset()
}
