package broker

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// Peers is the port to the other nodes of a cluster: what the broker asks of them for ordinary
// topics (package routing). A node alone has none.
type Peers interface {
	// Subscribed tells that a subscription has come here (by 1), or has gone (-1), with the filter
	// as the client sent it. Its owner is a shard, where the session is durable, or this node:
	// sessionstore.Shards. It is called under the client's mutex.
	Subscribed(owner int, filter string, by int)
	// Opening begins with shards that this node is to serve: what their sessions subscribe to
	// follows, and Opened.
	Opening(shards []int)
	// Opened gives a shard what has waited for it, calls Broker.Serve, and tells the other nodes
	// that this one is its owner, in a term of its log. It returns when that is done, or ctx.
	Opened(ctx context.Context, shard int, term uint64)
	// Leaving has what is published for a shard's sessions wait, as this node cannot serve them any
	// more. Closing follows.
	Leaving(shard int)
	// Closing tells them that this node serves some shards no more, a bit each. What is published
	// for their sessions from now on waits for another owner.
	Closing(shards uint64)
	// Closed follows when everybody has heard what came of all that these shards were given here.
	Closed(shards uint64)
	// Requeue has a message go to a shard's next owner, before all that follows: it may have been
	// lost with the shard here. s, unless nil, is told when it is there.
	Requeue(shard int, m *message.Message, place sessionstore.OutboxOrigin, s sessionstore.CommitWaiter)
	// FindMember has a message go to a member of a group; one of an outbox unless a member has it
	// by now. s, unless nil, is told when that is so, and the message released.
	FindMember(m *message.Message, with SharedGroupKey, place sessionstore.OutboxOrigin, s sessionstore.CommitWaiter)
	// Disconnected tells that a client has gone that had such a will.
	Disconnected(clientID string, number uint64)
	// Retain has set keep a retained message, or clear its topic, unless a newer one of the topic
	// was there: of all nodes the newest wins. version is 0 for one that is published here, and
	// becomes its own.
	Retain(m *message.Message, version *uint64, set func() error) error
	// Restored tells what the disk has of a topic, and the version that it was stored with, or 0:
	// it has none. A message without payload says that the topic was cleared. false: there is
	// something newer.
	Restored(m *message.Message, version uint64) bool
	// Expired tells that the message of a topic has expired, and gives its version: no older one is
	// to come back.
	Expired(topic []byte) (version uint64)
	// Vouched tells whether this node is sure that the others do not take it for dead: then they
	// publish no wills of its clients.
	Vouched() bool
	// WillInherited tells whether the will of a client of this node has come from another one,
	// which took this one for dead.
	WillInherited(will *message.Message) bool
	// Leftovers tells whether messages that members of groups have left behind are still on their
	// way to others.
	Leftovers() bool
	// KnowAuthors tells whether other nodes can read who has left a message, in the shard of a
	// session.
	KnowAuthors() bool
	// Worker gives what a worker sends messages with.
	Worker(w *Worker) WorkerPeers
}

// WorkerPeers is what one worker sends to other nodes. Only the worker calls it.
type WorkerPeers interface {
	// Forward sends the message to the nodes that have subscribers, and gives how many they are. Of
	// the groups on its topic, which are those that have members here, it leaves those whose turn
	// it is here. The publication's waiter is told when the nodes have the message. moved are
	// shards of sessions that this node has begun to serve since the publication was matched: they
	// are to have it here.
	Forward(p *Publication, groups []*SharedGroup) (nodes int, here []*SharedGroup, moved uint64)
	// ForwardToMember has the message, of QoS 1 or 2, go to a member of a group on another node, as
	// there is none here at the moment, or to one that comes here.
	ForwardToMember(p *Publication, with SharedGroupKey)
	// Pace stops to read the publisher whose packets the worker takes, for as long as too much
	// waits for owners of shards.
	Pace()
	// WhenKnown has then called by any goroutine when the nodes that live know what was subscribed
	// to here so far, or have had the time for it; false: they know already, and it is not called.
	WhenKnown(then func()) bool
	// Claim has the other nodes end what connections they have of a client, before it is let in
	// here as a user. then is called by any goroutine when they have; contested: one is of another
	// user, and stays. false: there is nobody to ask, and it is not called.
	Claim(clientID, user string, then func(contested bool)) bool
	// Connected tells that a client has connected here, and numbers the connection: of two of one
	// client, on whichever nodes, the later has the higher number. will is to be published if this
	// node is lost with the client; nil: nothing is. It is called under the client's mutex.
	Connected(clientID, user string, will *message.Message) (number uint64)
	// EndTurn hands over what was gathered since the last time.
	EndTurn()
}

