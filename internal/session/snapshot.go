package session

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// Snapshot is a session as data: all that a client finds again when it comes back (4.1), and when
// the session ends if it does not. What belongs to the connection, such as aliases, is not in it.
type Snapshot struct {
	ClientID string
	User     string       // whose session it is; the owner knows, and Restore does not need it
	Version  mqtt.Version // of the last connection
	Bridge   bool         // the last connection was one of a bridge: see mqtt.Connect
	Expiry   uint32       // session expiry interval in seconds; Never for none
	// EndsAt is when the session ends, in Unix milliseconds; math.MaxInt64 for never; 0 when it had
	// a connection, so that the time begins when it is restored.
	EndsAt int64
	Will   *Will
	WillAt int64 // when the will is published, in Unix milliseconds; as EndsAt

	Subscriptions []*Subscription
	Inflight      []SnapshotMessage // sent and not acknowledged, in the order of sending
	Waiting       []SnapshotMessage // not sent, oldest first
	// Received are the packet identifiers of QoS 2 messages that were taken from the client and
	// that it has not released, ascending. Messages that are still being stored are not among them:
	// the client sends them again.
	Received []uint16
}

// SnapshotMessage is one message for the client in a snapshot.
type SnapshotMessage struct {
	PacketID uint16           // 0: waiting
	Message  *message.Message // nil when Released
	QoS      byte
	Retain   bool
	Released bool // QoS 2: the client has it, PUBREL was sent
	ID       uint32
	More     *RareSubOptions
	Token    uint64
	Number   uint64 // of the journal
}

// Snapshot gives the state of the session. It refers to the session's subscriptions, will and
// messages without keeping them: it must be used up, or kept, before anything else happens to the
// session.
func (s *Session) Snapshot() *Snapshot {
	head := s.Head()
	n := &head
	n.Subscriptions = slices.Collect(s.All())
	if o := s.out; o != nil {
		for id := o.first; id != 0; id = o.slots[id-1].next {
			sl := &o.slots[id-1]
			f := outbound(&sl.outboundMessage)
			f.PacketID, f.Released, f.Token = id, sl.state == received, sl.token
			n.Inflight = append(n.Inflight, f)
		}
		for i := range o.queue.n {
			n.Waiting = append(n.Waiting, outbound(o.queue.at(i)))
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

func outbound(e *outboundMessage) SnapshotMessage {
	return SnapshotMessage{Message: e.m, QoS: e.qos, Retain: e.retain, ID: e.id, More: e.more, Number: e.number}
}

func (f *SnapshotMessage) entry() outboundMessage {
	e := outboundMessage{m: f.Message, more: f.More, number: f.Number, id: f.ID, qos: f.QoS, retain: f.Retain}
	if e.m != nil {
		e.m = e.m.Keep()
	}
	return e
}

// Restore makes a new session that of a snapshot, without a connection. It keeps the messages;
// subscriptions and will become its own. Bounds that have been lowered since are not enforced on
// what is there. The owner looks at Due, as after Close.
func (s *Session) Restore(now int64, n *Snapshot) {
	s.version, s.state = n.Version, offline
	s.rare = &rareFields{expiry: n.Expiry, endsAt: n.EndsAt, will: n.Will}
	if n.Bridge {
		s.flags = bridge
	}
	if n.EndsAt == 0 {
		s.beginEnd(now)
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

// restore fills an empty outflow.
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
		o.queue.push(n.Waiting[i].entry())
	}
}
