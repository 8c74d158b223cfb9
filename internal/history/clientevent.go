package history

import (
	"encoding/binary"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// EventTopic is the internal topic under which client events are recorded, so that they are stored,
// replicated and deleted like messages. Clients cannot publish to it, and only a Query with Events
// set returns its messages.
const EventTopic = "$history/events"

// ClientEvent records a subscription change, a connection change or a dropped message. Recording
// every delivery would be too expensive. Instead, a subscriber is assumed to have received and
// acknowledged each matching message unless an event shows otherwise.
type ClientEvent struct {
	Kind   ClientEventKind
	Filter string // subscription filter as sent by the client
	QoS    uint8  // QoS of the subscription
	// NoLocal is the subscription's No Local option, which excludes the client's own messages.
	NoLocal bool

	// These fields describe a dropped message: its topic, its publish time (0 if unknown), the
	// Checksum of its payload, and a short reason.
	Topic     string
	Published int64
	Checksum  uint32
	Why       string
	// NotClient is set if the destination of the dropped message is not a client, but for example a
	// shared subscription or a node.
	NotClient bool
}

// ClientEventKind is the type of a ClientEvent. Its numeric values are stored on disk and must not
// change.
type ClientEventKind uint8

// Client event kinds.
const (
	Subscribed   ClientEventKind = iota
	Unsubscribed                 // the client unsubscribed or its session ended
	Disconnected                 // the client disconnected while it had subscriptions
	Resumed                      // the client resumed a session that has subscriptions
	Dropped                      // a message was not delivered, or will never be acknowledged
	// Unrecorded means that the client exceeded the event rate limit, so its events may be missing
	// for UnrecordedTime. If the client ID is empty, this applies to all clients.
	Unrecorded
)

// UnrecordedTime is the period that an Unrecorded event covers, in milliseconds.
const UnrecordedTime = 10_000

// String returns the kind's stable, machine-readable name.
func (k ClientEventKind) String() string {
	return [...]string{"subscribed", "unsubscribed", "disconnected", "resumed", "dropped", "unrecorded"}[k]
}

// Each event loop limits the rate at which it records client events. The rates are in bytes per
// second, and the burst sizes are in bytes. Session events get a large burst because many clients
// may connect at once. Drop events have a separate limit because one slow subscriber can cause any
// number of them.
const (
	sessionRate, sessionBurst = 64 << 10, 4 << 20
	dropRate, dropBurst       = 16 << 10, 256 << 10
	// Denials are routine where devices subscribe to more than they may receive.
	denialRate, denialBurst = 1 << 10, 64 << 10
	// eventSize is the number of bytes charged against the rate limit per event, in addition to the
	// client ID and the filter or topic.
	eventSize = 24
	// maxUnrecorded limits how many clients get their own Unrecorded event, per event loop, in each
	// period of UnrecordedTime. Beyond that, a single event covers all clients.
	maxUnrecorded = 1000
)

// eventLane holds the rate limits and buffer with which one event loop records client events.
type eventLane struct {
	sessions, drops tokenBucket
	unrecorded      map[string]bool // clients that already have an Unrecorded event in this period
	until           int64           // end of the current UnrecordedTime period
	denials         tokenBucket
	denialsUntil    int64 // end of the period that the last Unrecorded event for denials covers
	payload         []byte
}

// RecordEvent records a client event other than a dropped message. The argument loop is the index
// of the caller's event loop, or -1 if the caller is not on one; see AddFrom.
func (r *Recorder) RecordEvent(loop int, now int64, client string, e *ClientEvent) {
	l := r.lane(loop)
	l.mu.Lock()
	defer l.mu.Unlock()
	if size := eventSize + len(client) + len(e.Filter); l.events.sessions.allow(now, size, sessionRate, sessionBurst) {
		r.addEvent(l, now, client, e, nil)
	} else {
		r.skipEvent(l, now, client)
	}
}

// RecordDrop records that the message m was dropped instead of being delivered to a destination.
// name is the topic to which m was published.
func (r *Recorder) RecordDrop(loop int, now int64, to drop.Destination, name []byte, m *message.Message, why string) {
	if message.Reserved(name) || r.excludes(name) {
		return
	}
	client, l := to.String(), r.lane(loop)
	l.mu.Lock()
	defer l.mu.Unlock()
	if size := eventSize + len(client) + len(name); l.events.drops.allow(now, size, dropRate, dropBurst) {
		r.addEvent(l, now, client, &ClientEvent{Kind: Dropped, Published: m.Stamp.Time(), Checksum: m.Checksum(), Why: why, NotClient: !to.IsClient()}, name)
	} else {
		r.skipEvent(l, now, client)
	}
}

// DeniedByACL is the ClientEvent.Why of a message that matched a subscription, but that the client
// was not allowed to receive. An Unrecorded event with this reason covers only such events.
const DeniedByACL = "acl"

// SessionMoved is the ClientEvent.Why of a Disconnected or Resumed event that only detaches a
// session from its connection, or reattaches it.
const SessionMoved = "moved"

// RecordDenial records that a client was not allowed to receive m.
func (r *Recorder) RecordDenial(loop int, now int64, client string, m *message.Message) {
	l := r.lane(loop)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case now < l.events.denialsUntil || message.Reserved(m.Topic) || r.excludes(m.Topic):
	case l.events.denials.allow(now, eventSize+len(client)+len(m.Topic), denialRate, denialBurst):
		r.addEvent(l, now, client, &ClientEvent{Kind: Dropped, Published: m.Stamp.Time(), Checksum: m.Checksum(), Why: DeniedByACL}, m.Topic)
	default:
		l.events.denialsUntil = now + UnrecordedTime
		r.addEvent(l, now, "", &ClientEvent{Kind: Unrecorded, Why: DeniedByACL}, nil)
	}
}