// SharedGroup is the members of a shared subscription on this node.
type SharedGroup = topic.Group[session.Subscription]

// arrivalLanes is how many other nodes have lanes of their own. More of them share these, which
// costs no more than a detour by mail.
const arrivalLanes = 8

// UsePeers gives the broker the other nodes, before it has a client.
func (b *Broker) UsePeers(p Peers) {
	b.peers = p
	b.addLanes(arrivalLanes)
}

// EachConnected visits the clients that are connected, as WorkerPeers.Connected is told of them,
// with the numbers of their connections.
func (b *Broker) EachConnected(visit func(clientID, user string, number uint64, will *message.Message)) {
	b.clients.each(func(c *Client) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.link != nil {
			visit(c.id(), c.user(), c.since, b.lossWill(c))
		}
	})
}

// lossWill is the will that is lost with this node, nil for none: of a client whose session is not
// durable. The caller holds c.mu.
func (b *Broker) lossWill(c *Client) *message.Message {
	if c.durable != nil {
		return nil
	}
	will := b.lastWish(c, c.sess.Will())
	if will == nil {
		return nil
	}
	return will.Message(b.clock.Now(), c.sess.Sender())
}

// PublishWill publishes the will of a client that was lost with its node.
func (b *Broker) PublishWill(clientID string, m *message.Message) {
	if !b.closing.Load() && b.stands(m) {
		b.poller.Turn(func(t *netpoll.Turn) {
			w := b.worker(t)
			w.countWill(clientID, m)
			w.publishLast(clientID, m, nil)
		})
	}
}

// ErrOlder: a newer message is retained for the topic.
var ErrOlder = errors.New("broker: a newer message is retained")

// setNewest is setRetained for a message that is retained on all nodes.
func (p *Publication) setNewest(m *message.Message) (version uint64, err error) {
	err = p.w.b.peers.Retain(m, &p.version, func() error { return p.w.b.retained.Set(m) })
	return p.version, err
}

// Version is that of a retained message, see Peers.Retain; 0: it is not retained.
func (p *Publication) Version() uint64 { return p.version }

// Retained gives the retained message of a topic, kept for the caller; nil: there is none.
func (b *Broker) Retained(topic []byte) *message.Message { return b.retained.Get(topic, b.clock.Now()) }

// Takes tells whether durable sessions can have a message stored: it is not longer than a log
// takes.
func (b *Broker) Takes(m *message.Message) bool {
	return b.sessions == nil || b.sessions.Takes(m.Size())
}

// ForgetCleared has the disk forget that a topic was cleared, if gone says that nobody needs to
// know it any more.
func (b *Broker) ForgetCleared(topic []byte, gone func() bool) {
	if b.retainedState == nil {
		gone()
		return
	}
	b.retainedState.Shard(sessionstore.TopicShard(topic)).Clear(topic, func() (uint64, bool) { return 0, gone() })
}

// Now is the node time.
func (b *Broker) Now() int64 { return b.clock.Now() }

// SharedStrategy is how members of groups take turns.
func (b *Broker) SharedStrategy() ShareStrategy { return b.o.SharedStrategy }

// GiveMember gives a message to a member of a group here, if there is one: then s is told what has
// become of it, and the message released. place is that in an outbox; Seq 0: it is in none.
func (b *Broker) GiveMember(m *message.Message, with SharedGroupKey, place sessionstore.OutboxOrigin, s sessionstore.CommitWaiter) (found SharedMemberLookup) {
	a := b.moving(m, with, place, s)
	b.poller.Turn(func(t *netpoll.Turn) {
		p := b.worker(t).Begin(m)
		p.pending, p.waits = a, true
		if place.Seq != 0 {
			p.origin, p.again = &place, true
		}
		if found = p.share(with); found == HasIt {
			p.w.Count(SharedMoved, 1)
		}
		p.end()
	})
	if found == HasIt {
		a.Done(0, nil)
	}
	return found
}

