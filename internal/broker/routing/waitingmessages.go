package routing

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// outgoingMessage is a QoS 1 or 2 message that is being routed to other nodes. It holds a reference
// to m until end is called.
type outgoingMessage struct {
	m  *message.Message
	to sessionstore.CommitWaiter // notified of the outcome; may be nil
	// origin is the message's outbox position. Its Seq is 0 if the message is not from an outbox.
	origin sessionstore.OutboxOrigin
	// The from field tracks failures on the publisher's connection. It is nil if no client would
	// resend the message.
	from   *broker.PublishSequence
	ticket session.AckTicket // position of the message on that connection
	// lastAttempt is set if the source will not resend the message when delivery fails.
	lastAttempt  bool
	isHandedOver bool      // another node delivers this buffered message; see PeerNodes.HandOver
	since        time.Time // when the message began to wait for a shard owner or a group member
	// refusedBy is the peer that did not accept the message, or nil if it was this node that did
	// not accept it. The number field is the message's sequence number on the link to that peer.
	refusedBy *peerNode
	number    uint64
}

// newOutgoingMessage returns an outgoingMessage for p. It takes a reference to p's message, and
// tells p's waiter to expect one more result.
func newOutgoingMessage(p *broker.Publication) outgoingMessage {
	l := published(p)
	return l.clone()
}

func published(p *broker.Publication) outgoingMessage {
	return outgoingMessage{m: p.Message(), to: p.Waiter(), origin: p.Origin().Copy(), from: p.Sequence(), ticket: p.Ticket(), lastAttempt: p.LastAttempt()}
}

// clone returns a copy that holds its own reference to the message and must be completed separately
// by calling end.
func (m *outgoingMessage) clone() outgoingMessage {
	next := *m
	next.m = m.m.Keep()
	if m.to != nil {
		m.to.Expect()
	}
	return next
}

// buffered returns a copy for a resendBuffer. The copy keeps the waiter only if the message is from
// an outbox.
func (m *outgoingMessage) buffered() outgoingMessage {
	next := outgoingMessage{m: m.m, origin: m.origin, from: m.from, ticket: m.ticket}
	if m.origin.InOutbox() {
		next.to = m.to
	}
	return next.clone()
}

// isResent reports whether the publisher waits for the result and can send the message again.
func (m *outgoingMessage) isResent() bool { return !m.lastAttempt && m.origin.Seq == 0 && m.to != nil }

// end releases the message and reports the outcome to its waiter, if any.
func (m *outgoingMessage) end(err error) {
	m.m.Release()
	if m.to != nil {
		m.to.Done(0, err)
	}
}

// waitingMessageLimits limits the messages that wait for a shard owner or for a member of a shared
// subscription group.
type waitingMessageLimits struct {
	bytes           atomic.Int64
	messages        atomic.Int64
	expiryScheduled atomic.Bool // a call to expireWaits is scheduled
	mu              sync.Mutex
	// slow lists the publishers that are paused until fewer messages wait. It is guarded by mu.
	slow []*broker.Connection
}

const (
	// ownerTimeout is the maximum time that a message waits. After that, the publish fails with an
	// unknown outcome.
	ownerTimeout = 5 * time.Second
	// maxWaiting limits the total size of waiting messages, in bytes. While the limit is exceeded,
	// a publisher that adds another waiting message is paused.
	maxWaiting = 64 << 20
	// expiryCheckInterval is how often waiting messages are checked for expiry.
	expiryCheckInterval = 250 * time.Millisecond
)

// Waiting returns the number of messages that are waiting for a shard owner or for a member of a
// shared subscription group. A message is counted once per destination shard or group.
func (n *PeerNodes) Waiting() uint64 { return uint64(max(0, n.waiting.messages.Load())) }

func isLost(err error) bool { return errors.Is(err, sessionstore.ErrLost) }

// beginWait adds l to the totals of waiting messages and returns it with its start time set.
func (n *PeerNodes) beginWait(l outgoingMessage) outgoingMessage {
	if l.since.IsZero() {
		l.since = time.Now()
	}
	n.waiting.messages.Add(1)
	n.waiting.bytes.Add(int64(l.m.Size()))
	if !n.waiting.expiryScheduled.Swap(true) {
		// expireWaits reschedules itself until no messages are waiting.
		time.AfterFunc(expiryCheckInterval, n.expireWaits)
	}
	return l
}

// endWait subtracts messages from the totals of waiting messages.
func (n *PeerNodes) endWait(all []outgoingMessage) {
	size := 0
	for i := range all {
		size += all[i].m.Size()
	}
	n.waiting.subtract(len(all), size)
}

func (w *waitingMessageLimits) subtract(messages, size int) {
	w.messages.Add(-int64(messages))
	if w.bytes.Add(-int64(size)) > maxWaiting/2 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, connection := range w.slow {
		connection.ResumeReadingLater()
	}
	w.slow = nil
}

// throttle pauses reading from the worker's current publisher if the waiting messages exceed
// maxWaiting.
func (n *PeerNodes) throttle(w *forwardingWorker) {
	if n.waiting.bytes.Load() <= maxWaiting {
		return
	}
	if connection := w.Throttle(); connection != nil {
		n.waiting.mu.Lock()
		n.waiting.slow = append(n.waiting.slow, connection)
		n.waiting.mu.Unlock()
		n.endWait(nil) // fewer messages may wait by now; if so, resume immediately
	}
}

// expired reports whether a message must stop waiting and fail: it has waited for ownerTimeout, or
// another message of its connection has failed. Messages that no client resends never expire.
func (m *outgoingMessage) expired() bool {
	if !m.isResent() {
		return false
	}
	if time.Since(m.since) >= ownerTimeout {
		m.from.MarkBroken()
		return true
	}
	return m.from.Broken()
}

// failAll ends messages with an unknown outcome, so that their publishers resend them.
func failAll(list []outgoingMessage) {
	for i := range list {
		list[i].end(sessionstore.ErrLost)
	}
}

// expireWaits fails the messages that have expired while waiting for a shard owner.
func (n *PeerNodes) expireWaits() {
	n.waiting.expiryScheduled.Store(false)
	var over []outgoingMessage
	// When a message expires, the other messages of its connection expire too, including those that
	// this pass has already checked. So repeat until a pass finds no more expired messages.
	for found := -1; found < len(over); {
		found = len(over)
		for i := range n.shards {
			s := &n.shards[i]
			s.mu.Lock()
			for _, list := range []*[]outgoingMessage{&s.retries, &s.waiting} {
				*list = slices.DeleteFunc(*list, func(l outgoingMessage) bool {
					if !l.expired() {
						return false
					}
					over = append(over, l)
					return true
				})
			}
			s.mu.Unlock()
		}
	}
	n.endWait(over)
	failAll(over)
	if n.waiting.messages.Load() > 0 && !n.waiting.expiryScheduled.Swap(true) {
		time.AfterFunc(expiryCheckInterval, n.expireWaits)
	}
}
