package session

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// lifecyclePhase is the lifecycle state of a session.
type lifecyclePhase uint8

const (
	fresh   lifecyclePhase = iota // created but never connected
	online                        // between Connect and Close
	offline                       // disconnected, until the session ends or the client reconnects
	ended                         // all state has been discarded
)

// Session is the protocol state for one client identifier: the MQTT Session State (4.1) and the
// negotiated parameters of the current connection. A server has one per client, so the struct is
// kept small; state that most clients never use is allocated on demand.
//
// Except for Load and Sender, its methods are not safe for concurrent use. The caller must provide
// locking.
type Session struct {
	limits *Limits
	id     string
	sender uint64 // hash of the client identifier; see Sender

	out  *outboundWindow // in-flight and queued messages for the client
	in   *inboundWindow  // QoS 1 and 2 messages from the client
	subs *Subscription   // head of the subscription list; nil if the index is used instead
	rare *rareFields     // allocated on first write

	maxPacket uint32 // the client's Maximum Packet Size; 0 means no limit
	load      atomic.Int32

	window    uint16 // maximum number of messages in flight to the client
	keepAlive uint16 // in seconds, for the current or last connection
	version   mqtt.Version
	state     lifecyclePhase
	flags     flags
	tenantLen uint8 // length of the tenant's name within id
}

// rareFields holds the session state that most clients do not use. A connected client needs it only
// if the client has a session expiry interval, a will, topic aliases, subscription identifiers or
// many subscriptions.
type rareFields struct {
	aliases *topicAliases      // for the current connection
	journal *journalState      // set for durable sessions
	index   *subscriptionIndex // set for sessions with many subscriptions
	will    *Will

	// endsAt is when an offline session expires, in Unix milliseconds, or noDeadline.
	endsAt int64
	// scheduled is the time of the caller's pending timer, or 0 if there is none. See Schedule.
	scheduled int64
	// arrivals holds the sequence number for the next AckTicket while the session has no inbound
	// window (Session.in is nil).
	arrivals uint64

	expiry   uint32    // granted session expiry interval in seconds
	singleID [1]uint32 // backs Delivery.SubscriptionIDs of a delivery with one identifier
}

var noRareFields rareFields

// readRare returns the optional fields without allocating them. The result must not be modified.
func (s *Session) readRare() *rareFields {
	if s.rare == nil {
		return &noRareFields
	}
	return s.rare
}

// mutableRare returns the optional fields for writing, allocating them if necessary.
func (s *Session) mutableRare() *rareFields {
	if s.rare == nil {
		s.rare = new(rareFields)
	}
	return s.rare
}

type flags uint8

const (
	noProblemInformation flags = 1 << iota // the client does not want reason strings (3.1.2.11.7)
	// CONNECT had no session expiry interval, or an interval of zero
	expiryAskedZero
	wasResumed        // the connection resumed an existing session
	awaitsQuota       // reading is paused because the client reached Receive Maximum; see ErrQuota
	hasReceiveMaximum // CONNECT set a Receive Maximum
	// the client identified itself as a bridge in its protocol level
	bridge
	connector // CONNECT included IdentityProperty
	// the session has subscribed with both No Local and Retain As Published, as an MQTT 5.0 bridge
	// does (3.8.3.1)
	bridgeSubscription
)

// noDeadline is a time that is never reached.
const noDeadline = 1<<63 - 1

// New returns a new session for clientID. l must outlive the session. The session is returned by
// value so that it can be embedded in the caller's per-client struct; it must not be copied after
// first use.
func New(l *Limits, clientID string) Session {
	return Session{limits: l, id: clientID, sender: SenderOf(clientID), version: mqtt.V5, tenantLen: measureTenant(clientID)}
}

func measureTenant(clientID string) uint8 {
	t, _ := tenant.Split(clientID)
	return uint8(len(t))
}

// Tenant returns the tenant that the client identifier belongs to. It is safe for concurrent use.
func (s *Session) Tenant() tenant.ID {
	if s.tenantLen == 0 {
		return ""
	}
	return tenant.ID(s.id[len(tenant.Prefix):][:s.tenantLen])
}

