package connect

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
)

// sink is a connection to the other side.
type sink interface {
	// send begins to send messages, in their order, and may wait as long as the other side takes
	// nothing. partitionSender.answered hears what became of each. After an error, and when ended
	// is closed, the connection is over: what has no answer is sent again by the next one.
	send(list []*outgoingMessage) error
	window() int // how many may be without an answer
	ended() <-chan struct{}
	err() error // why, after ended was closed
	close()
}

// outgoingMessage is a message on its way. Its bytes are its own.
type outgoingMessage struct {
	at      uint16 // its place in the worker's window
	token   partition.LeaseToken
	offset  uint64
	time    int64  // when it was stored, Unix milliseconds
	expires int64  // likewise; 0: never
	from    []byte // the topic that it was published to
	topic   []byte // and the one that it is sent as
	props   []byte // encoded
	payload []byte
	retain  bool

	done  bool // guarded by the worker's mu, as is
	blame int  // see blamed
}

// sendResult is the other side's answer to a message.
type sendResult struct {
	at  uint16
	err error // nil: it has the message; else it never takes it
}

// The bounds of a worker.
const (
	maxWindow = 1000    // messages that it holds
	maxBytes  = 8 << 20 // beyond which it takes no more of them

	// A message is to blame for the end of a connection if it was the only one without an answer,
	// or was refused without a reason. A bad link may end that way too, so that it is set aside
	// only when that has happened so often.
	blamed = 5
	// fuse is the number of messages in a row that are set aside before that counts as the fault of
	// the connector, or of its rights. Then one follows in each fusePause, as it may be theirs.
	fuse      = 20
	fusePause = time.Minute

	// answerRest is how long answers may lie unread, and then messages stay in the queue though the
	// other side has them: to read or write that for many at once costs little more than for one. A
	// node that dies meanwhile has them sent again. Half a window is settled at once, as the queue
	// gives no more than a window.
	answerRest = 50 * time.Millisecond

	firstPause, lastPause = 50 * time.Millisecond, time.Minute
)

var (
	errElsewhere = errors.New("another node sends now")
	errSilent    = errors.New("no answer")
)

// messageRefusedError ends a connection because of one message, which may be sent again.
type messageRefusedError struct {
	error
	at uint16
}

// batchRefusedError ends a connection because of one of several messages: see
// partitionSender.suspect.
type batchRefusedError struct{ error }

// retryAfterError says how long the other side is to be left alone.
type retryAfterError struct {
	error
	pause time.Duration
}

// partitionSender sends the messages of a partition while this node leads it. What it holds is a
// ring: from first to next they have come, up to sent they went out by this connection.
type partitionSender struct {
	connectionKeeper
	from     *sourceQueue
	consumer *queues.Consumer
	pace     *rate.Limiter
	once     *exactlyOnceState // of the last connection; nil: it was none that sends exactly once

	mu                sync.Mutex
	ring              [maxWindow]*outgoingMessage // guarded by mu, as are the others
	first, next, sent uint64
	bytes             int
	tenure            uint64    // in which they have come; only the keeper writes it
	full              bool      // a message found no room
	heard             time.Time // when something was sent or answered last
	// One of the messages up to here may be what ends the connections. So each begins with one
	// alone, and has one more on its way for each that is taken: a link that was only bad is soon
	// at full speed again.
	suspect uint64
	proven  int                    // messages that this connection has had taken
	ends    int                    // connections in a row that ended without any answer
	taken   []partition.LeaseToken // the other side has them, and they are not settled yet
}

func newPartitionSender(from *sourceQueue, consumer *queues.Consumer, p *queues.Partition) *partitionSender {
	w := &partitionSender{connectionKeeper: newConnectionKeeper(from.c, p, "sends"), from: from, consumer: consumer, pace: newPace(from.c.o.Rate)}
	w.wake = make(chan struct{}, 1)
	return w
}

// newPace limits what goes out to so many messages in a second, of which a tenth may go at once.
func newPace(perSecond int) *rate.Limiter {
	if perSecond == 0 {
		return rate.NewLimiter(rate.Inf, maxWindow)
	}
	return rate.NewLimiter(rate.Limit(perSecond), min(maxWindow, max(1, perSecond/10)))
}

