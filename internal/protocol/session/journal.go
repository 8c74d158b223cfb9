package session

import (
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// Journal receives every change to a session's outbound messages, in order, so that the broker can
// persist the session. Its methods are called from Session methods, with the session's lock held.
// They must not block or call back into the session.
//
// Changes that the broker itself initiates are not reported: subscriptions, packet identifiers
// released by the client, and the end of the session.
type Journal interface {
	// Keep records a message that is queued (o.PacketID is 0) or in flight. It returns a nonzero
	// number that identifies the message in later calls. o is valid only during the call; o.Message
	// is a message to which the session holds a reference.
	Keep(o *SnapshotMessage) (number uint64)
	// Assign records that a queued QoS 2 message is now in flight with packet identifier id.
	Assign(number uint64, id uint16)
	// Received records that the client sent PUBREC for a QoS 2 message. The message content is no
	// longer needed, because only PUBREL is sent from now on.
	Received(number uint64, id uint16)
	// Drop records that a message was acknowledged, expired, evicted or returned to its source. id
	// is the packet identifier of an in-flight QoS 2 message, and 0 for all other messages. The
	// parameter received is true if the method Received was called for the message.
	Drop(number uint64, id uint16, received bool)
}

// SetJournal makes the session report all later changes to j. A nil j disables journaling. Call it
// after Restore, or after Connect while the session holds no messages.
//
// With a journal, QoS 2 messages are not sent immediately. Deliver, Lease and Next return Held, and
// the caller must call Release, in delivery order, once the journal entry is durable. Otherwise,
// after a crash, the session could assign the same packet identifier to another message, and the
// client would discard that message as a duplicate. QoS 1 messages that would overtake a held
// message are held too.
//
// The session uses storage from now on. It may be nil if j is.
func (s *Session) SetJournal(j Journal, storage *JournalStorage) {
	if j != nil {
		*storage = JournalStorage{*s.readRare(), journalState{Journal: j}}
		s.rare = &storage.rare
		s.rare.journal = &storage.journal
	} else if s.rare != nil {
		s.rare.journal = nil
	}
}

// JournalStorage is the memory that every session with a Journal needs. The caller provides it, so
// that it can share an allocation with the Journal.
type JournalStorage struct {
	rare    rareFields
	journal journalState
}

// journalState holds the state that only a session with a Journal needs. Most sessions have none.
type journalState struct {
	Journal
	reattachBy int64 // see Session.ExpectReattach
}

// Release returns the delivery for a Held message. The message is identified by the PacketID and
// Number of its original Delivery. Release returns false if the message is no longer held on the
// current connection. In that case, if the message is still in flight, Next sends it on the next
// connection.
func (s *Session) Release(now int64, id uint16, number uint64) (Delivery, *message.Message, bool) {
	sl := s.out.at(id)
	if sl == nil || sl.number != number || sl.state != sent || !sl.held || sl.awaitsClaim() || s.state != online {
		return Delivery{}, nil, false
	}
	sl.held = false
	s.out.held--
	var d Delivery
	if !s.preparePublish(now, &sl.outboundMessage, id, &d) {
		s.discard(id, sl, drop.TooLarge)
		return d, nil, true
	}
	return d, sl.m, true
}

// DropHeld drops a Held message that the journal failed to store. The arguments are the same as for
// Release.
func (s *Session) DropHeld(id uint16, number uint64) {
	if sl := s.out.at(id); sl != nil && sl.number == number && sl.state == sent {
		s.discard(id, sl, drop.StorageError)
	}
}

// discard drops an in-flight message that cannot be delivered and frees its packet identifier.
func (s *Session) discard(id uint16, sl *inflightSlot, why drop.Reason) {
	s.reportInflightDrop(id, sl, why)
	s.out.remove(id)
	s.updateLoad()
}

// hold assigns a packet identifier to a message and adds it to the in-flight window, but marks it
// as Held so that it is not sent until Release.
func (s *Session) hold(now int64, e *outboundMessage, token uint64, d *Delivery) {
	d.WasQueued = e.number != 0
	d.PacketID = s.assignPacketID(now, e, token)
	d.Verdict = Held
	d.QoS = e.qos
	d.Expiry = -1
	sl := &s.out.slots[d.PacketID-1]
	sl.held = true
	s.out.held++
	d.Number = sl.number
}

// mustHold reports whether e must wait for the journal before it is sent, either because it is QoS
// 2 or because it would overtake a held message.
func (s *Session) mustHold(e *outboundMessage) bool {
	return s.readRare().journal != nil && (e.qos == 2 || s.out != nil && s.out.held > 0)
}

// journalMessage records in the journal that e is queued (id is 0) or in flight. A nonzero token
// means that the message is leased, and so is already stored by its source. A leased message is
// journaled only at QoS 2, where the packet identifier must survive a restart.
func (s *Session) journalMessage(e *outboundMessage, id uint16, token uint64) {
	j := s.readRare().journal
	switch {
	case j == nil || token != 0 && e.qos != 2:
	case e.number == 0:
		o := outbound(e)
		o.PacketID, o.Token = id, token
		e.number = j.Keep(&o)
	case e.qos == 2:
		j.Assign(e.number, id)
	}
}

// reportDrop reports a message that the client will not receive and removes it from the journal.
func (s *Session) reportDrop(e *outboundMessage, id uint16, why drop.Reason) {
	if o := s.limits.Observer; o != nil && e.m != nil {
		o.Dropped(s, e.describe(), why, id != 0 && !s.out.slots[id-1].held)
	}
	s.journalDrop(e, id)
}

// reportInflightDrop is like reportDrop for an in-flight message. A leased message is not reported,
// because its durable queue still has it.
func (s *Session) reportInflightDrop(id uint16, sl *inflightSlot, why drop.Reason) {
	if sl.token != 0 {
		s.journalDrop(&sl.outboundMessage, id)
		return
	}
	s.reportDrop(&sl.outboundMessage, id, why)
}

// journalDrop removes a message from the journal, if it was journaled.
func (s *Session) journalDrop(e *outboundMessage, id uint16) {
	if s.readRare().journal == nil || e.number == 0 {
		return
	}
	if e.qos != 2 {
		id = 0
	}
	s.rare.journal.Drop(e.number, id, e.m == nil)
}

// Shift adds ms milliseconds to the snapshot's deadlines, to convert them to another clock.
func (s *Snapshot) Shift(ms int64) {
	for _, at := range []*int64{&s.EndsAt, &s.WillAt} {
		if *at != 0 && *at != noDeadline {
			*at += ms
		}
	}
}

// ExpiryOf returns the session expiry interval, in seconds, that Connect grants to c.
func (l *Limits) ExpiryOf(c *mqtt.Connect) uint32 {
	switch {
	case c.Version != mqtt.V5 && c.CleanStart:
		return 0
	case c.Version != mqtt.V5:
		return l.mqtt3Expiry()
	case c.Properties.Has.Contains(mqtt.PropSessionExpiry):
		return min(c.Properties.SessionExpiry, l.MaxSessionExpiry)
	}
	return 0
}