// Missed ends the connections of clients whose sessions are not durable and who subscribe to a
// topic with QoS 1 or 2, as they lack a message: so they know. AllTopics stands for all. It
// returns when they have ended: the messages that follow would show them a gap.
func (a *PeerReceiver) Missed(name string) {
	a.turn.Flush()
	a.b.endSubscribers(name)
	for _, l := range a.b.loops {
		a.awaitMail(l)
	}
}

// endSubscribers sends the mail for Missed.
func (b *Broker) endSubscribers(name string) {
	end := func(s *subscription) bool {
		if c := owner(s); s.QoS > 0 && !s.Shared() && lessorOf(s) == nil && !c.is(isDurable) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.link != nil {
				c.link.Post((*disconnectAfterMessageLoss)(c.link))
			}
		}
		return true
	}
	if name != AllTopics {
		var matches topic.Matches[subscription]
		b.router.Match([]byte(name), &matches)
		for _, set := range matches.Sets {
			set.Each(end)
		}
		return
	}
	b.clients.each(func(c *Client) {
		c.mu.Lock()
		all := slices.Collect(c.sess.All())
		c.mu.Unlock()
		for _, s := range all {
			end(s)
		}
	})
}

// AllTopics is no topic name.
const AllTopics = "#"

// disconnectAfterMessageLoss is a connection whose client lacks a message. It ends without a word,
// as if the network had broken: see disconnectAfterOwnerChange.
type disconnectAfterMessageLoss Connection

func (m *disconnectAfterMessageLoss) Mail(t *netpoll.Turn) {
	l := (*Connection)(m)
	if l.state == linkLive {
		l.state = linkEnding
		l.conn.Close(t)
		l.detach(l.b.worker(t))
	}
}

// moving gives who waits until a member of a group has a message, which is released then, for
// somebody who expects that; nil for nobody. If nobody knows whether the member has it, one of an
// outbox is searched for, and one of QoS 1 is given again.
func (b *Broker) moving(m *message.Message, with SharedGroupKey, place sessionstore.OutboxOrigin, to sessionstore.CommitWaiter) *pendingAck {
	a := newPendingAck(b, nil)
	a.then = func(err error) {
		if (place.Seq != 0 || m.QoS == 1) && errors.Is(err, sessionstore.ErrLost) && !b.closing.Load() {
			b.peers.FindMember(m, with, place, to)
			return
		}
		m.Release()
		if to != nil {
			to.Done(0, err)
		}
	}
	return a
}

// PeerReceiver delivers what another node sends. It belongs to one goroutine, which writes to
// clients itself, as a loop does: so what the node sends keeps its order, and while the clients'
// loops and the disk do not keep up it sends no more.
type PeerReceiver struct {
	b    *Broker
	turn netpoll.Turn
	w    *Worker
}

// NewPeerReceiver makes those of a node by its number.
func (b *Broker) NewPeerReceiver(node uint64) *PeerReceiver {
	a := &PeerReceiver{b: b}
	a.w = b.newWorker(len(b.loops) + int(node%arrivalLanes))
	a.w.turn, a.turn.State = &a.turn, a.w
	return a
}

// Turn calls deliver, which may call Deliver, and sends what that led to. It returns when there is
// not too much under way.
func (a *PeerReceiver) Turn(deliver func()) {
	a.b.poller.TurnOf(&a.turn, func(*netpoll.Turn) { deliver() })
	for to, l := range a.b.loops {
		if a.b.lane(a.w.index, to).Load() > maxMailed {
			a.awaitMail(l)
		}
	}
}

// awaitMail returns when a loop has taken what was mailed to it so far, or the broker stops.
func (a *PeerReceiver) awaitMail(l *netpoll.Loop) {
	select {
	case <-mailBarrier(l):
	case <-a.b.stop:
	}
}

