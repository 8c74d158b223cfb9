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

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// TraceEvent is one record of a trace. It describes a decision that the broker made about a client
// or a message.
type TraceEvent struct {
	Seq    uint64 // sequence number within the trace, starting at 1
	Time   int64  // when the event occurred, on the node's clock
	What   string // event name, such as "publish", "sent" or "dropped"
	Client string // identifier of the affected client; empty if the event concerns no client
	Remote net.Addr
	Topic  string // topic name or subscription filter, possibly truncated
	QoS    byte
	ID     uint16 // packet identifier; 0 if the packet has none
	Code   mqtt.ReasonCode
	Detail string

	sender  uint64 // the publisher, as in message.Message.Sender
	inbound bool   // whether ID was assigned by the client rather than the broker
}

// TraceQuery selects the events that a trace records. An event must match every field that is set.
type TraceQuery struct {
	Number int // identifies the trace; if it is 0, StartTrace assigns the next number
	// Client selects the events of this client and of the messages that it published. An empty
	// string matches all clients.
	Client  string
	Topic   string       // topic filter; empty matches all
	Address netip.Prefix // range of client addresses; the zero value matches all
}

// Limits on traces. An event takes about 300 bytes.
const (
	maxTraces      = 16
	maxTraceEvents = 2000
	// LongestTrace is the maximum duration of a trace.
	LongestTrace = time.Hour
)

// ErrTraces is returned by StartTrace when the maximum number of traces is already running.
var ErrTraces = errors.New("16 traces are already running, which is the maximum; stop one first")

// Trace records the events that match a query for a limited time. It is safe for concurrent use.
type Trace struct {
	TraceQuery
	Ends int64 // when the trace ends, on the node's clock

	sender uint64
	timer  *time.Timer

	mu      sync.Mutex
	ring    []TraceEvent  // most recent events; mu guards this and the following fields
	at      int           // index of the oldest event once the ring is full
	last    uint64        // sequence number of the newest event
	changed chan struct{} // closed on the next event or when the trace ends
	ended   bool
	open    map[tracedPacketKey]struct{} // unacknowledged messages that matched the topic filter
}

// tracedPacketKey identifies an in-flight packet of a client.
type tracedPacketKey struct {
	client  string
	id      uint16
	inbound bool
}

// traces holds the running and the ended traces of a broker.
type traces struct {
	// active lists the running traces, or is nil if no trace is running. It is read for every
	// event.
	active atomic.Pointer[[]*Trace]
	mu     sync.Mutex
	all    []*Trace // running and ended traces; mu guards this field and number
	number int
}

// StartTrace starts recording events that match q. The trace runs for the given duration or until
// EndTrace is called. If maxTraces traces exist, the oldest ended one is discarded; if all are
// running, StartTrace returns ErrTraces.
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
	if q.Number == 0 {
		s.number++
		q.Number = s.number
	}
	t := &Trace{TraceQuery: q, Ends: b.clock.Now() + lasting.Milliseconds(), changed: make(chan struct{}), open: map[tracedPacketKey]struct{}{}}
	if q.Client != "" {
		t.sender = session.SenderOf(q.Client)
	}
	t.timer = time.AfterFunc(lasting, func() { b.traces.stop(t) })
	s.all = append(s.all, t)
	s.updateActive()
	return t, nil
}

// Traces returns all traces, including recently ended ones.
func (b *Broker) Traces() []*Trace {
	b.traces.mu.Lock()
	defer b.traces.mu.Unlock()
	return slices.Clone(b.traces.all)
}

// EndTrace stops and deletes the trace with the given number. It reports whether the trace existed.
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

// stop ends a trace. Its recorded events remain readable.
func (tr *traces) stop(t *Trace) {
	t.mu.Lock()
	if !t.ended {
		t.ended = true
		close(t.changed)
	}
	t.mu.Unlock()
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.updateActive()
}

// updateActive rebuilds the list of running traces. The caller must hold mu.
func (tr *traces) updateActive() {
	var on []*Trace
	for _, t := range tr.all {
		if _, _, ended := t.State(); !ended {
			on = append(on, t)
		}
	}
	if on == nil {
		tr.active.Store(nil)
		return
	}
	tr.active.Store(&on)
}

// State returns the total number of events recorded, the number of old events that have been
// overwritten, and whether the trace has ended.
func (t *Trace) State() (decisions, forgotten uint64, ended bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.last, t.last - uint64(len(t.ring)), t.ended
}

