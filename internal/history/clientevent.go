package history

import (
	"encoding/binary"
	"hash/crc32"
	"slices"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/wire"
)

// EventTopic has events as its messages, so that they are stored, replicated and forgotten as those
// are. Nobody can publish there, and only a Query with Events finds them.
const EventTopic = "$history/events"

// ClientEvent is an exception to the rule that who subscribes gets a message and acknowledges it.
// To record each delivery would cost each of them; with these the rest follows.
type ClientEvent struct {
	Kind   ClientEventKind
	Filter string // of a subscription, as its client sent it
	QoS    uint8  // of that subscription
	// NoLocal: that subscription is not for the client's own messages.
	NoLocal bool

	// Of a message that was dropped: its topic, its time (0: that is not known), the Checksum of
	// its payload, and why in a few words.
	Topic     string
	Published int64
	Checksum  uint32
	Why       string
}

// ClientEventKind says what has happened to a client. Its numbers are stored.
type ClientEventKind uint8

// The kinds.
const (
	Subscribed   ClientEventKind = iota
	Unsubscribed                 // or its session has ended
	Disconnected                 // while it had subscriptions
	Resumed                      // it has connected to a session that has some
	Dropped                      // it does not get a message, or will never acknowledge it
	// Unrecorded: for UnrecordedTime events of the client are left out, as there are too many. One
	// without a client is of anybody.
	Unrecorded
)

// UnrecordedTime is in milliseconds.
const UnrecordedTime = 10_000

// String gives a word that programs may rely on.
func (k ClientEventKind) String() string {
	return [...]string{"subscribed", "unsubscribed", "disconnected", "resumed", "dropped", "unrecorded"}[k]
}

// Checksum tells apart the payloads of messages that have the same topic and time.
func Checksum(payload []byte) uint32 { return crc32.Checksum(payload, castagnoli) }

// What a lane records of events, in bytes a second and at once: of sessions, where many may come
// together, and of drops, where one client that does not read may cause any number.
const (
	sessionRate, sessionBurst = 64 << 10, 4 << 20
	dropRate, dropBurst       = 16 << 10, 256 << 10
	eventSize                 = 24   // beside client and filter or topic
	mostUnrecorded            = 1000 // clients that a lane names in UnrecordedTime
)

// eventLane is the part of a lane that is for events.
type eventLane struct {
	sessions, drops tokenBucket
	unrecorded      map[string]bool // clients of which that was said
	until           int64           // when it is said again
	payload         []byte
}

// Note records an event of a client other than a drop. loop is as for Add.
func (r *Recorder) Note(loop int, now int64, client string, e *ClientEvent) {
	l := r.lane(loop)
	l.mu.Lock()
	defer l.mu.Unlock()
	if size := eventSize + len(client) + len(e.Filter); l.events.sessions.affords(now, size, sessionRate, sessionBurst) {
		r.addEvent(l, now, client, e, nil)
	} else {
		r.skipEvent(l, now, client)
	}
}

// NoteDrop records that a client does not get a message that was published to a topic.
func (r *Recorder) NoteDrop(loop int, now int64, client string, name []byte, m *message.Message, why string) {
	if message.Reserved(name) || r.excludes(name) {
		return
	}
	l := r.lane(loop)
	l.mu.Lock()
	defer l.mu.Unlock()
	if size := eventSize + len(client) + len(name); l.events.drops.affords(now, size, dropRate, dropBurst) {
		r.addEvent(l, now, client, &ClientEvent{Kind: Dropped, Published: m.Stamp.Time(), Checksum: Checksum(m.Payload), Why: why}, name)
	} else {
		r.skipEvent(l, now, client)
	}
}

// skipEvent says that events of a client are left out, unless that was said. The caller holds the
// lane's mutex, as of the following.
func (r *Recorder) skipEvent(l *recorderLane, now int64, client string) {
	x := &l.events
	if now >= x.until {
		x.unrecorded, x.until = map[string]bool{}, now+UnrecordedTime
	}
	if len(x.unrecorded) >= mostUnrecorded {
		client = ""
	}
	if !x.unrecorded[client] {
		x.unrecorded[client] = true
		r.addEvent(l, now, client, &ClientEvent{Kind: Unrecorded}, nil)
	}
}

// addEvent stores one with name as its topic: kind, options, filter, topic, published, checksum and
// why.
func (r *Recorder) addEvent(l *recorderLane, now int64, client string, e *ClientEvent, name []byte) {
	options := e.QoS
	if e.NoLocal {
		options |= 4
	}
	b := wire.AppendBytes(wire.AppendBytes(append(l.events.payload[:0], byte(e.Kind), options), e.Filter), name)
	b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(e.Published)), uint64(e.Checksum))
	l.events.payload = wire.AppendBytes(b, e.Why)
	r.addOwn(l, now, client, eventTopic, l.events.payload)
}

var eventTopic = []byte(EventTopic)

// DecodeEvent reads the payload of a message that was found on EventTopic. ok is false for one of a
// later build.
func DecodeEvent(payload []byte) (e ClientEvent, ok bool) {
	d := wire.Decoder{Rest: payload}
	kind, options := ClientEventKind(d.Byte()), d.Byte()
	e = ClientEvent{
		Kind: kind, QoS: options & 3, NoLocal: options&4 != 0, Filter: d.Text(),
		Topic: d.Text(), Published: d.Number(), Checksum: uint32(d.Uvarint()), Why: d.Text(),
	}
	return e, !d.Bad && kind <= Unrecorded
}

// ClientEventQuery asks for the events that say what has become of a message.
type ClientEventQuery struct {
	Topic     string
	Published int64 // its time, give or take a millisecond
	// Clients are those whose events are wanted. Without any, subscriptions of all are.
	Clients []string
}

// wantsEvent tells whether an entry is one of the events that a query asks for.
func (q *Query) wantsEvent(x *blockEntry) bool {
	w, client := q.Events, string(x.client)
	if string(x.topic) != EventTopic || len(w.Clients) > 0 && client != "" && !slices.Contains(w.Clients, client) {
		return false
	}
	switch e, ok := DecodeEvent(x.payload); {
	case !ok:
		return false
	case e.Kind == Subscribed || e.Kind == Unsubscribed:
		return Reaches(e.Filter, w.Topic)
	case len(w.Clients) == 0:
		return false
	case e.Kind == Dropped:
		return e.Topic == w.Topic && (e.Published == 0 || max(e.Published-w.Published, w.Published-e.Published) <= 1) &&
			!q.forgets(w.Published, []byte(w.Topic))
	}
	return true
}
