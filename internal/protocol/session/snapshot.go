package session

import (
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// Snapshot is the persistent state of a session: the Session State (4.1) and its deadlines. It
// excludes per-connection state such as topic aliases.
type Snapshot struct {
	ClientID string
	User     string // user that owns the session; set by the caller and ignored by Restore
	// HasPasswordUser is true if User is known to be a built-in user. The caller sets it too.
	HasPasswordUser bool
	// Token identifies a connection that may be reattached to the session, or is 0. The session
	// does not fill in Token or User; the caller sets both.
	Token   uint64
	Version mqtt.Version // protocol version of the last connection
	Bridge  bool         // the last connection was from a bridge; see mqtt.Connect
	Expiry  uint32       // session expiry interval in seconds, or Never
	// IsExpiryExact reports that an Expiry of BaseExpiry is what the client has asked for.
	IsExpiryExact bool
	// EndsAt is when the session expires, in Unix milliseconds, or math.MaxInt64 for never. It is 0
	// if the client was connected, in which case the expiry interval starts at Restore.
	EndsAt int64
	Will   *Will
	WillAt int64 // when the will is published; same units and special values as EndsAt
	// LastSeen is set by the caller, and ignored by Restore and Shift.
	LastSeen LastSeen
	// Rights holds the client's encoded rights, or "". AccessVersion is the cluster's version of
	// the ACL rules when they were stored. The caller sets both, and Restore ignores them.
	Rights        string
	AccessVersion uint64

	Subscriptions []*Subscription
	Inflight      []SnapshotMessage // sent but not acknowledged, in send order
	Waiting       []SnapshotMessage // queued, oldest first
	// A long queue continues in Packed, which may be nil, and then in the stored messages with the
	// numbers in Unloaded. Only Restore uses these two fields, and it empties Packed.
	Packed   *PackedQueue
	Unloaded NumberRange
	// Received lists, in ascending order, the packet identifiers of QoS 2 messages that were
	// accepted from the client but not yet released with PUBREL. Messages still being stored are
	// excluded, because the client will resend them.
	Received []uint16
}

// SnapshotMessage is one message for the client in a snapshot.
type SnapshotMessage struct {
	PacketID uint16           // 0 if the message is queued
	Message  *message.Message // nil when Released; see also message.Residue.Describe
	QoS      byte
	Retain   bool
	Released bool // QoS 2 only: PUBREC was received and PUBREL sent
	ID       uint32
	More     *RareSubOptions
	Token    uint64
	Number   uint64 // assigned by Journal.Keep
}

// Snapshot returns the session's persistent state. The result points to the session's
// subscriptions, will and messages without taking references. The caller must finish with it, or
// take its own references, before the session is used again.
func (s *Session) Snapshot() *Snapshot { return s.SnapshotFront(math.MaxInt) }

// SnapshotFront is like Snapshot, but has only the first queued messages, up to limit.
func (s *Session) SnapshotFront(limit int) *Snapshot {
	head := s.Head()
	n := &head
	n.Subscriptions = slices.Collect(s.All())
	if o := s.out; o != nil {
		for id := o.first; id != 0; id = o.slots[id-1].next {
			sl := &o.slots[id-1]
			f := outbound(&sl.outboundMessage)
			f.PacketID = id
			f.Released = sl.state == received
			f.Token = sl.token
			n.Inflight = append(n.Inflight, f)
		}
		for e := range o.queue.view() {
			if len(n.Waiting) == limit {
				break
			}
			w := outbound(e)
			if e.isPagedOut() && len(n.Waiting) >= o.queue.inRing { // the view reuses the topic
				w.Message.Topic = slices.Clone(w.Message.Topic)
			}
			n.Waiting = append(n.Waiting, w)
		}
	}
	if s.in != nil {
		s.in.ids.each(func(id uint16, f packetIDFlags) {
			if f&idPending == 0 {
				n.Received = append(n.Received, id)
			}
		})
		slices.Sort(n.Received)
	}
	return n
}

// Head returns a snapshot without subscriptions, messages or received packet identifiers.
func (s *Session) Head() Snapshot {
	r := s.readRare()
	n := Snapshot{ClientID: s.id, Version: s.version, Bridge: s.flags&bridge != 0, Expiry: r.expiry, Will: r.will}
	n.IsExpiryExact = r.expiry == BaseExpiry && s.limits.IsExpiryAuto
	if s.state != online {
		n.EndsAt = r.endsAt
		if r.will != nil {
			n.WillAt = r.will.at
		}
	}
	return n
}

func outbound(e *outboundMessage) SnapshotMessage {
	return SnapshotMessage{Message: e.describe(), QoS: e.qos, Retain: e.retain, ID: e.id, More: e.more, Number: e.number}
}

func (m *SnapshotMessage) entry() outboundMessage {
	e := outboundMessage{m: m.Message, more: m.More, number: m.Number, id: m.ID, qos: m.QoS, retain: m.Retain}
	if e.m != nil && e.m.IsDescription() {
		e.m, e.residue = e.m.Stub(nil)
	} else if e.m != nil {
		e.m = e.m.Keep()
	}
	return e
}

// Restore initializes a new session from a snapshot and leaves it offline. It takes its own
// references to the messages, and takes ownership of the subscriptions and the will. Restored state
// is kept even if it exceeds the current limits. The caller must then check Due, as after Close.
func (s *Session) Restore(now int64, n *Snapshot) {
	s.version, s.state = n.Version, offline
	s.rare = &rareFields{expiry: n.Expiry, endsAt: n.EndsAt, will: n.Will}
	if n.Bridge {
		s.flags = bridge
	}
	if n.EndsAt == 0 {
		s.setOfflineDeadlines(now)
	} else if n.Will != nil {
		n.Will.at = n.WillAt
	}
	for _, sub := range n.Subscriptions {
		s.add(sub)
	}
	if len(n.Inflight)+len(n.Waiting) > 0 {
		s.out = new(outboundWindow)
		s.out.restore(n)
		s.updateLoad()
	}
	if len(n.Received) > 0 {
		s.in = new(inboundWindow)
		for _, id := range n.Received {
			s.in.ids.set(id, 0)
		}
	}
}

// restore fills an empty window with the snapshot's in-flight and queued messages.
func (o *outboundWindow) restore(n *Snapshot) {
	var last uint16
	for i := range n.Inflight {
		last = max(last, n.Inflight[i].PacketID)
	}
	o.slots = make([]inflightSlot, last)
	for i := range n.Inflight {
		f := &n.Inflight[i]
		sl := &o.slots[f.PacketID-1]
		*sl = inflightSlot{outboundMessage: f.entry(), token: f.Token, state: sent}
		if f.Released {
			sl.state = received
		}
		o.append(f.PacketID, sl)
	}
	for i := range o.slots {
		if o.slots[i].state == free {
			o.recycle(uint16(i + 1))
		}
	}
	for i := range n.Waiting {
		e := n.Waiting[i].entry()
		if o.queue.n > o.queue.inRing && e.canPageOut() { // PageOut does not reach the tail
			e.pageOut(nil)
		}
		o.queue.push(e)
	}
	if n.Packed != nil {
		o.queue.addPacked(n.Packed)
	}
	o.queue.setUnloaded(n.Unloaded)
}
