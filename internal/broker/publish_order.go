package broker

import (
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// In a cluster, a persistent session receives the QoS 1 and QoS 2 messages of one connection in
// order and without a gap ([MQTT-4.6.0-5]). If a message fails on its way to a session shard, the
// connection closes and the client resends every unacknowledged message. After the failure, no
// later message from that connection may be written to a shard, because it would arrive ahead of
// the resent one.

// PublishSequence records whether any message from a connection has failed. It is shared by the
// connection's messages and outlives the connection. Its methods are safe for concurrent use and
// accept a nil receiver, which represents a message that no client resends.
type PublishSequence expectedResend

// MarkBroken records that a message of the connection has an unknown outcome. The caller must also
// fail that message, which closes the connection.
func (s *PublishSequence) MarkBroken() {
	if s != nil {
		s.from.Store(1)
	}
}

// Broken reports whether a message of the connection has failed. Once true, it stays true.
func (s *PublishSequence) Broken() bool { return s != nil && s.from.Load() != 0 }

// IsRoutedAgain reports whether the connection was reattached to the session's next owner before
// the message with the given ticket was acknowledged. If so, that owner routes the message again,
// along with all later ones.
func (s *PublishSequence) IsRoutedAgain(ticket session.AckTicket) bool {
	return s != nil && s.movedAt.Load() != 0 && uint64(ticket) >= s.movedAt.Load()
}

// Ticket returns the ticket that acknowledges the message, or 0 if it has none.
func (p *Publication) Ticket() session.AckTicket { return p.ticket }

// Sequence returns the sequence of the connection that published the message. It returns nil on a
// single node, for QoS 0, and for messages that no client resends: wills and outbox messages.
func (p *Publication) Sequence() *PublishSequence {
	c := p.publisher()
	if c == nil {
		return nil
	}
	return (*PublishSequence)(&c.ensureRare().resend)
}

// publisher returns the connection that published the message, or nil in the cases where Sequence
// returns nil.
func (p *Publication) publisher() *Connection {
	if p.w.peers == nil || p.m.QoS == 0 || p.sender != senderClient || p.origin != nil {
		return nil
	}
	return p.w.reading
}

// keepOrder checks whether an earlier message from the same connection has failed. If so, it fails
// the current message too and withholds that message from all session shards.
//
// keepOrder must be called after the match method, which determines the shards that this node
// serves. Earlier messages can fail because this node loses a shard, and the node records those
// failures before it serves that shard again. So if match finds that the shard is served, keepOrder
// is certain to see the failures.
func (p *Publication) keepOrder() {
	if c := p.publisher(); c == nil || c.rare == nil || c.rare.resend.from.Load() == 0 {
		return
	}
	p.shards = 0
	if to := p.waiter(); to != nil {
		to.Expect()
		to.Done(0, sessionstore.ErrLost)
	}
}
