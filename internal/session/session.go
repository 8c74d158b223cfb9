package session

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// lifecyclePhase is the phase of a session's life.
type lifecyclePhase uint8

const (
	fresh   lifecyclePhase = iota // made, no CONNECT yet
	online                        // between Connect and Close
	offline                       // without a connection, until it ends or the client is back
	ended                         // holds nothing any more
)

// Session is the protocol state of one client identifier: what MQTT calls Session State (4.1), and
// the negotiated state of the connection that it has at the moment. It is small, since a server has
// one for each client: whatever most clients never use stands behind a pointer that is nil.
//
// A Session is not safe for concurrent use, Load excepted: its owner guards it.
type Session struct {
	limits *Limits
	id     string
	sender uint64 // see Sender

	out  *outboundWindow // in flight to the client, and what waits
	in   *inboundWindow  // of QoS 1 and 2 from the client
	subs *Subscription   // the first of the list; nil when the index has them
	rare *rareFields     // nil for a session that never had any of them

	maxPacket uint32 // the client's Maximum Packet Size; 0 for none
	load      atomic.Int32

	window    uint16 // messages in flight to the client, at most
	keepAlive uint16 // of the last connection, in seconds
	version   mqtt.Version
	state     lifecyclePhase
	flags     flags
}

// rareFields holds what a connected client does without if it has no expiry interval, no will and
// few subscriptions, and uses neither topic aliases nor subscription identifiers.
type rareFields struct {
	aliases *topicAliases      // of the connection
	journal *journalState      // of a session that outlives the process
	index   *subscriptionIndex // of sessions with many subscriptions
	will    *Will

	// endsAt is when a session without a connection ends, in Unix milliseconds; endless for never.
	endsAt int64
	// scheduled is when the owner calls Expire next, see Schedule; 0 for never.
	scheduled int64
	// arrivals is the number that the next inbound PUBLISH of QoS 1 or 2 gets when in is nil.
	arrivals uint64

	expiry uint32    // session expiry interval in seconds, as granted
	one    [1]uint32 // backs Delivery.SubscriptionIDs of a delivery with one identifier
}

var noRareFields rareFields

// has gives the rare fields to read.
func (s *Session) has() *rareFields {
	if s.rare == nil {
		return &noRareFields
	}
	return s.rare
}

// gets gives the rare fields to write.
func (s *Session) gets() *rareFields {
	if s.rare == nil {
		s.rare = new(rareFields)
	}
	return s.rare
}

type flags uint8

const (
	noProblemInformation flags = 1 << iota // the client does not want reason strings (3.1.2.11.7)
	// CONNECT asked for a session expiry of zero, or for none
	expiryAskedZero
	wasResumed  // the connection goes on with what an earlier one left
	awaitsQuota // see ErrQuota
	ownWindow   // CONNECT set a Receive Maximum
	// the client is a bridge that says so with its protocol level
	bridge
)

// endless is the time at which something happens that never does.
const endless = 1<<63 - 1

// New makes the session of a client identifier that has none. l must outlive it. It is a value,
// so that an owner can have it within what else it knows of the client; it is not copied once used.
func New(l *Limits, clientID string) Session {
	return Session{limits: l, id: clientID, sender: SenderOf(clientID), version: mqtt.V5}
}

// Sender is what the client's messages have as message.Message.Sender, so that No Local knows them
// again. It follows from the client identifier: a retained message stays the client's own when the
// client begins a new session, and when the node is started anew ([MQTT-3.8.3-3]). Any goroutine
// may ask.
func (s *Session) Sender() uint64 { return s.sender }

// SenderOf is what the messages of a client have as message.Message.Sender: FNV-1a, folded to the
// bits that a record has room for; 0 is the broker itself.
func SenderOf(clientID string) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(clientID) {
		h = (h ^ uint64(clientID[i])) * 1099511628211
	}
	return max(1, (h^h>>message.SenderBits)&(1<<message.SenderBits-1))
}

// Limits are those that the session goes by.
func (s *Session) Limits() *Limits { return s.limits }

// SetLimits changes them, between two connections: what CONNACK says holds until the connection
// ends. l must outlive the session.
func (s *Session) SetLimits(l *Limits) { s.limits = l }

// KeepAlive is what CONNECT or the server said, in seconds; 0 for ever. Only Connect changes it.
func (s *Session) KeepAlive() uint16 { return s.keepAlive }

// ClientID is the client identifier, as the client chose or the server assigned it.
func (s *Session) ClientID() string { return s.id }

// Load is the number of messages that the client was sent and has not acknowledged, and of those
// that wait for it. Any goroutine may ask at any time.
func (s *Session) Load() int { return int(s.load.Load()) }

// Outgoing is the same in two numbers: what was sent and not acknowledged, and what waits.
func (s *Session) Outgoing() (inflight, waiting int) {
	if s.out == nil {
		return 0, 0
	}
	return int(s.out.count), s.out.queue.n
}

// Unacknowledged is the time since which the client was sent messages and has acknowledged none; 0:
// there are none.
func (s *Session) Unacknowledged() int64 {
	if s.out == nil || s.out.count == 0 {
		return 0
	}
	return s.out.quiet
}

// Stuck is the same while no more can be sent before an acknowledgement, and messages wait.
func (s *Session) Stuck() int64 {
	if o := s.out; s.state != online || o == nil || o.queue.n == 0 || !o.full(s.window, s.limits.MaxQueuedBytes) {
		return 0
	}
	return s.Unacknowledged()
}

// Room is how many QoS 1 and 2 messages could be sent at once; 0 when there is no connection, or
// earlier ones wait.
func (s *Session) Room() int {
	o := s.out
	switch {
	case s.state != online:
		return 0
	case o == nil:
		return int(s.window)
	case o.resend != 0 || o.queue.n > 0 || o.full(s.window, s.limits.MaxQueuedBytes):
		return 0
	}
	return max(0, int(s.window)-int(o.used))
}

// ProblemInformation tells whether the client wants reason strings and user properties on packets
// other than PUBLISH, CONNACK and DISCONNECT ([MQTT-3.1.2-29]).
func (s *Session) ProblemInformation() bool { return s.flags&noProblemInformation == 0 }

// Fits tells whether the client takes a packet of so many bytes. An owner leaves reason strings and
// user properties out of what would not fit otherwise ([MQTT-3.2.2-19], [MQTT-3.2.2-20],
// [MQTT-3.14.2-3], [MQTT-3.14.2-4]).
func (s *Session) Fits(size int) bool { return s.maxPacket == 0 || size <= int(s.maxPacket) }

// updateLoad publishes the load.
func (s *Session) updateLoad() {
	n := 0
	if o := s.out; o != nil {
		n = int(o.count) + o.queue.n
	}
	s.load.Store(int32(n))
}