// deliver takes a message of the queue. The caller holds the lock of the partition.
func (w *partitionSender) deliver(d *partition.Delivery) partition.OfferResult {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.tenure != w.p.Tenure() { // what it holds is of before
		w.full = true
		w.nudge()
		return partition.NoRoom
	}
	if w.next-w.first == maxWindow || w.bytes > maxBytes {
		w.full = true
		return partition.NoRoom
	}
	at := w.next % maxWindow
	m := w.ring[at]
	if m == nil {
		m = &outgoingMessage{at: uint16(at)}
		w.ring[at] = m
	}
	m.from = w.from.appendName(m.from[:0], d.Message.Topic)
	var fits bool
	if m.topic, fits = appendTopic(m.topic[:0], w.from.routes, m.from); !fits {
		return partition.Done // the routes were others when it was stored
	}
	m.token, m.offset, m.time, m.expires, m.done, m.blame = d.Token, d.Offset, d.Time, d.Message.Expires, false, 0
	props, retained := bytes.CutSuffix(d.Message.Props, queues.RetainedProperty)
	m.props, m.payload, m.retain = append(m.props[:0], props...), append(m.payload[:0], d.Message.Payload...), retained
	w.bytes += m.size()
	if w.next++; w.next-w.sent == 1 {
		w.nudge()
	}
	return partition.Leased
}

// idOf is the same whenever the message is sent, and that of no other.
func (w *partitionSender) idOf(m *outgoingMessage) string {
	return fmt.Sprintf("%s-%d-%d-%d", w.c.set.self, w.p.Queue().ID, w.p.Number, m.offset)
}

// status describes the partition, and the connector's group in it.
func (w *partitionSender) status() (p queues.PartitionStatus, g partition.GroupInfo) {
	p = w.p.StatusHere()
	for i := range p.Groups {
		if p.Groups[i].Name == w.from.group {
			g = p.Groups[i].GroupInfo
		}
	}
	return p, g
}

func (m *outgoingMessage) size() int { return len(m.topic) + len(m.props) + len(m.payload) }

func (w *partitionSender) nudge() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// connect sends by one connection, until that ends.
func (w *partitionSender) connect(ctx context.Context) error {
	dialing, cancel := context.WithTimeout(ctx, w.c.o.Timeout)
	s, err := w.c.open(dialing, w)
	cancel()
	if err != nil {
		return err
	}
	// A node that only believes to lead would send again what its successor has released. Whoever
	// leads after this moment connects later, and so ends this connection.
	if w.c.o.ExactlyOnce && !w.c.lowered.Load() {
		if err := w.p.Confirm(); err != nil {
			s.close()
			return errElsewhere
		}
	}
	w.begin()
	err = w.send(ctx, s)
	s.close()
	w.settle(nil)
	w.end(err)
	return err
}

