package routing

import (
	"context"
	"encoding/binary"
	"errors"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// sessionShardRoute is the way to one shard of durable sessions, for nodes that publish to its
// sessions. It has an owner, the node that serves it, and changes that now and then. A message of
// QoS 1 or 2 is acknowledged when the owner has it. While there is none, and while the one before
// has still to answer, messages wait here; what it did not take goes to the next owner before all
// that was published later. So those of one publisher keep their order, and none is acknowledged
// that nobody has.
type sessionShardRoute struct {
	n      *PeerNodes
	number int

	hearing       sync.Mutex    // guards what the sessions subscribe to:
	remoteFilters               // in the router of all shards
	speaker       *peerNode     // who has said so; nil: this node, or nobody so far
	term          atomic.Uint64 // the latest in which an owner leads the shard, as far as is known

	mu     sync.Mutex // guards the rest. The locks of own and sending come after it
	owner  *peerNode  // nil: this node, or none
	here   bool       // it is this one
	direct bool       // messages go to the owner at once, past those that wait
	former *peerNode  // the owner before, which has still to answer for messages; nil: it has not
	// this node was the owner, and does not know yet what has become of all that it gave to the
	// sessions
	ending bool
	back   []outgoingMessage // what owners did not take, in order
	late   []outgoingMessage // what was published meanwhile, in order
	giving bool              // a goroutine gives what waits to the sessions here
	served chan struct{}
}

func (s *sessionShardRoute) bit() uint64 { return 1 << s.number }

// say notes what has changed of the filters of a shard that is here.
func (s *sessionShardRoute) say(filter string, subscriptions int) {
	s.hearing.Lock()
	defer s.hearing.Unlock()
	s.change(filter, subscriptions)
}

// hear takes over a change from another node. What one says who is not the owner any more may be
// late: then it only adds, until the owner says all.
func (s *sessionShardRoute) hear(from *peerNode, filter string, subscriptions int) {
	s.hearing.Lock()
	defer s.hearing.Unlock()
	if subscriptions > 0 || s.speaker == from {
		s.change(filter, subscriptions)
	}
}

// hearAll takes over all filters from a node that says it is the owner. It gives false if another
// one has been since.
func (s *sessionShardRoute) hearAll(from *peerNode, term, digest uint64, r *frameReader) bool {
	s.hearing.Lock()
	defer s.hearing.Unlock()
	if s.speaker != from && term < s.term.Load() {
		r.Rest = nil
		return false
	}
	s.speaker = from
	s.reach(term)
	if digest != s.digest {
		s.replace(r.all())
	}
	r.Rest = nil
	s.n.heard.Or(s.bit())
	return true
}

// Opening implements broker.Peers.
func (n *PeerNodes) Opening(shards []int) {
	for _, i := range shards {
		o := &n.own[i]
		o.mu.Lock()
		o.counts, o.digest, o.told = map[string]int{}, 0, false
		o.mu.Unlock()
	}
}

// Opened implements broker.Peers.
func (n *PeerNodes) Opened(ctx context.Context, number int, term uint64) {
	n.own[number].mu.Lock()
	n.own[number].term = term
	n.own[number].mu.Unlock()
	s := &n.shards[number]
	served := make(chan struct{})
	s.mu.Lock()
	if !s.claim(term) {
		s.mu.Unlock()
		return // it has moved on already, as the broker will notice
	}
	s.leave()
	s.here, s.served = true, served
	s.release()
	s.mu.Unlock()
	select {
	case <-served:
	case <-ctx.Done():
	}
}

// claim has nobody heard any more who was the owner before a term, in which this node leads the
// shard; false: it has a later owner, which has said so.
func (s *sessionShardRoute) claim(term uint64) bool {
	s.hearing.Lock()
	defer s.hearing.Unlock()
	if s.speaker != nil && s.term.Load() > term {
		return false
	}
	s.speaker = nil
	s.reach(term)
	return true
}

// reach notes the term of an owner.
func (s *sessionShardRoute) reach(term uint64) {
	for known := s.term.Load(); known < term && !s.term.CompareAndSwap(known, term); {
		known = s.term.Load()
	}
}

// errOvertaken: a message is from an outbox that has another owner by now, who routes it again.
var errOvertaken = errors.New("routing: its outbox has another owner")

// overtaken tells whether the place of a message is that of an earlier owner of its outbox. Members
// of groups must not get such a one: the next owner has asked who has it, and may have been told
// that nobody does.
func (n *PeerNodes) overtaken(place *sessionstore.OutboxOrigin) bool {
	if place == nil || place.Term == 0 {
		return false
	}
	s := &n.shards[place.Shard]
	s.reach(place.Term)
	return place.Term < s.term.Load() || place.Closed()
}

// announce tells the other nodes that this one is the owner, and what the sessions subscribe to.
func (n *PeerNodes) announce(s *sessionShardRoute) {
	o := &n.own[s.number]
	o.mu.Lock()
	defer o.mu.Unlock()
	s.hearing.Lock()
	if s.speaker == nil && s.digest != o.digest { // else another node has said just now that it is
		s.replace(o.counts)
	}
	s.hearing.Unlock()
	n.heard.Or(s.bit())
	o.told = true
	b := o.appendAll(nil, s.number)
	for _, to := range *n.all.Load() {
		to.out.tell(frameFilters, b)
	}
}

// Leaving implements broker.Peers.
func (n *PeerNodes) Leaving(shard int) {
	s := &n.shards[shard]
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.here && !s.ending { // else it is about the time before
		s.leave()
	}
}

// Closing implements broker.Peers.
func (n *PeerNodes) Closing(shards uint64) {
	for left := shards; left != 0; left &= left - 1 {
		i := bits.TrailingZeros64(left)
		s, o := &n.shards[i], &n.own[i]
		s.mu.Lock()
		if s.here { // else the next owner may have been heard already, and says it once
			s.leave()
		}
		s.mu.Unlock()
		o.mu.Lock()
		o.counts, o.told = nil, false
		o.mu.Unlock()
	}
	b := binary.AppendUvarint(nil, shards)
	for _, to := range *n.all.Load() {
		// what is on its way is not for the next time that they are here
		to.inbound.refusing.Or(shards)
		to.out.tell(frameLeft, b)
	}
}

// Closed implements broker.Peers.
func (n *PeerNodes) Closed(shards uint64) {
	for ; shards != 0; shards &= shards - 1 {
		s := &n.shards[bits.TrailingZeros64(shards)]
		s.mu.Lock()
		s.ending = false
		s.release()
		s.mu.Unlock()
	}
}

// Requeue implements broker.Peers.
func (n *PeerNodes) Requeue(shard int, m *message.Message, place sessionstore.OutboxOrigin, to sessionstore.CommitWaiter) {
	n.shards[shard].refuse(outgoingMessage{m: m.Keep(), place: place, to: to, last: true})
}

// left hears that a node is not the owner of some shards any more.
func (n *PeerNodes) left(o *peerNode, shards uint64) {
	for ; shards != 0; shards &= shards - 1 {
		s := &n.shards[bits.TrailingZeros64(shards)]
		s.mu.Lock()
		if s.owner == o {
			s.leave()
		}
		s.mu.Unlock()
	}
}

// where gives the owner; nil: this node, if it serves the shard, or none that is known.
func (s *sessionShardRoute) where() (owner *peerNode, here bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.owner, s.here && s.direct
}

// ownerless tells whether no owner is known.
func (s *sessionShardRoute) ownerless() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.owner == nil && !s.here
}