// skipEvent is called for an event that exceeds the rate limit. It records an Unrecorded event for
// client instead, at most once per UnrecordedTime period. The caller must hold l.mu.
func (r *Recorder) skipEvent(l *recorderLane, now int64, client string) {
	x := &l.events
	if now >= x.until {
		x.unrecorded, x.until = map[string]bool{}, now+UnrecordedTime
	}
	if len(x.unrecorded) >= maxUnrecorded {
		client = ""
	}
	if !x.unrecorded[client] {
		x.unrecorded[client] = true
		r.addEvent(l, now, client, &ClientEvent{Kind: Unrecorded}, nil)
	}
}

// addEvent encodes e and adds it to the buffer l, using name in place of e.Topic. The encoded
// fields are kind, options, filter, topic, publish time, checksum and reason. The caller must hold
// l.mu.
func (r *Recorder) addEvent(l *recorderLane, now int64, client string, e *ClientEvent, name []byte) {
	options := e.QoS
	if e.NoLocal {
		options |= 4
	}
	if e.NotClient {
		options |= 8
	}
	b := wire.AppendBytes(wire.AppendBytes(append(l.events.payload[:0], byte(e.Kind), options), e.Filter), name)
	b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(e.Published)), uint64(e.Checksum))
	l.events.payload = wire.AppendBytes(b, e.Why)
	r.addInternal(l, now, client, eventTopic, l.events.payload)
}

var eventTopic = []byte(EventTopic)

// DecodeEvent decodes the payload of a message on EventTopic. ok is false if the event is malformed
// or has a kind added by a newer version.
func DecodeEvent(payload []byte) (e ClientEvent, ok bool) {
	d := wire.Decoder{Rest: payload}
	kind, options := ClientEventKind(d.Byte()), d.Byte()
	e = ClientEvent{
		Kind: kind, QoS: options & 3, NoLocal: options&4 != 0, NotClient: options&8 != 0, Filter: d.Text(),
		Topic: d.Text(), Published: d.Number(), Checksum: uint32(d.Uvarint()), Why: d.Text(),
	}
	return e, !d.Bad && kind <= Unrecorded
}

// ClientEventQuery selects the events needed to trace the delivery of one message.
type ClientEventQuery struct {
	Topic     string
	Published int64 // publish time of the message, matched to within 1 ms
	// Clients lists the clients whose events are returned. If it is empty, the query returns the
	// subscription events of all clients, and the drops whose destination is not a client.
	Clients []string
}

// matchesEvent reports whether x is a client event that matches q.Events.
func (q *Query) matchesEvent(x *blockEntry) bool {
	w, client := q.Events, string(x.client)
	if string(x.topic) != EventTopic {
		return false
	}
	switch e, ok := DecodeEvent(x.payload); {
	case !ok, len(w.Clients) > 0 && (e.NotClient || client != "" && !slices.Contains(w.Clients, client)):
		return false
	case e.Kind == Subscribed || e.Kind == Unsubscribed:
		return SubscriptionMatches(e.Filter, w.Topic)
	case len(w.Clients) == 0 && !e.NotClient:
		return false
	case e.Kind == Dropped:
		return e.Topic == w.Topic && (e.Published == 0 || max(e.Published-w.Published, w.Published-e.Published) <= 1) &&
			!q.isDeleted(w.Published, []byte(w.Topic))
	}
	return true
}
