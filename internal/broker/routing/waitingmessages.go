package routing

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// outgoingMessage is a kept message of QoS 1 or 2 on its way to other nodes.
type outgoingMessage struct {
	m     *message.Message
	to    sessionstore.CommitWaiter // nil: nobody waits
	place sessionstore.OutboxOrigin // in an outbox; Seq 0: in none
	from  *broker.Connection        // waits for the answer; nil: who does has the message still
	asks  bool                      // it is a question: see findMember
	last  bool                      // nobody will send it again
	since time.Time                 // when it began to wait for an owner or a group member
	// refusedBy and number are the node that did not take it, and its place among what that one was
	// sent; nil: this one.
	refusedBy *peerNode
	number    uint64
}

// newOutgoingMessage keeps what is being published, and has its publisher wait.
func newOutgoingMessage(p *broker.Publication) outgoingMessage {
	l := published(p)
	return l.again()
}

func published(p *broker.Publication) outgoingMessage {
	return outgoingMessage{m: p.Message(), to: p.Waiter(), place: p.Origin().Copy(), from: p.From(), last: p.Last()}
}

// again gives the same message, to be answered for once more.
func (l *outgoingMessage) again() outgoingMessage {
	next := *l
	next.m = l.m.Keep()
	if l.to != nil {
		l.to.Expect()
	}
	return next
}

// buffered gives the same message as it waits in a resendBuffer.
func (l *outgoingMessage) buffered() outgoingMessage {
	next := outgoingMessage{m: l.m, place: l.place}
	if l.place.Seq != 0 {
		next.to = l.to
	}
	return next.again()
}

// end tells what has become of the message.
func (l *outgoingMessage) end(err error) {
	l.m.Release()
	if l.to != nil {
		l.to.Done(0, err)
	}
}

// waitingMessageLimits bounds what waits for owners of shards, and for members of groups.
type waitingMessageLimits struct {
	bytes    atomic.Int64
	messages atomic.Int64
	looking  atomic.Bool // lapse will be called
	mu       sync.Mutex
	slow     []*broker.Connection // guarded by mu: not read until less waits

	// ending are connections that end, since one of their messages has waited for too long. Their
	// clients will send all again that was not answered, so nothing that came after that one may go
	// on by itself: it would be there first.
	ending sync.Map // *broker.Connection to struct{}
	ends   atomic.Int32
}

const (
	// ownerTimeout bounds how long a message waits. After that its publisher is told that nobody
	// knows what has become of it.
	ownerTimeout = 5 * time.Second
	// endTime is more than a connection takes to end.
	endTime = 10 * time.Second
	// maxWaiting is the number of bytes from which on publishers of more are not read.
	maxWaiting = 64 << 20
	// expirePause is the time between two looks at what has waited for too long.
	expirePause = 250 * time.Millisecond
)

// Waiting is the number of messages that wait: one for each shard or group that is to have it.
func (n *PeerNodes) Waiting() uint64 { return uint64(max(0, n.waiting.messages.Load())) }

func isLost(err error) bool { return errors.Is(err, sessionstore.ErrLost) }

// hold counts a message that begins to wait.
func (n *PeerNodes) hold(l outgoingMessage) outgoingMessage {
	if l.since.IsZero() {
		l.since = time.Now()
	}
	n.waiting.messages.Add(1)
	n.waiting.bytes.Add(int64(l.m.Size()))
	if !n.waiting.looking.Swap(true) {
		time.AfterFunc(expirePause, n.expireWaits) // goes on while something waits
	}
	return l
}

// endWait counts messages that wait no more.
func (n *PeerNodes) endWait(all []outgoingMessage) {
	size := 0
	for i := range all {
		size += all[i].m.Size()
	}
	n.waiting.less(len(all), size)
}

func (w *waitingMessageLimits) less(messages, size int) {
	w.messages.Add(-int64(messages))
	if w.bytes.Add(-int64(size)) > maxWaiting/2 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range w.slow {
		l.ResumeReadingLater()
	}
	w.slow = nil
}

// throttle stops to read the publisher whose packets a worker takes, if too much waits.
func (n *PeerNodes) throttle(w *forwardingWorker) {
	if n.waiting.bytes.Load() <= maxWaiting {
		return
	}
	if l := w.Throttle(); l != nil {
		n.waiting.mu.Lock()
		n.waiting.slow = append(n.waiting.slow, l)
		n.waiting.mu.Unlock()
		n.endWait(nil) // less may wait by now
	}
}

// over tells whether a message waits no more: for too long, or since its connection ends. Those of
// outboxes go on, as their publishers were told that all is well, and those that nobody would send
// again.
func (w *waitingMessageLimits) over(l *outgoingMessage) bool {
	if l.last || l.place.Seq != 0 || l.to == nil {
		return false
	}
	if time.Since(l.since) >= ownerTimeout {
		w.end(l.from)
		return true
	}
	return w.isEnding(l.from)
}

// end has nothing go on that a connection has published.
func (w *waitingMessageLimits) end(c *broker.Connection) {
	if c == nil {
		return
	}
	if _, known := w.ending.LoadOrStore(c, struct{}{}); !known {
		w.ends.Add(1)
		time.AfterFunc(endTime, func() {
			w.ending.Delete(c)
			w.ends.Add(-1)
		})
	}
}

func (w *waitingMessageLimits) isEnding(c *broker.Connection) bool {
	if c == nil || w.ends.Load() == 0 {
		return false
	}
	_, ending := w.ending.Load(c)
	return ending
}

// refuses tells whether a message is of a connection that ends: then it goes nowhere, and is not
// answered.
func (w *waitingMessageLimits) refuses(p *broker.Publication) bool {
	if w.ends.Load() == 0 || p.Message().QoS == 0 || !w.isEnding(p.From()) {
		return false
	}
	to := p.Waiter()
	to.Expect()
	to.Done(0, sessionstore.ErrLost)
	return true
}

// expireWaits ends the wait of messages that are over.
func (n *PeerNodes) expireWaits() {
	n.waiting.looking.Store(false)
	var over []outgoingMessage
	// who finds a connection that ends may have looked at others of its messages before
	for found := -1; found < len(over); {
		found = len(over)
		for i := range n.shards {
			s := &n.shards[i]
			s.mu.Lock()
			for _, list := range []*[]outgoingMessage{&s.back, &s.late} {
				*list = slices.DeleteFunc(*list, func(l outgoingMessage) bool {
					if !n.waiting.over(&l) {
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
	for i := range over {
		over[i].end(sessionstore.ErrLost)
	}
	if n.waiting.messages.Load() > 0 && !n.waiting.looking.Swap(true) {
		time.AfterFunc(expirePause, n.expireWaits)
	}
}