// maxMailed is how many messages from another node may wait for a loop.
const maxMailed = 256

// mailBarrier gives a channel that is closed when a loop has delivered what was mailed before.
func mailBarrier(l *netpoll.Loop) <-chan struct{} {
	passed := make(chan struct{})
	l.Do(func(*netpoll.Turn) { close(passed) })
	return passed
}

// Now is the node time of the turn.
func (a *PeerReceiver) Now() int64 { return a.turn.Now() }

// LocalRecipients says for whom on this node a message is.
type LocalRecipients struct {
	Clean  bool             // for all whose session is not durable, and who do not share it
	Shards uint64           // for the durable sessions of these, a bit each
	Shares []SharedGroupKey // and for a member of each of these
	// Seeks: the node that it comes from looks for another member of these where there is none
	// here, or where nobody knows whether one has it. Else this one does.
	Seeks   bool
	Version uint64 // it is to be retained, see Peers.Retain; 0: it is not
	// Origin is where it is in an outbox, from which it may come again; Seq 0: in none.
	Origin sessionstore.OutboxOrigin
	Stamp  message.NodeTimestamp // of the message
}

// PeerDeliveryResult is what has become of a message of another node. The zero value: all have it.
type PeerDeliveryResult struct {
	Elsewhere uint64             // the shards of these that are not served here
	Missed    []EmptySharedGroup // groups without a member here
	Err       error              // it is unknown whether the others have it on disk
}

// EmptySharedGroup is a group, by its place in LocalRecipients.Shares, that has no member here.
type EmptySharedGroup struct {
	Group int
	Later bool // there may be one in a moment
}

// Deliver gives a message, which may be borrowed, to those that it is for. then is called when
// durable sessions have it on disk, or nobody knows whether they do, by any goroutine; waits is
// false if there is nothing to wait for, and then it is not called.
func (a *PeerReceiver) Deliver(m *message.Message, to *LocalRecipients, then func(PeerDeliveryResult)) (o PeerDeliveryResult, waits bool) {
	m.Stamp = to.Stamp
	p := a.w.Begin(m)
	p.waits, p.seeks, p.shards, p.durableOnly = m.QoS > 0, to.Seeks, to.Shards, !to.Clean
	if to.Origin.Seq != 0 {
		place := to.Origin
		p.origin, p.again = &place, true
	}
	if p.version = to.Version; p.version != 0 {
		p.w.retaining.Add(1)
		defer p.w.retaining.Add(1)
		if err := p.retain(); err != nil && err != ErrOlder {
			p.w.Count(RetainedRefused, 1)
			a.b.o.Log.Warn("message of another node not retained", "topic", string(m.Topic), "error", err)
		}
	}
	p.match()
	p.storeOnce()
	o.Elsewhere = to.Shards &^ p.here
	if to.Clean || to.Shards != o.Elsewhere {
		p.routeSets()
	}
	for i, with := range to.Shares {
		switch found := p.share(with); {
		case found == HasIt:
		case to.Seeks:
			o.Missed = append(o.Missed, EmptySharedGroup{i, found == Later})
		default:
			a.w.peers.ForwardToMember(p, with)
		}
	}
	p.end()
	p.arrive()
	m.Return()
	a.turn.Cycle()
	waiting := p.pending
	if waiting == nil {
		return o, false
	}
	result := o
	waiting.then = func(err error) {
		result.Err = err
		then(result)
	}
	waiting.Done(0, nil) // the message has been routed
	return o, true
}

// arrive writes down where the message has been, if it is one of an outbox.
func (p *Publication) arrive() {
	if p.origin != nil {
		p.origin.Arrive(func(*sessionstore.Shard) sessionstore.CommitWaiter { return p.waiter() })
		p.w.MarkDirty()
	}
}

// Elsewhere are the shards of sessions that it is for and that this node does not serve, a bit
// each.
func (p *Publication) Elsewhere() uint64 { return p.shards &^ p.here }

// DurableOnly tells that it is for durable sessions alone, as all others have had it.
func (p *Publication) DurableOnly() bool { return p.durableOnly }

