package connector

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// sink is an outbound connection to a remote endpoint.
type sink interface {
	// send starts sending messages in order, and may block under back pressure. The sink reports
	// the result of each message to partitionSender.handleResults. The connection is over once send
	// returns an error or the channel from ended is closed. The next connection resends the
	// unacknowledged messages.
	send(list []*outgoingMessage) error
	window() int // maximum number of unacknowledged messages
	ended() <-chan struct{}
	err() error // why the connection ended; valid once the channel from ended is closed
	close()
}

// outgoingMessage is a copy of a queued message that is waiting to be sent or acknowledged.
type outgoingMessage struct {
	at      uint16 // index in the sender's ring buffer
	token   partition.LeaseToken
	offset  uint64
	time    int64  // when it was stored, Unix milliseconds
	expires int64  // in Unix milliseconds; 0 means never
	from    []byte // local topic that the message was published to
	topic   []byte // remote topic to send the message to
	props   []byte // encoded MQTT properties
	payload []byte
	retain  bool

	done     bool // the message has a final result; guarded by the sender's mu
	failures int  // connection failures attributed to the message; guarded by the sender's mu
}

// sendResult is the final result of sending one message.
type sendResult struct {
	at      uint16
	err     error // nil if the message was accepted; otherwise a permanent rejection
	expired bool  // the message was not sent because it has expired
}

// Limits and timing of a partitionSender.
const (
	maxWindow = 1000    // maximum number of buffered messages
	maxBytes  = 8 << 20 // buffered bytes above which no more messages are accepted

	// maxMessageFailures is the number of connection failures attributed to a message before it is
	// dead-lettered. A failure is attributed to a message if it was the only unacknowledged one, or
	// if it was rejected without a specific reason. An unreliable network can look the same, so one
	// failure is not enough.
	maxMessageFailures = 5
	// breakerThreshold is the number of consecutive rejections that trips the circuit breaker. The
	// likely cause is then the connector's settings or permissions, not the messages. Because the
	// messages may still be at fault, one more is dead-lettered every breakerPause.
	breakerThreshold = 20
	breakerPause     = time.Minute

	// ackBatchDelay is the longest time that acknowledgements stay unread, and also the longest
	// time that acknowledged messages stay unsettled. Handling a batch costs little more than
	// handling one message. If the node fails during the delay, the messages are resent. The delay
	// ends early once half a window is acknowledged, because the queue delivers at most one window
	// of unsettled messages.
	ackBatchDelay = 50 * time.Millisecond

	minBackoff, maxBackoff = 50 * time.Millisecond, time.Minute
)

var (
	errNotLeader  = errors.New("the connector is paused or has moved to another node")
	errNoResponse = errors.New("no response")
)

// messageRefusedError ends a connection because one message was rejected. The message may be
// retried.
type messageRefusedError struct {
	error
	at uint16
}

// batchRefusedError ends a connection because a batch was rejected and it is unknown which message
// caused it. See partitionSender.suspect.
type batchRefusedError struct{ error }

// retryAfterError ends a connection without blaming a message, and sets the minimum delay before
// reconnecting.
type retryAfterError struct {
	error
	pause time.Duration
}

// partitionSender sends the messages of a partition while this node is its leader. It holds them in
// a ring buffer: positions [first, next) were delivered by the queue, and [first, sent) were sent
// on the current connection.
type partitionSender struct {
	connectionKeeper
	from       *sourceQueue
	consumer   *queues.Consumer
	pace       *rate.Limiter
	once       *exactlyOnceState // state of the last connection; nil unless it used QoS 2
	hadSession bool              // the remote broker should have a persistent session

	mu                sync.Mutex
	ring              [maxWindow]*outgoingMessage // mu guards ring and the fields below
	first, next, sent uint64
	bytes             int
	// tenure identifies the leadership period (Partition.Tenure) in which the buffered messages
	// were delivered. Only the run goroutine writes it.
	tenure       uint64
	full         bool      // a delivery was declined because the buffer was full
	lastActivity time.Time // time of the last send or response
	// suspect marks the messages that may be causing connection failures: all messages before this
	// ring position. Until they have a final result, each connection starts with one message in
	// flight and allows one more per accepted message. If the network was at fault, throughput
	// recovers quickly.
	suspect           uint64
	accepted          int // messages accepted on the current connection
	failedConnections int // connections that failed since a message was last accepted
	// Messages that were acknowledged or expired but are not settled yet.
	unsettled []partition.LeaseToken
}