// Events returns up to limit events with sequence numbers greater than afterSeq. The returned
// channel is closed when another event is recorded or the trace ends.
func (t *Trace) Events(afterSeq uint64, limit int) (list []TraceEvent, changed <-chan struct{}, ended bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range t.ring {
		if d := &t.ring[(t.at+i)%len(t.ring)]; d.Seq > afterSeq && len(list) < limit {
			list = append(list, *d)
		}
	}
	return list, t.changed, t.ended
}

// traced reports whether any trace is running. Callers check it first to avoid the cost of building
// a TraceEvent.
func (w *Worker) traced() bool { return w.b.traces.active.Load() != nil }

// traceEvent records an event in every running trace that it matches. l is the affected connection
// and may be nil.
func (w *Worker) traceEvent(l *Connection, d TraceEvent) {
	active := w.b.traces.active.Load()
	if active == nil {
		return
	}
	d.Time = w.turn.Now()
	if l != nil {
		d.Remote = l.conn.RemoteAddr()
	}
	for _, t := range *active {
		t.record(d)
	}
}

// traceMessage records a trace event about message m.
func (w *Worker) traceMessage(l *Connection, what, client string, m *message.Message, detail string) {
	w.traceEvent(l, TraceEvent{What: what, Client: client, Topic: string(m.Topic), QoS: m.QoS, Detail: detail, sender: m.Sender})
}

// traceDelivery records a trace event for a session's decision to send, queue or drop a message.
// The caller must hold the client's mutex.
func (w *Worker) traceDelivery(c *Client, m *message.Message, d *session.Delivery) {
	x := TraceEvent{Client: c.id(), Topic: string(m.Topic), QoS: d.QoS, ID: d.PacketID, sender: m.Sender}
	switch d.Verdict {
	case session.Send:
		x.What = "sent"
	case session.Queued:
		x.What, x.Detail = "queued", "the client is offline or has too many unacknowledged messages"
	case session.Dropped:
		if _, lost := d.Reason.Loss(); lost {
			return // ObserveDrop traces this drop when it is reported
		}
		x.What, x.Detail = "dropped", d.Reason.String()
	default: // the message is not sent yet, or only a PUBREL is sent
		return
	}
	w.traceEvent(c.activeConn, x)
}

// tracePublishAck records a trace event for the acknowledgement sent to a publisher. The caller
// must hold the publisher's mutex.
func (w *Worker) tracePublishAck(l *Connection, id uint16, v session.PublishAck) {
	x := TraceEvent{What: "answered", Client: w.emitFor.id(), ID: id, Code: v.Code, inbound: true}
	switch {
	case v.Code.IsError():
		x.Detail = reasonOf(v)
	case v.Note != 0:
		x.Detail = fmt.Sprintf("stored in partition %d at offset %d", v.Note>>offsetBits-1, v.Note&(1<<offsetBits-1))
	}
	w.traceEvent(l, x)
}

func (t *Trace) record(d TraceEvent) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || !t.matches(&d) {
		return
	}
	d.Topic, d.Detail = truncateCopy(d.Topic, maxRecordedTopic), truncateCopy(d.Detail, 2*maxRecordedTopic)
	t.last++
	d.Seq = t.last
	if len(t.ring) < maxTraceEvents {
		t.ring = append(t.ring, d)
	} else {
		t.ring[t.at] = d
		t.at = (t.at + 1) % maxTraceEvents
	}
	close(t.changed)
	t.changed = make(chan struct{})
}

// matches reports whether an event matches the trace's query. Acknowledgements carry no topic, so
// they are matched by the packet identifier of an earlier matching message.
func (t *Trace) matches(d *TraceEvent) bool {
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
	if t.Topic != d.Topic && !topic.Match([]byte(t.Topic), []byte(d.Topic)) && !history.SubscriptionMatches(d.Topic, t.Topic) {
		return false
	}
	if d.ID != 0 {
		if len(t.open) >= maxTraceEvents {
			clear(t.open) // bound the memory used by clients that never acknowledge
		}
		t.open[x] = struct{}{}
	}
	return true
}

// traceEventName converts a log message to a trace event name, such as "publish refused" to
// "publish_refused".
func traceEventName(what string) string { return strings.ReplaceAll(what, " ", "_") }