// Origin is where the message is in an outbox; nil: in none.
func (p *Publication) Origin() *sessionstore.OutboxOrigin { return p.origin }

// DeliverHeld gives a message that has waited for a shard to its sessions, before the node serves
// them. then is called as by PeerReceiver.Deliver, in any case.
func (b *Broker) DeliverHeld(m *message.Message, place sessionstore.OutboxOrigin, shard int, then func(error)) {
	b.poller.Turn(func(t *netpoll.Turn) {
		w := b.worker(t)
		a := newPendingAck(b, nil)
		a.then = then
		p := w.Begin(m)
		p.shards, p.durableOnly, p.waits, p.pending = 1<<shard, true, true, a
		if place.Seq != 0 {
			p.origin, p.again = &place, true
		}
		p.match()
		p.here |= 1 << shard
		p.storeOnce()
		p.routeSets()
		p.end()
		p.arrive()
		a.Done(0, nil)
	})
}

// DeliveredHere tells whether a client of this node whose session is not durable has had the
// message of a place.
func (b *Broker) DeliveredHere(place *sessionstore.OutboxOrigin) bool { return b.delivered.Has(place) }

// ErrDelivered: a shard has had the message.
var ErrDelivered = errors.New("broker: the shard has had the message")

// Delivered finds out whether a shard that is served here, or just opening, has had the message of
// a place, or a client of this node whose session is not durable. then is told, by any goroutine:
// ErrDelivered, nil if it has not, and sessionstore.ErrLost if another node has to be asked.
func (b *Broker) Delivered(place sessionstore.OutboxOrigin, shard int, opening bool, then func(error)) {
	if b.DeliveredHere(&place) {
		then(ErrDelivered)
		return
	}
	s := b.sessions.Latest(shard)
	if s == nil || s.Closed() || !opening && b.serving.Load().shards>>shard&1 == 0 {
		then(sessionstore.ErrLost)
		return
	}
	if !s.Delivered(&place) {
		then(nil)
		return
	}
	a := newPendingAck(b, nil)
	a.then = func(err error) {
		if err == nil {
			err = ErrDelivered
		}
		then(err)
	}
	place.Arrive(func(*sessionstore.Shard) sessionstore.CommitWaiter { return a })
	b.sessions.FlushDirty()
	a.Done(0, nil)
}

// From is the connection whose packets are taken, if the message is one of these and its publisher
// waits for an answer; nil for others.
func (p *Publication) From() *Connection {
	if !p.answered || p.origin != nil {
		return nil
	}
	return p.w.reading
}

// Throttle stops to read the publisher whose packets the worker takes, if it takes any. Proceed has
// it go on.
func (w *Worker) Throttle() *Connection {
	if w.reading == nil || w.reading.state != linkLive || !w.reading.PauseReading(StopPeers) {
		return nil
	}
	return w.reading
}

// ResumeReadingLater goes on to read a connection that Throttle has stopped. Any goroutine may call
// it.
func (c *Connection) ResumeReadingLater() { c.Post((*resumeReading)(c)) }

// resumeReading is mail that resumes reading a connection.
type resumeReading Connection

func (m *resumeReading) Mail(*netpoll.Turn) { (*Connection)(m).ResumeReading(StopPeers) }

// answerKnown answers a SUBSCRIBE when the other nodes know of it, and it is on disk, and calls
// then: what anybody publishes after the SUBACK comes.
func (c *Connection) answerKnown(w *Worker, p encodablePacket, then func(*Connection, *Worker)) {
	if w.peers != nil {
		m := &subackMail{l: c}
		if w.peers.WhenKnown(func() { c.Post(m) }) {
			// the mail comes after this turn's handler
			m.packet, m.then = p.Append(nil, c.version), then
			return
		}
	}
	c.answerSaved(w, p, then)
}

// subackMail is mail with a SUBACK that has waited for other nodes.
type subackMail struct {
	l      *Connection
	packet encodedPacket
	then   func(*Connection, *Worker)
}

func (m *subackMail) Mail(t *netpoll.Turn) {
	if m.l.state == linkLive {
		m.l.answerSaved(m.l.b.worker(t), m.packet, m.then)
	}
}