func (w *partitionSender) send(ctx context.Context, s sink) error {
	tick := time.NewTicker(min(time.Second, w.c.o.Timeout/4))
	defer tick.Stop()
	var list []*outgoingMessage
	var stale []sendResult
	for w.tenure == w.p.Tenure() {
		if list, stale = w.unsent(list[:0], stale[:0], w.limit(s.window())); len(list)+len(stale) > 0 {
			err := w.answered(stale, nil)
			if err == nil {
				err = w.pace.WaitN(ctx, len(list))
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
		case <-w.wake:
		case <-s.ended():
			return s.err()
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
			if w.from.paused() {
				return errElsewhere
			}
			if w.silent() {
				return fmt.Errorf("%w to a message for %s", errSilent, w.c.o.Timeout)
			}
		}
	}
	return errElsewhere
}

// begin has all that has no answer sent by a new connection.
func (w *partitionSender) begin() {
	w.mu.Lock()
	w.sent, w.heard, w.proven = w.first, time.Now(), 0
	w.mu.Unlock()
	w.connected()
}

// limit is how many messages may be without an answer, where the other side takes a window of them.
func (w *partitionSender) limit(window int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.first < w.suspect {
		return min(1+w.proven, window)
	}
	return window
}

// unsent gives what is to be sent next, and what nobody wants any more.
func (w *partitionSender) unsent(list []*outgoingMessage, stale []sendResult, window int) ([]*outgoingMessage, []sendResult) {
	now := w.c.set.o.Queues.Clock().Now()
	bound, _ := w.once.bounds()
	w.mu.Lock()
	defer w.mu.Unlock()
	for ; w.sent < w.next && w.sent-w.first < uint64(window) && len(list) < w.pace.Burst(); w.sent++ {
		m := w.ring[w.sent%maxWindow]
		if m.offset >= bound {
			break // it waits for a PUBCOMP
		}
		if w.once != nil {
			bound = min(bound, m.offset+maxWindow)
		}
		switch {
		case m.done:
		case m.expires != 0 && m.expires <= now:
			stale = append(stale, sendResult{at: m.at})
		default:
			list = append(list, m)
		}
	}
	if len(list) > 0 {
		w.heard = time.Now()
	}
	return list, stale
}

// placeOf finds the message that was sent by a packet identifier, see idOf.
func (w *partitionSender) placeOf(id uint16) (at uint16, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := w.first; i < w.sent; i++ { // the first one, as a rule
		if m := w.ring[i%maxWindow]; !m.done && packetID(m.offset) == id {
			return m.at, true
		}
	}
	return 0, false
}

// completed hears of a PUBCOMP, after which there may be room.
func (w *partitionSender) completed() {
	w.mu.Lock()
	w.heard = time.Now()
	w.mu.Unlock()
	w.nudge()
}

// silent tells whether something should have been answered by now.
func (w *partitionSender) silent() bool {
	_, held := w.once.bounds()
	w.mu.Lock()
	defer w.mu.Unlock()
	return (w.first < w.sent || held > 0) && time.Since(w.heard) > w.c.o.Timeout
}

// answered hears what became of messages. then is called when it is on disk that the other side has
// them; nil: nobody waits for it. The error says that the connection should end.
func (w *partitionSender) answered(list []sendResult, then func()) error {
	if len(list) == 0 {
		return nil
	}
	var refused []partition.LeaseToken
	var err error
	w.mu.Lock()
	had := len(w.taken)
	w.heard = time.Now()
	for _, a := range list {
		m := w.ring[a.at%maxWindow]
		if m == nil || m.done {
			continue
		}
		switch {
		case a.err == nil:
			w.taken = append(w.taken, m.token)
			w.c.refusals.Store(0)
			w.ends, w.proven = 0, w.proven+1
		case w.c.refusals.Add(1) > fuse && w.c.sinceRefused() < fusePause:
			err = &retryAfterError{fmt.Errorf("%d messages in a row were refused, so that it is not their fault: %w", fuse, a.err), fusePause}
			continue
		default:
			w.c.refused()
			refused = append(refused, m.token)
			w.c.set.o.Log.Warn("message set aside", "connector", w.c.Name, "topic", string(m.topic), "partition", w.p.Number, "offset", m.offset, "error", a.err)
		}
		m.done = true
	}
	// an earlier connection may have had answers to later ones
	for ; w.first < w.next && w.ring[w.first%maxWindow].done; w.first++ {
		w.bytes -= w.ring[w.first%maxWindow].size()
	}
	w.sent = max(w.sent, w.first)
	room := w.full && w.next-w.first <= maxWindow/2 && w.bytes <= maxBytes/2
	w.full = w.full && !room
	more, has := w.sent < w.next, len(w.taken)
	w.mu.Unlock()
	w.c.sent.Add(int64(has - had))
	w.c.setAside.Add(int64(len(refused)))
	if len(refused) > 0 {
		w.p.SettleAll(refused, queues.Rejected, w.c.set.o.Queues.Clock().Now(), nil)
	}
	if room {
		w.consumer.Room(w.p)
	}
	switch {
	case then != nil || has >= maxWindow/2:
		w.settle(then)
	case had == 0 && has > 0:
		time.AfterFunc(answerRest, func() { w.settle(nil) })
	}
	if more {
		w.nudge()
	}
	return err
}

// settle has the queue forget what the other side has. then is called when that is on disk.
func (w *partitionSender) settle(then func()) {
	w.mu.Lock()
	taken := w.taken
	w.taken = nil
	w.mu.Unlock()
	if len(taken) > 0 || then != nil {
		w.p.SettleAll(taken, queues.Done, w.c.set.o.Queues.Clock().Now(), then)
	}
}

// end finds out whether a message is to blame for the end of a connection. Silence is nobody's
// fault: a broker that is short of memory says nothing to anybody.
func (w *partitionSender) end(why error) {
	r, vague := errors.AsType[*messageRefusedError](why)
	_, known := errors.AsType[*retryAfterError](why)
	_, among := errors.AsType[*batchRefusedError](why)
	w.mu.Lock()
	var culprit *outgoingMessage
	switch {
	case vague:
		culprit = w.ring[r.at%maxWindow]
		culprit.blame++
	case among:
		w.suspect = w.sent
	case known || errors.Is(why, errSilent) || errors.Is(why, errElsewhere) || errors.Is(why, context.Canceled) || w.first == w.sent:
	case w.sent-w.first == 1:
		culprit = w.ring[w.first%maxWindow]
		culprit.blame++
	default:
		if w.ends++; w.ends >= 3 {
			w.suspect = w.sent
		}
	}
	guilty := culprit != nil && !culprit.done && culprit.blame >= blamed
	w.mu.Unlock()
	if guilty {
		_ = w.answered([]sendResult{{culprit.at, fmt.Errorf("the connection ends whenever it is sent: %w", why)}}, nil)
	}
}

// leads tells whether this node is to send.
func (w *partitionSender) leads() bool {
	if tenure := w.p.Tenure(); tenure != w.tenure {
		w.forget(tenure)
	}
	return w.tenure != 0 && !w.from.paused()
}

// forget drops what this node has had of the partition: another one may have sent it since, and
// what is not settled is delivered again.
func (w *partitionSender) forget(tenure uint64) {
	w.once = nil
	w.mu.Lock()
	w.tenure, w.first, w.sent, w.bytes, w.full = tenure, w.next, w.next, 0, false
	w.mu.Unlock()
	w.consumer.Room(w.p)
	w.p.Wake()
}
