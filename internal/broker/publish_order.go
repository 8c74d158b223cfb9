package broker

import (
	"errors"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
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

// shardWrite is the sessionstore.CommitWaiter for writing a client's message to a replicated shard
// that this node serves. If the node loses the shard, the message is requeued for the next owner,
// like one that a peer has returned, and the publisher stays connected.
type shardWrite struct {
	ack    *pendingAck
	to     *sessionstore.Shard
	m      *message.Message // has one reference for each outstanding call of Done
	ticket session.AckTicket
	// requeued ensures that the message is requeued only once. That is enough, because the next
	// owner delivers it to all subscribers in the shard.
	requeued atomic.Bool
}

// writeTo returns the message's shardWrite for s. The publication must wait for the disk.
func (p *Publication) writeTo(s *sessionstore.Shard) *shardWrite {
	p.waiter()
	for _, x := range p.writes {
		if x.to == s && x.ack == p.pending {
			return x
		}
	}
	x := &shardWrite{ack: p.pending, to: s, m: p.m.Keep(), ticket: p.ticket}
	x.m.Release() // p.m holds a reference until the message has been routed
	p.writes = append(p.writes, x)
	return x
}

// Expect implements sessionstore.CommitWaiter.
func (x *shardWrite) Expect() {
	x.m.Keep()
	x.ack.Expect()
}

// Done implements sessionstore.CommitWaiter.
func (x *shardWrite) Done(generation uint64, err error) (again bool) {
	defer x.m.Release()
	if !errors.Is(err, sessionstore.ErrLost) {
		return x.ack.Done(generation, err)
	}
	if x.requeued.Swap(true) {
		return x.ack.Done(generation, nil)
	}
	x.ack.b.peers.Requeue(x.to.Index(), RequeuedMessage{Message: x.m, Waiter: x.ack, Sequence: x.ack.sequence, Ticket: x.ticket})
	return false
}