func newPartitionSender(from *sourceQueue, consumer *queues.Consumer, p *queues.Partition) *partitionSender {
	w := &partitionSender{connectionKeeper: newConnectionKeeper(from.c, p, "outbound"), from: from, consumer: consumer, pace: newRateLimiter(from.c.o.Rate)}
	w.wake = make(chan struct{}, 1)
	return w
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
		ps.full = true
		ps.signalWake()
		return partition.NoRoom
	}
	if ps.next-ps.first == maxWindow || ps.bytes > maxBytes {
		ps.full = true
		return partition.NoRoom
	}
	at := ps.next % maxWindow
	m := ps.ring[at]
	if m == nil {
		m = &outgoingMessage{at: uint16(at)}
		ps.ring[at] = m
	}
	m.from = ps.from.appendName(m.from[:0], d.Message.Topic)
	var fits bool
	if m.topic, fits = appendTopic(m.topic[:0], ps.from.routes, m.from); !fits {
		return ps.from.handleUnrouted(ps.p, d)
	}
	m.token, m.offset, m.time, m.expires, m.done, m.failures = d.Token, d.Offset, d.Time, d.Message.Expires, false, 0
	props, retained := queues.CutRetainMarker(&d.Message)
	m.props, m.payload, m.retain = append(m.props[:0], props...), append(m.payload[:0], d.Message.Payload...), retained
	ps.bytes += m.size()
	if ps.next++; ps.next-ps.sent == 1 {
		ps.signalWake()
	}
	return partition.Leased
}

// messageID returns an ID that is unique to m and stays the same when m is resent.
func (ps *partitionSender) messageID(m *outgoingMessage) string {
	return fmt.Sprintf("%s-%d-%d-%d", ps.c.set.self, ps.p.Queue().ID, ps.p.Number, m.offset)
}

// status returns the local status of the partition and of the connector's consumer group in it.
func (ps *partitionSender) status() (p queues.PartitionStatus, g partition.GroupInfo) {
	p = ps.p.LocalStatus()
	for i := range p.Groups {
		if p.Groups[i].Name == ps.from.group {
			g = p.Groups[i].GroupInfo
		}
	}
	return p, g
}

func (m *outgoingMessage) size() int { return len(m.topic) + len(m.props) + len(m.payload) }

func (ps *partitionSender) signalWake() {
	select {
	case ps.wake <- struct{}{}:
	default:
	}
}

// connect opens one connection and sends messages until it ends.
func (ps *partitionSender) connect(ctx context.Context) error {
	dialing, cancel := context.WithTimeout(ctx, ps.c.o.Timeout)
	s, err := ps.c.open(dialing, ps)
	cancel()
	if err != nil {
		return err
	}
	// Confirm leadership after connecting. A deposed leader would resend messages whose packet
	// identifiers its successor has already released. Any later leader connects after this check
	// and takes over the session, which closes this connection.
	if ps.c.o.ExactlyOnce && !ps.c.downgraded.Load() {
		if err := ps.p.ConfirmLeadership(); err != nil {
			s.close()
			return errNotLeader
		}
	}
	ps.beginConnection()
	err = ps.send(ctx, s)
	s.close()
	ps.settle(nil)
	ps.attributeFailure(err)
	return err
}