// settle hears that a node is the owner.
func (s *sessionShardRoute) settle(owner *peerNode) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.owner != owner {
		s.leave()
		s.owner = owner
	}
	s.release()
}

// leave has messages wait for another owner, and for the answers of this one. The caller holds mu.
func (s *sessionShardRoute) leave() {
	if s.direct && s.owner != nil && s.owner.out.leave(s.number) {
		s.former = s.owner
	}
	if s.here && !s.giving { // else giveAll notices
		s.opened() // what waits for an earlier owner will wait for the next one
	}
	s.ending = s.ending || s.here
	s.owner, s.here, s.direct = nil, false, false
}

// answered hears that a node has answered for all messages for shards that have left it.
func (n *PeerNodes) answered(o *peerNode, shards uint64) {
	for ; shards != 0; shards &= shards - 1 {
		s := &n.shards[bits.TrailingZeros64(shards)]
		s.mu.Lock()
		if s.former == o {
			s.former = nil
			s.release()
		}
		s.mu.Unlock()
	}
}

// refuse takes back a message that a node did not take, or may not have taken. Those of one node
// may come in any order, and go on in theirs.
func (s *sessionShardRoute) refuse(l outgoingMessage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if by := l.refusedBy; by != nil && s.direct && s.owner == by {
		s.leave()
		// ends by itself
		time.AfterFunc(askPause, func() { by.out.tell(frameAskFilters, []byte{byte(s.number)}) })
	}
	at := len(s.back)
	for l.refusedBy != nil && at > 0 && s.back[at-1].refusedBy == l.refusedBy && s.back[at-1].number > l.number {
		at--
	}
	s.back = slices.Insert(s.back, at, s.n.hold(l))
	s.release()
}