// Sender returns the message.Message.Sender value of the client's messages, which No Local uses to
// recognize them ([MQTT-3.8.3-3]). It is derived from the client identifier, so a retained message
// is still recognized after a new session or a node restart. Sender is safe for concurrent use.
func (s *Session) Sender() uint64 { return s.sender }

// SenderOf returns the message.Message.Sender value for a client identifier: its FNV-1a hash,
// folded to message.SenderBits bits. It never returns 0, which denotes the broker itself.
func SenderOf(clientID string) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(clientID) {
		h = (h ^ uint64(clientID[i])) * 1099511628211
	}
	return max(1, (h^h>>message.SenderBits)&(1<<message.SenderBits-1))
}

// Limits returns the session's limits.
func (s *Session) Limits() *Limits { return s.limits }

// SetLimits replaces the session's limits. During a connection, the announced limits must stay the
// same; see Limits.WithAnnounced.
func (s *Session) SetLimits(l *Limits) { s.limits = l }

// KeepAlive returns the negotiated keep alive interval in seconds, or 0 if keep alive is disabled.
// Only Connect changes it.
func (s *Session) KeepAlive() uint16 { return s.keepAlive }

// ExpiryInterval returns the session expiry interval in seconds, or Never.
func (s *Session) ExpiryInterval() uint32 { return s.readRare().expiry }

// ClientID returns the client identifier, whether chosen by the client or assigned by the server.
func (s *Session) ClientID() string { return s.id }

// Load returns the total number of in-flight and queued messages for the client. It is safe for
// concurrent use.
func (s *Session) Load() int { return int(s.load.Load()) }

// Outgoing returns the number of in-flight messages and the number of queued messages.
func (s *Session) Outgoing() (inflight, waiting int) {
	if s.out == nil {
		return 0, 0
	}
	return int(s.out.count), s.out.queue.n
}

// Settled returns a counter of the deliveries that the client has completed. The counter wraps
// around, and may restart when the client disconnects or has been idle.
func (s *Session) Settled() uint32 {
	if s.out == nil {
		return 0
	}
	return s.out.settled
}

// UnacknowledgedSince returns the start of the current period in which the client has had messages
// in flight and has acknowledged none of them. It returns 0 if no message is in flight.
func (s *Session) UnacknowledgedSince() int64 {
	if s.out == nil || s.out.count == 0 {
		return 0
	}
	return s.out.unackedSince
}

// StalledSince returns UnacknowledgedSince if the client is connected, its window is full and
// messages are queued. Otherwise it returns 0.
func (s *Session) StalledSince() int64 {
	if o := s.out; s.state != online || o == nil || o.queue.n == 0 || !o.full(s.window, s.limits.MaxQueuedBytes) {
		return 0
	}
	return s.UnacknowledgedSince()
}

// FreeWindow returns how many QoS 1 and 2 messages can be sent immediately. It returns 0 if the
// client is offline, or if earlier messages are queued or awaiting retransmission.
func (s *Session) FreeWindow() int {
	if s.HasQueued() {
		return 0
	}
	return s.FreeLeaseWindow()
}

// FreeLeaseWindow is like FreeWindow for Lease, which does not wait for queued messages.
func (s *Session) FreeLeaseWindow() int {
	o := s.out
	switch {
	case s.state != online:
		return 0
	case o == nil:
		return int(s.window)
	case o.resend != 0 || o.full(s.window, s.limits.MaxQueuedBytes):
		return 0
	}
	return max(0, int(s.window)-int(o.used))
}

// ProblemInformation reports whether the client accepts reason strings and user properties in
// packets other than PUBLISH, CONNACK and DISCONNECT ([MQTT-3.1.2-29]).
func (s *Session) ProblemInformation() bool { return s.flags&noProblemInformation == 0 }

// Fits reports whether a packet of size bytes is within the client's Maximum Packet Size. The
// caller must omit reason strings and user properties from a packet that would not fit otherwise
// ([MQTT-3.2.2-19], [MQTT-3.2.2-20], [MQTT-3.14.2-3], [MQTT-3.14.2-4]).
func (s *Session) Fits(size int) bool { return s.maxPacket == 0 || size <= int(s.maxPacket) }

// updateLoad updates the value that Load returns.
func (s *Session) updateLoad() {
	n := 0
	if o := s.out; o != nil {
		n = int(o.count) + o.queue.n
	}
	s.load.Store(int32(n))
}
