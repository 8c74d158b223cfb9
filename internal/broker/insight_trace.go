package broker

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/fairshare"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// TraceEvent is one record of a trace: something that the broker decided about a client or a
// message.
type TraceEvent struct {
	Seq    uint64 // of the trace, from 1
	Time   int64  // node time
	What   string // a word, such as publish, sent or dropped: see the hooks
	Client string // whose connection, message or subscription it is; "": nobody's
	Remote net.Addr
	Topic  string // or the filter of a subscription; its beginning, if it is long
	QoS    byte
	ID     uint16 // packet identifier; 0: none
	Code   mqtt.ReasonCode
	Detail string

	sender  uint64 // message.Message.Sender
	inbound bool   // ID is of a packet that the client has sent first
}

// TraceQuery says what a trace is about. What is given must all fit.
type TraceQuery struct {
	Client  string       // what it does and gets, and what becomes of its messages; "": any
	Topic   string       // filter; "": any
	Address netip.Prefix // of clients; not valid: any
}

// Bounds of traces. A decision takes some 300 bytes.
const (
	maxTraces    = 16
	maxDecisions = 2000
	// LongestTrace is how long one may last.
	LongestTrace = time.Hour
)

// ErrTraces refuses one more trace.
var ErrTraces = errors.New("there are 16 traces that go on: end one first")

// Trace records decisions for a while. Any goroutine may use it.
type Trace struct {
	Number int
	TraceQuery
	Ends int64 // node time

	sender uint64
	timer  *time.Timer

	mu      sync.Mutex
	ring    []TraceEvent  // guarded by mu, as what follows; the latest, in their order from at
	at      int           // the oldest, once the ring is full
	last    uint64        // number of the latest
	changed chan struct{} // closed with the next decision, and at the end
	ended   bool
	open    map[tracedPacketKey]struct{} // messages of its topic that are not acknowledged yet
}

// tracedPacketKey is a packet identifier in use.
type tracedPacketKey struct {
	client  string
	id      uint16
	inbound bool
}

// traces holds the running and the ended traces of a broker.
type traces struct {
	active atomic.Pointer[[]*Trace] // nil: nobody looks; that is what each decision asks
	mu     sync.Mutex
	all    []*Trace // guarded by mu, as what follows: also those that have ended
	number int
}

// StartTrace records what fits a query, for a time or until EndTrace.
func (b *Broker) StartTrace(q TraceQuery, lasting time.Duration) (*Trace, error) {
	s := &b.traces
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.all) == maxTraces {
		at := slices.IndexFunc(s.all, func(t *Trace) bool { _, _, ended := t.State(); return ended })
		if at < 0 {
			return nil, ErrTraces
		}
		s.all = slices.Delete(s.all, at, at+1)
	}
	s.number++
	t := &Trace{Number: s.number, TraceQuery: q, Ends: b.clock.Now() + lasting.Milliseconds(), changed: make(chan struct{}), open: map[tracedPacketKey]struct{}{}}
	if q.Client != "" {
		t.sender = session.SenderOf(q.Client)
	}
	t.timer = time.AfterFunc(lasting, func() { b.traces.stop(t) })
	s.all = append(s.all, t)
	s.activate()
	return t, nil
}

// Traces gives those that there are, also such as have ended lately.
func (b *Broker) Traces() []*Trace {
	b.traces.mu.Lock()
	defer b.traces.mu.Unlock()
	return slices.Clone(b.traces.all)
}

// EndTrace forgets a trace, and tells whether there was one of that number.
func (b *Broker) EndTrace(number int) bool {
	s := &b.traces
	s.mu.Lock()
	at := slices.IndexFunc(s.all, func(t *Trace) bool { return t.Number == number })
	if at < 0 {
		s.mu.Unlock()
		return false
	}
	t := s.all[at]
	s.all = slices.Delete(s.all, at, at+1)
	s.mu.Unlock()
	t.timer.Stop()
	s.stop(t)
	return true
}

// stop ends a trace, whose decisions can still be read.
func (s *traces) stop(t *Trace) {
	t.mu.Lock()
	if !t.ended {
		t.ended = true
		close(t.changed)
	}
	t.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.activate()
}

// activate says which traces go on. The caller holds mu.
func (s *traces) activate() {
	var on []*Trace
	for _, t := range s.all {
		if _, _, ended := t.State(); !ended {
			on = append(on, t)
		}
	}
	if on == nil {
		s.active.Store(nil)
		return
	}
	s.active.Store(&on)
}

