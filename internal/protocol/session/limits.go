package session

import (
	"cmp"
	"math"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// Never is the session expiry interval of a session that does not expire, in seconds (3.1.2.11.2).
const Never = 1<<32 - 1

// These are the limits of a session that is not durable, if the settings are auto. Below feature
// level 1, they apply to all sessions.
const (
	BaseMaxQueued      = 1000
	BaseMaxQueuedBytes = 16 << 20
	BaseExpiry         = 7 * 24 * 60 * 60 // in seconds; applies only below feature level 1
)

// Unlimited is the result of Limits.QueueLimits for a limit that does not apply.
const Unlimited = math.MaxInt

// OverflowPolicy selects the message to drop when a session's queue is full.
type OverflowPolicy uint8

// The overflow policies. A dropped message is always reported to the caller, either by the verdict
// Dropped or in Delivery.Evicted.
const (
	DropOldest OverflowPolicy = iota // evict the oldest queued messages
	DropNewest                       // drop the new message
)

// Limits holds the settings shared by all sessions of a server. Sessions refer to it by pointer and
// never modify it.
type Limits struct {
	// ReceiveMaximum is the maximum number of unacknowledged QoS 1 and 2 messages from an MQTT 5.0
	// client; 0 means the protocol limit of 65,535. It does not apply to MQTT 3.1.1, which cannot
	// announce it.
	ReceiveMaximum uint16
	// MaxPacketSize is the size in bytes of the largest packet that a client may send; 0 means the
	// protocol limit. The session only announces it; the code that reads packets enforces it.
	MaxPacketSize uint32
	// TopicAliasMaximum is the highest topic alias that a client may use; 0 disables inbound
	// aliases. Each alias in use stores a copy of its topic.
	TopicAliasMaximum uint16
	// TopicAliasMaximumOut is the maximum number of topic aliases that the server assigns per
	// client, if the client allows that many; 0 disables outbound aliases. Each uses about 40 bytes
	// plus a copy of the topic.
	TopicAliasMaximumOut uint16
	// MaximumQoS is the highest QoS accepted in a PUBLISH or granted to a subscription.
	MaximumQoS byte

	RetainAvailable         bool // clients may publish retained messages and wills
	WildcardAvailable       bool // filters may contain + and #
	SubscriptionIDAvailable bool // subscriptions may have an identifier
	SharedAvailable         bool // $share/... is allowed

	// MaxInflight is the maximum number of unacknowledged messages sent to a client. The client's
	// Receive Maximum applies if it is lower, or if MaxInflight is 0.
	MaxInflight uint16
	// MaxQueued is the maximum number of QoS 1 and 2 messages queued for a client that is offline
	// or whose in-flight window is full; 0 disables queuing.
	MaxQueued int
	// MaxBurst is the number of messages by which the queue may briefly exceed MaxQueued while the
	// client is connected and keeps acknowledging.
	MaxBurst int
	// BurstMemory holds the number of bytes that all queues together may still allocate in order to
	// grow beyond MaxQueued. Sessions subtract what they allocate, and the caller replenishes the
	// value. Nil means no limit.
	BurstMemory *atomic.Int64
	// ReadAhead is how many bytes of queued messages a connected session with a Journal keeps in
	// memory. If it is nil, sessions keep all their messages in memory.
	ReadAhead *atomic.Int64
	// MaxQueuedBytes limits the total size of the topics, properties and payloads in the queue; 0
	// means no limit. The same limit applies separately to in-flight messages, which may exceed it
	// by one message.
	MaxQueuedBytes int
	// These two fields exempt the queue of a session with a Journal from MaxQueued and from
	// MaxQueuedBytes. The caller limits such queues with Session.Trim.
	IsMaxQueuedAuto, IsMaxQueuedBytesAuto bool
	// Overflow selects the message to drop when MaxQueued or MaxQueuedBytes is reached.
	Overflow OverflowPolicy

	// MaxSessionExpiry is the longest session expiry interval granted, in seconds.
	MaxSessionExpiry uint32
	// IsExpiryAuto reports that MaxSessionExpiry is Never only by default, so that the caller may
	// end an abandoned session when it needs the space.
	IsExpiryAuto bool
	// MQTT3SessionExpiry is the expiry interval of persistent MQTT 3.1.1 sessions, in seconds, up
	// to MaxSessionExpiry. 0 means MaxSessionExpiry.
	MQTT3SessionExpiry uint32
	// KeepAliveMax is the longest keep alive interval in seconds; 0 means no limit. It is assigned
	// to MQTT 5.0 clients that request a longer interval or disable keep alive. It does not apply
	// to MQTT 3.1.1, which has no Server Keep Alive.
	KeepAliveMax uint16
	// KeepAliveServer, if not 0, overrides the keep alive interval of every MQTT 5.0 client. It is
	// in seconds.
	KeepAliveServer uint16
	// MaxSubscriptions is the maximum number of subscriptions per session; 0 means no limit.
	MaxSubscriptions int
	// MaxSubscriptionBytes is the maximum total length of a session's filters, in bytes; 0 means no
	// limit.
	MaxSubscriptionBytes int
	// MaxGroups is the maximum number of shared subscription groups that a session may join on the
	// same filter; 0 means no limit. Each group can deliver its own copy of a message.
	MaxGroups int
	// MaxFilterForms limits the number of distinct wildcard patterns among a session's filters; 0
	// means no limit. The pattern of a filter records which of its levels are wildcards. Each
	// prefix of a pattern counts too (see wildcardPatternCounts). The limit is enforced only for
	// sessions with more than subIndexFrom subscriptions.
	MaxFilterForms int

	// Observer, if not nil, is notified of discarded messages.
	Observer Observer
}

// Observer is notified of each message that a session accepts and later discards. It is not
// notified of the messages that Session.End discards. If Deliver or Lease does not accept a
// message, the caller of that method must report the message.
type Observer interface {
	// Dropped is called from a method of s. It may read s, but must not modify it or retain m.
	// wasSent is true if m was in flight, so that the client may have it.
	Dropped(s *Session, m *message.Message, reason drop.Reason, wasSent bool)
	// Acknowledged is called like Dropped when the client confirms the receipt of a message that
	// has a message.Watch. m may be a stub.
	Acknowledged(s *Session, m *message.Message)
}

// QueueLimits returns the maximum number and size of a session's queued messages.
func (l *Limits) QueueLimits(isDurable bool) (messages, bytes int) {
	messages, bytes = l.MaxQueued, cmp.Or(l.MaxQueuedBytes, Unlimited)
	if isDurable && l.IsMaxQueuedAuto {
		messages = Unlimited
	}
	if isDurable && l.IsMaxQueuedBytesAuto {
		bytes = Unlimited
	}
	return messages, bytes
}

// QueueLimits returns the result of Limits.QueueLimits for the session.
func (s *Session) QueueLimits() (messages, bytes int) { return s.limits.QueueLimits(s.isDurable()) }

// FollowsShare reports whether the caller must limit the session's queue; see
// Limits.IsMaxQueuedAuto.
func (s *Session) FollowsShare() bool {
	return s.isDurable() && (s.limits.IsMaxQueuedAuto || s.limits.IsMaxQueuedBytesAuto)
}

func (s *Session) isDurable() bool { return s.readRare().journal != nil }

// LiftsBaseExpiry reports whether l removes the cap of BaseExpiry that the limits old have.
func (l *Limits) LiftsBaseExpiry(old *Limits) bool {
	return l.IsExpiryAuto && old.MaxSessionExpiry == BaseExpiry
}

// receiveMaximum returns the effective limit on unacknowledged messages from a client.
func (l *Limits) receiveMaximum() int {
	if l.ReceiveMaximum == 0 {
		return maxPacketID
	}
	return int(l.ReceiveMaximum)
}

// window returns the size of the in-flight window for a client with the given Receive Maximum.
func (l *Limits) window(client uint16) uint16 {
	if l.MaxInflight != 0 {
		client = min(client, l.MaxInflight)
	}
	return client
}

// maxPacketID is the highest packet identifier, and therefore the protocol's limit on in-flight
// messages.
const maxPacketID = 1<<16 - 1

func newMQTTError(code mqtt.ReasonCode, reason string) *mqtt.Error {
	return &mqtt.Error{Code: code, Reason: reason}
}

// Window returns the maximum number of unacknowledged QoS 1 and 2 messages sent to the client: its
// Receive Maximum, capped by Limits.MaxInflight. For an offline session, it returns the value of
// the last connection.
func (s *Session) Window() int { return int(s.window) }

// HasReceiveMaximum reports whether the client set a Receive Maximum in CONNECT, which only MQTT
// 5.0 clients can do.
func (s *Session) HasReceiveMaximum() bool { return s.flags&hasReceiveMaximum != 0 }

// mqtt3Expiry returns the expiry interval of a persistent MQTT 3.1.1 session, in seconds.
func (l *Limits) mqtt3Expiry() uint32 {
	if l.MQTT3SessionExpiry == 0 {
		return l.MaxSessionExpiry
	}
	return min(l.MQTT3SessionExpiry, l.MaxSessionExpiry)
}

// HasImposedExpiry reports whether the session's expiry interval is a limit, and so may be shorter
// than its client has asked for.
func (s *Session) HasImposedExpiry() bool {
	expiry := s.readRare().expiry
	return expiry != 0 && expiry != Never && (s.version != mqtt.V5 || expiry == s.limits.MaxSessionExpiry)
}
