package insight

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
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

	Sender  uint64 // the publisher, as in message.Message.Sender
	Inbound bool   // whether ID was assigned by the client rather than the broker
}

// TraceQuery selects the events that a trace records. An event must match every field that is set.
type TraceQuery struct {
	Number int // identifies the trace; if it is 0, Start assigns the next number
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

// ErrTraces is returned by Start when the maximum number of traces is already running.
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

// Traces holds the running and the ended traces of a broker. The zero value is ready for concurrent
// use.
type Traces struct {
	// active lists the running traces, or is nil if no trace is running. It is read for every
	// event.
	active atomic.Pointer[[]*Trace]
	mu     sync.Mutex
	all    []*Trace // running and ended traces; mu guards this field and number
	number int
}

// Start starts recording events that match q at the node time now. The trace runs for the given
// duration or until End is called. If maxTraces traces exist, the oldest ended one is discarded; if
// all are running, Start returns ErrTraces.
func (s *Traces) Start(q TraceQuery, now int64, duration time.Duration) (*Trace, error) {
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
	t := &Trace{TraceQuery: q, Ends: now + duration.Milliseconds(), changed: make(chan struct{}), open: map[tracedPacketKey]struct{}{}}
	if q.Client != "" {
		t.sender = session.SenderOf(q.Client)
	}
	t.timer = time.AfterFunc(duration, func() { s.stop(t) })
	s.all = append(s.all, t)
	s.updateActive()
	return t, nil
}

// List returns all traces, including recently ended ones.
func (s *Traces) List() []*Trace {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.all)
}

// End stops and deletes the trace with the given number. It reports whether the trace existed.
func (s *Traces) End(number int) bool {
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

// IsActive reports whether any trace is running. It costs one atomic load.
func (s *Traces) IsActive() bool { return s.active.Load() != nil }

// Record adds an event to every running trace that it matches.
func (s *Traces) Record(e TraceEvent) {
	if active := s.active.Load(); active != nil {
		for _, t := range *active {
			t.record(e)
		}
	}
}

// stop ends a trace. Its recorded events remain readable.
func (s *Traces) stop(t *Trace) {
	t.mu.Lock()
	if !t.ended {
		t.ended = true
		close(t.changed)
	}
	t.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.updateActive()
}

// updateActive rebuilds the list of running traces. The caller must hold mu.
func (s *Traces) updateActive() {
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

func (t *Trace) record(d TraceEvent) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || !t.matches(&d) {
		return
	}
	d.Topic, d.Detail = Truncate(d.Topic, MaxTopic), Truncate(d.Detail, 2*MaxTopic)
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
	if t.Client != "" && t.Client != d.Client && (d.Sender == 0 || d.Sender != t.sender) {
		return false
	}
	if t.Address.IsValid() && !t.Address.Contains(fairshare.AddressOf(d.Remote)) {
		return false
	}
	if t.Topic == "" {
		return true
	}
	x := tracedPacketKey{d.Client, d.ID, d.Inbound}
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