// askPause is the time after which an owner is asked whether it still is: it may have lost another
// shard that the message was for too. If not it says nothing, and the next owner will.
const askPause = 20 * time.Millisecond

// wait takes a message that was published while there was no owner to send it to; false: this node
// is it by now.
func (s *sessionShardRoute) wait(p *broker.Publication) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.direct && s.here {
		return false
	}
	s.late = append(s.late, s.n.hold(newOutgoingMessage(p)))
	s.release()
	return true
}

// release sends what waits, if there is an owner and the one before has answered. The caller holds
// mu.
func (s *sessionShardRoute) release() {
	switch {
	case s.former != nil || s.ending:
	case s.owner != nil:
		if !s.direct || len(s.back)+len(s.late) > 0 {
			if s.owner.out.resume(s.bit(), s.n.b.Now(), s.back, s.late) {
				s.take()
				s.direct = true
			}
		}
	case s.here && !s.giving && (!s.direct || len(s.back) > 0):
		s.giving = true
		go s.giveAll() // ends when nothing waits
	}
}

// take gives what waits, which does so no more. The caller holds mu.
func (s *sessionShardRoute) take() []outgoingMessage {
	all := append(s.back, s.late...)
	s.back, s.late = nil, nil
	s.n.endWait(all)
	return all
}

// giveAll gives what waits to the sessions here, and then has the broker serve them.
func (s *sessionShardRoute) giveAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() { s.giving = false }()
	for s.here && !s.ending {
		all := s.take()
		if len(all) == 0 {
			if !s.direct {
				s.direct = true
				s.n.b.Serve(s.bit(), true)
				s.n.announce(s)
				s.opened()
			}
			return
		}
		opening := s.served
		s.mu.Unlock()
		for _, l := range all {
			s.give(l, opening)
		}
		s.mu.Lock()
	}
	if !s.here {
		s.opened() // it was lost again, as the broker will notice
	}
}

// opened ends Opened. The caller holds mu.
func (s *sessionShardRoute) opened() {
	if s.served != nil {
		close(s.served)
		s.served = nil
	}
}

// give gives a message to the sessions here, which may be being opened.
func (s *sessionShardRoute) give(l outgoingMessage, opening chan struct{}) {
	then := func(err error) {
		if !isLost(err) {
			l.end(err)
			return
		}
		l.refusedBy = nil
		s.refuse(l)
		s.mu.Lock()
		defer s.mu.Unlock()
		// it was lost before anybody was served
		if opening != nil && opening == s.served && s.here {
			s.leave()
		}
	}
	if l.asks {
		s.n.b.Delivered(l.place, s.number, true, then)
	} else {
		s.n.b.DeliverHeld(l.m, l.place, s.number, then)
	}
}