// State tells how many decisions there were, of how many the oldest are forgotten, and whether the
// trace has ended.
func (t *Trace) State() (decisions, forgotten uint64, ended bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.last, t.last - uint64(len(t.ring)), t.ended
}

// Decisions gives those after a number, as many as limit. changed is closed when there are more, or
// when the trace has ended.
func (t *Trace) Decisions(after uint64, limit int) (list []TraceEvent, changed <-chan struct{}, ended bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range t.ring {
		if d := &t.ring[(t.at+i)%len(t.ring)]; d.Seq > after && len(list) < limit {
			list = append(list, *d)
		}
	}
	return list, t.changed, t.ended
}

// traced tells whether anybody looks. Whoever is about to note a decision asks before he describes
// it.
func (w *Worker) traced() bool { return w.b.traces.active.Load() != nil }

// note gives a decision to the traces that it fits. l is the connection that it is about, nil for
// none.
func (w *Worker) note(l *Connection, d TraceEvent) {
	active := w.b.traces.active.Load()
	if active == nil {
		return
	}
	d.Time = w.turn.Now()
	if l != nil {
		d.Remote = l.conn.RemoteAddr()
	}
	for _, t := range *active {
		t.take(d)
	}
}

// noteMessage is note for what becomes of a message.
func (w *Worker) noteMessage(l *Connection, what, client string, m *message.Message, detail string) {
	w.note(l, TraceEvent{What: what, Client: client, Topic: string(m.Topic), QoS: m.QoS, Detail: detail, sender: m.Sender})
}

// noteDelivery notes what the session of a client decided about a message. The caller holds the
// client's mutex.
func (w *Worker) noteDelivery(c *Client, m *message.Message, d *session.Delivery) {
	x := TraceEvent{Client: c.id(), Topic: string(m.Topic), QoS: d.QoS, ID: d.PacketID, sender: m.Sender}
	switch d.Verdict {
	case session.Send:
		x.What = "sent"
	case session.Queued:
		x.What, x.Detail = "queued", "the client is away, or has enough to acknowledge"
	case session.Dropped:
		x.What, x.Detail = "dropped", d.Reason.String()
	default: // it comes again
		return
	}
	w.note(c.link, x)
	if n := d.Lapsed + d.Evicted; n > 0 {
		w.note(c.link, TraceEvent{What: "dropped", Client: c.id(), Detail: fmt.Sprint(n, " older messages, to make room")})
	}
}

// noteAnswer notes what a publisher is told. The caller holds its mutex.
func (w *Worker) noteAnswer(l *Connection, id uint16, v session.PublishAck) {
	x := TraceEvent{What: "answered", Client: w.emitFor.id(), ID: id, Code: v.Code, inbound: true}
	switch {
	case v.Code.IsError():
		x.Detail = reasonOf(v)
	case v.Note != 0:
		x.Detail = fmt.Sprintf("stored in partition %d at offset %d", v.Note>>offsetBits-1, v.Note&(1<<offsetBits-1))
	}
	w.note(l, x)
}

func (t *Trace) take(d TraceEvent) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || !t.wants(&d) {
		return
	}
	d.Topic, d.Detail = clip(d.Topic, longestNote), clip(d.Detail, 2*longestNote)
	t.last++
	d.Seq = t.last
	if len(t.ring) < maxDecisions {
		t.ring = append(t.ring, d)
	} else {
		t.ring[t.at] = d
		t.at = (t.at + 1) % maxDecisions
	}
	close(t.changed)
	t.changed = make(chan struct{})
}

// wants tells whether a decision fits. The acknowledgement of a message is about its topic, which
// it does not say.
func (t *Trace) wants(d *TraceEvent) bool {
	if t.Client != "" && t.Client != d.Client && (d.sender == 0 || d.sender != t.sender) {
		return false
	}
	if t.Address.IsValid() && !t.Address.Contains(fairshare.AddressOf(d.Remote)) {
		return false
	}
	if t.Topic == "" {
		return true
	}
	x := tracedPacketKey{d.Client, d.ID, d.inbound}
	if d.Topic == "" {
		_, ok := t.open[x]
		delete(t.open, x)
		return ok && d.ID != 0
	}
	if t.Topic != d.Topic && !topic.Match([]byte(t.Topic), []byte(d.Topic)) && !history.Reaches(d.Topic, t.Topic) {
		return false
	}
	if d.ID != 0 {
		if len(t.open) >= maxDecisions {
			clear(t.open) // clients that never answer
		}
		t.open[x] = struct{}{}
	}
	return true
}

// word makes one of what the log says: publish_refused.
func word(what string) string { return strings.ReplaceAll(what, " ", "_") }