func (ps *partitionSender) send(ctx context.Context, s sink) error {
	tick := time.NewTicker(min(time.Second, ps.c.o.Timeout/4))
	defer tick.Stop()
	var list []*outgoingMessage
	var stale []sendResult
	for ps.tenure == ps.p.Tenure() {
		if list, stale = ps.nextBatch(list[:0], stale[:0], ps.inFlightLimit(s.window())); len(list)+len(stale) > 0 {
			err := ps.handleResults(stale, nil)
			if err == nil {
				err = ps.pace.WaitN(ctx, len(list))
			}
			if err == nil && len(list) > 0 {
				err = s.send(list)
			}
			if err != nil {
				return err
			}
			continue
		}
		select {
		case <-ps.wake:
		case <-s.ended():
			return s.err()
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
			if ps.from.paused() {
				return errNotLeader
			}
			if ps.timedOut() {
				return fmt.Errorf("%w to a sent message within %s", errNoResponse, ps.c.o.Timeout)
			}
		}
	}
	return errNotLeader
}

// beginConnection rewinds the send position so that a new connection resends all unacknowledged
// messages.
func (ps *partitionSender) beginConnection() {
	ps.mu.Lock()
	ps.sent, ps.lastActivity, ps.accepted = ps.first, time.Now(), 0
	ps.mu.Unlock()
	ps.recordConnected()
}

// inFlightLimit returns the maximum number of unacknowledged messages: the sink's window, or fewer
// while messages are suspected of causing connection failures.
func (ps *partitionSender) inFlightLimit(window int) int {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.first < ps.suspect {
		return min(1+ps.accepted, window)
	}
	return window
}

// nextBatch advances the send position. It appends the messages to send to list, and results for
// expired messages to stale.
func (ps *partitionSender) nextBatch(list []*outgoingMessage, stale []sendResult, window int) ([]*outgoingMessage, []sendResult) {
	now := ps.c.set.o.Queues.Clock().Now()
	bound, _ := ps.once.bounds()
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for ; ps.sent < ps.next && ps.sent-ps.first < uint64(window) && len(list) < ps.pace.Burst(); ps.sent++ {
		m := ps.ring[ps.sent%maxWindow]
		if m.offset >= bound {
			break // wait for the PUBCOMP of an earlier message
		}
		if ps.once != nil {
			bound = min(bound, m.offset+maxWindow)
		}
		switch {
		case m.done:
		case m.expires != 0 && m.expires <= now:
			stale = append(stale, sendResult{at: m.at, expired: true})
		default:
			list = append(list, m)
		}
	}
	if len(list) > 0 {
		ps.lastActivity = time.Now()
	}
	return list, stale
}

// ringIndex returns the ring index of the in-flight message with the given QoS 2 packet identifier.
func (ps *partitionSender) ringIndex(id uint16) (at uint16, ok bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for i := ps.first; i < ps.sent; i++ { // usually the first message matches
		if m := ps.ring[i%maxWindow]; !m.done && packetID(m.offset) == id {
			return m.at, true
		}
	}
	return 0, false
}

// handlePubcomp wakes the sender after a PUBCOMP, which may have opened the window.
func (ps *partitionSender) handlePubcomp() {
	ps.mu.Lock()
	ps.lastActivity = time.Now()
	ps.mu.Unlock()
	ps.signalWake()
}

// timedOut reports whether a response is outstanding and the connection has been inactive for
// longer than the timeout.
func (ps *partitionSender) timedOut() bool {
	_, held := ps.once.bounds()
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return (ps.first < ps.sent || held > 0) && time.Since(ps.lastActivity) > ps.c.o.Timeout
}

// handleResults settles accepted and expired messages, and dead-letters rejected ones. If then is
// not nil, it is called once the settlements are on disk. If handleResults returns an error, the
// caller must close the connection.
func (ps *partitionSender) handleResults(list []sendResult, then func()) error {
	if len(list) == 0 {
		return nil
	}
	var refused []partition.LeaseToken
	var err error
	ps.mu.Lock()
	had := len(ps.unsettled)
	ps.lastActivity = time.Now()
	for _, a := range list {
		m := ps.ring[a.at%maxWindow]
		if m == nil || m.done {
			continue
		}
		switch {
		case a.expired:
			ps.unsettled = append(ps.unsettled, m.token)
			ps.c.reportDrop(drop.QueueExpired, m.from, "")
		case a.err == nil:
			ps.c.sent.Add(1)
			ps.unsettled = append(ps.unsettled, m.token)
			ps.c.rejections.Store(0)
			ps.failedConnections, ps.accepted = 0, ps.accepted+1
		case ps.c.rejections.Add(1) > breakerThreshold && ps.c.sinceDeadLetter() < breakerPause:
			err = &retryAfterError{fmt.Errorf("%d consecutive messages were rejected; check the connector's settings and its permissions at the remote endpoint: %w", breakerThreshold, a.err), breakerPause}
			continue
		default:
			ps.c.recordDeadLetter()
			refused = append(refused, m.token)
			ps.c.set.o.Log.Warn("connector dead-lettered a message", "connector", ps.c.Name, "topic", string(m.topic), "partition", ps.p.Number, "offset", m.offset, "error", a.err)
		}
		m.done = true
	}
	// Advance past all finished messages, including any acknowledged out of order on an earlier
	// connection.
	for ; ps.first < ps.next && ps.ring[ps.first%maxWindow].done; ps.first++ {
		ps.bytes -= ps.ring[ps.first%maxWindow].size()
	}
	ps.sent = max(ps.sent, ps.first)
	room := ps.full && ps.next-ps.first <= maxWindow/2 && ps.bytes <= maxBytes/2
	ps.full = ps.full && !room
	more, has := ps.sent < ps.next, len(ps.unsettled)
	ps.mu.Unlock()
	ps.c.deadLettered.Add(int64(len(refused)))
	if len(refused) > 0 {
		ps.p.SettleAll(refused, queues.Rejected, ps.c.set.o.Queues.Clock().Now(), nil)
	}
	if room {
		ps.consumer.NotifyRoom(ps.p)
	}
	switch {
	case then != nil || has >= maxWindow/2:
		ps.settle(then)
	case had == 0 && has > 0:
		time.AfterFunc(ackBatchDelay, func() { ps.settle(nil) })
	}
	if more {
		ps.signalWake()
	}
	return err
}

// settle settles the acknowledged messages in the queue. The optional callback then is called once
// the settlements are on disk.
func (ps *partitionSender) settle(then func()) {
	ps.mu.Lock()
	taken := ps.unsettled
	ps.unsettled = nil
	ps.mu.Unlock()
	if len(taken) > 0 || then != nil {
		ps.p.SettleAll(taken, queues.Done, ps.c.set.o.Queues.Clock().Now(), then)
	}
}

// attributeFailure determines whether a message caused the connection to fail, and dead-letters the
// message if that happens repeatedly. A timeout is never attributed to a message, because a broker
// under memory pressure stops responding to all messages.
func (ps *partitionSender) attributeFailure(why error) {
	r, vague := errors.AsType[*messageRefusedError](why)
	_, known := errors.AsType[*retryAfterError](why)
	_, among := errors.AsType[*batchRefusedError](why)
	ps.mu.Lock()
	var culprit *outgoingMessage
	switch {
	case vague:
		culprit = ps.ring[r.at%maxWindow]
		culprit.failures++
	case among:
		ps.suspect = ps.sent
	case known || errors.Is(why, errNoResponse) || errors.Is(why, errNotLeader) || errors.Is(why, context.Canceled) || ps.first == ps.sent:
	case ps.sent-ps.first == 1:
		culprit = ps.ring[ps.first%maxWindow]
		culprit.failures++
	default:
		if ps.failedConnections++; ps.failedConnections >= 3 {
			ps.suspect = ps.sent
		}
	}
	guilty := culprit != nil && !culprit.done && culprit.failures >= maxMessageFailures
	ps.mu.Unlock()
	if guilty {
		_ = ps.handleResults([]sendResult{{at: culprit.at, err: fmt.Errorf("the connection fails every time this message is sent: %w", why)}}, nil)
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
// them in the meantime, and the queue redelivers any that are unsettled.
func (ps *partitionSender) resetBuffer(tenure uint64) {
	ps.once = nil
	ps.mu.Lock()
	ps.tenure, ps.first, ps.sent, ps.bytes, ps.full = tenure, ps.next, ps.next, 0, false
	ps.mu.Unlock()
	ps.consumer.NotifyRoom(ps.p)
	ps.p.Wake()
}
