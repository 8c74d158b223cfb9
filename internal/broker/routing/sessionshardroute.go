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
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// sessionShardRoute routes messages published on this node to one shard of durable sessions. The
// shard's owner is the node that serves it, and can change.
//
// A QoS 1 or 2 message is acknowledged once the owner has it. Messages wait here while there is no
// owner, and while results from the previous owner are outstanding. Messages that the previous
// owner did not accept go to the next owner ahead of newer ones. This preserves each publisher's
// order and ensures that no message is acknowledged before it is stored.
type sessionShardRoute struct {
	n      *PeerNodes
	number int
	// openedAt is when this node last began to serve the shard, in nanoseconds since
	// PeerNodes.connects.began.
	openedAt atomic.Int64

	filterMu      sync.Mutex    // guards remoteFilters and filterSource
	remoteFilters               // the shard's filters, in the router that all shards share
	filterSource  *peerNode     // peer that reported the filters; nil if they are local or unknown
	term          atomic.Uint64 // highest known Raft term of an owner of the shard

	mu          sync.Mutex // guards the fields below; precedes localFilters.mu and peerStream.mu
	phase       routePhase
	owner       *peerNode // nil unless phase is peerResuming or peerServing
	former      *peerNode // previous owner while its results are outstanding; otherwise nil
	ownerLostAt uint64    // version at which the last owner was lost, or 0
	// localDraining is set while this node is a former owner of the shard and is still waiting for
	// the outcome of some messages that it delivered locally.
	localDraining bool
	retries       []outgoingMessage // messages that previous owners did not accept, in order
	waiting       []outgoingMessage // messages published while the shard was unavailable, in order
	delivering    bool              // deliverWaiting is running
	served        chan struct{}
}

// routePhase says where a shard's messages go. In the two serving phases they go directly to the
// owner. In the others they wait in the route.
//
//	ownerUnknown -> peerResuming  a peer announces itself (setOwner)
//	peerResuming -> peerServing   the previous owner has drained, and no message waits
//	ownerUnknown -> selfOpening   this node has loaded the shard (Opened)
//	selfOpening  -> selfServing   the previous owner has drained, and no message waits
//	any          -> ownerUnknown  the owner leaves, fails or is replaced (clearOwner)
type routePhase uint8

const (
	ownerUnknown routePhase = iota
	peerResuming
	peerServing
	selfOpening
	selfServing
)

// isLocal reports whether this node is the owner.
func (p routePhase) isLocal() bool { return p == selfOpening || p == selfServing }

func (s *sessionShardRoute) bit() uint64 { return 1 << s.number }

// applyLocalChange applies a filter change for a shard that this node serves.
func (s *sessionShardRoute) applyLocalChange(filter string, subscriptions int) {
	s.filterMu.Lock()
	defer s.filterMu.Unlock()
	s.change(filter, subscriptions)
}

// applyRemoteChange applies a filter change from a peer. If the peer is a former owner of the
// shard, the change may be stale, so it is allowed to add a filter but not to remove one. Any extra
// filters are removed later, when the current owner sends its complete filter set.
func (s *sessionShardRoute) applyRemoteChange(from *peerNode, filter string, subscriptions int) {
	s.filterMu.Lock()
	defer s.filterMu.Unlock()
	if subscriptions > 0 || s.filterSource == from {
		s.change(filter, subscriptions)
	}
}

// applyFilterSet replaces the shard's filters with those from a peer that announces itself as the
// owner in the given term. If the shard is known to have had another owner in a later term,
// applyFilterSet ignores the announcement and returns false.
func (s *sessionShardRoute) applyFilterSet(from *peerNode, term, digest uint64, r *frameReader) bool {
	s.filterMu.Lock()
	defer s.filterMu.Unlock()
	if !s.acceptSource(from, term) {
		r.Rest = nil
		return false
	}
	if digest != s.digest {
		s.replace(r.readFilters())
	}
	r.Rest = nil
	s.n.knownShards.Or(s.bit())
	return true
}

// acceptSource makes a peer the source of the shard's filters, unless a later term has had another
// owner. The caller must hold s.filterMu.
func (s *sessionShardRoute) acceptSource(from *peerNode, term uint64) bool {
	if s.filterSource != from && term < s.term.Load() {
		return false
	}
	s.filterSource = from
	s.observeTerm(term)
	return true
}

// Opening implements broker.ShardRoutes.
func (n *PeerNodes) Opening(shards []int) {
	n.fenceDeadPeers()
	for _, i := range shards {
		o := &n.own[i]
		o.mu.Lock()
		o.counts = map[string]int{}
		o.digest = 0
		o.announced = false
		o.partial = true
		o.mu.Unlock()
	}
}

// Opened implements broker.ShardRoutes.
func (n *PeerNodes) Opened(ctx context.Context, number int, term uint64) {
	n.own[number].mu.Lock()
	n.own[number].term = term
	n.own[number].mu.Unlock()
	s := &n.shards[number]
	served := make(chan struct{})
	s.mu.Lock()
	if !s.becomeSource(term) {
		s.mu.Unlock()
		return // the shard already has a newer owner; the broker will detect that
	}
	s.clearOwner()
	s.phase, s.served = selfOpening, served
	s.flushWaiting()
	s.mu.Unlock()
	select {
	case <-served:
	case <-ctx.Done():
	}
}

// becomeSource records that the shard's filters come from this node as of the given Raft term, so
// that announcements from earlier owners are ignored. It returns false if a peer has announced
// ownership in a later term.
func (s *sessionShardRoute) becomeSource(term uint64) bool {
	s.filterMu.Lock()
	defer s.filterMu.Unlock()
	if s.filterSource != nil && s.term.Load() > term {
		return false
	}
	s.filterSource = nil
	s.observeTerm(term)
	return true
}

// observeTerm raises the shard's known term to at least term.
func (s *sessionShardRoute) observeTerm(term uint64) {
	for known := s.term.Load(); known < term && !s.term.CompareAndSwap(known, term); {
		known = s.term.Load()
	}
}

// errStaleOrigin indicates that a message comes from an outbox that now has a different owner. The
// new owner routes the message again.
var errStaleOrigin = errors.New("routing: the publisher's session has moved to a new owner node")

// isStaleOrigin reports whether a message was sent by an earlier owner of its outbox. Such a
// message must not be delivered to a shared subscription group, because the new owner may already
// have delivered it to another member.
func (n *PeerNodes) isStaleOrigin(place *sessionstore.OutboxOrigin) bool {
	if place == nil || place.Term == 0 {
		return false
	}
	s := &n.shards[place.Shard]
	s.observeTerm(place.Term)
	return place.Term < s.term.Load() || place.Closed()
}

// announceOwnership tells all peers that this node serves the shard.
func (n *PeerNodes) announceOwnership(s *sessionShardRoute) {
	o := &n.own[s.number]
	o.mu.Lock()
	defer o.mu.Unlock()
	n.announceLocked(s)
}

// announceLocked implements announceOwnership. The caller must hold the shard's localFilters.mu.
func (n *PeerNodes) announceLocked(s *sessionShardRoute) {
	o := &n.own[s.number]
	s.filterMu.Lock()
	// Copy this node's filters into the shard's route, unless filterSource is set. If it is set, a
	// peer has just announced that it owns the shard, and that peer's filters must be kept.
	if s.filterSource == nil && !o.partial && s.digest != o.digest {
		s.replace(o.counts)
	}
	n.knownShards.Or(s.bit())
	s.filterMu.Unlock()
	o.announced = true
	b := o.appendHeader(nil, s.number)
	for _, to := range *n.all.Load() {
		to.out.sendFrame(frameOwner, b)
	}
}

// Leaving implements broker.ShardRoutes.
func (n *PeerNodes) Leaving(shard int) {
	s := &n.shards[shard]
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.phase.isLocal() && !s.localDraining { // ignore a late call about earlier ownership
		s.clearOwner()
	}
}

// Closing implements broker.ShardRoutes.
func (n *PeerNodes) Closing(shards uint64) {
	n.fenceDeadPeers()
	for left := shards; left != 0; left &= left - 1 {
		i := bits.TrailingZeros64(left)
		s, o := &n.shards[i], &n.own[i]
		s.mu.Lock()
		if s.phase.isLocal() { // do not clear a new owner, because it announces itself only once
			s.clearOwner()
		}
		s.mu.Unlock()
		o.mu.Lock()
		o.counts, o.announced = nil, false
		o.mu.Unlock()
	}
	b := binary.AppendUvarint(nil, shards)
	for _, to := range *n.all.Load() {
		// Reject the messages that are now in flight to these shards, even if this node becomes
		// their owner again.
		to.inbound.refusing.Or(shards)
		to.out.sendFrame(frameLeft, b)
	}
}

// Closed implements broker.ShardRoutes.
func (n *PeerNodes) Closed(shards uint64) {
	for _, from := range *n.all.Load() {
		// Closing has already set these bits, but set them again. The peer may have sent a
		// frameResume before it received Closing's frameLeft, and that frameResume clears them.
		from.inbound.refusing.Or(shards)
	}
	for ; shards != 0; shards &= shards - 1 {
		s := &n.shards[bits.TrailingZeros64(shards)]
		s.mu.Lock()
		s.localDraining = false
		s.flushWaiting()
		s.mu.Unlock()
	}
}

// Requeue implements broker.ShardRoutes.
func (n *PeerNodes) Requeue(shard int, r broker.RequeuedMessage) {
	n.shards[shard].requeue(outgoingMessage{
		m: r.Message.Keep(), origin: r.Origin, to: r.Waiter, from: r.Sequence, ticket: r.Ticket, lastAttempt: r.Sequence == nil,
	})
}

// handleShardsLeft records that o no longer owns the shards in the bit mask.
func (n *PeerNodes) handleShardsLeft(o *peerNode, shards uint64) {
	o.requested &^= shards
	for ; shards != 0; shards &= shards - 1 {
		s := &n.shards[bits.TrailingZeros64(shards)]
		s.mu.Lock()
		if s.owner == o {
			s.clearOwner()
		}
		s.mu.Unlock()
	}
}

// currentOwner returns the peer that owns the shard, or nil if no peer is known to own it. here
// reports whether this node serves the shard.
func (s *sessionShardRoute) currentOwner() (owner *peerNode, here bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.owner, s.phase == selfServing
}

// LastServed implements broker.ShardRoutes.
func (n *PeerNodes) LastServed(shard int) uint64 {
	s := &n.shards[shard]
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.phase != ownerUnknown:
		return n.connects.next(n.self) - broker.DetectionMargin
	case s.ownerLostAt != 0:
		return s.ownerLostAt - broker.DetectionMargin
	}
	return max(unversioned, n.newestRestored.Load()) // the shard has had no owner since the start
}

// ownerless reports whether the shard has no known owner.
func (s *sessionShardRoute) ownerless() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.phase == ownerUnknown
}

// setOwner records that a peer owns the shard, and sends it the waiting messages if possible. It
// does nothing if a later owner has replaced the peer since acceptSource.
func (s *sessionShardRoute) setOwner(owner *peerNode) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.filterMu.Lock()
	replaced := s.filterSource != owner
	s.filterMu.Unlock()
	if replaced {
		return
	}
	if s.owner != owner {
		s.clearOwner()
		s.phase, s.owner = peerResuming, owner
	}
	s.flushWaiting()
}

// clearOwner removes the current owner. Messages then wait until there is a new owner and all
// results from the old one have arrived. The caller must hold s.mu.
func (s *sessionShardRoute) clearOwner() {
	if s.phase != ownerUnknown && s.phase != selfOpening {
		s.ownerLostAt = s.n.connects.next(s.n.self)
	}
	if s.phase == peerServing && s.owner.out.removeShard(s.number) {
		s.former = s.owner
	}
	if s.phase.isLocal() && !s.delivering { // while deliverWaiting runs, it unblocks Opened itself
		s.unblockOpened() // the waiting messages stay queued for the next owner
	}
	s.localDraining = s.localDraining || s.phase.isLocal()
	s.phase, s.owner = ownerUnknown, nil
}

// handleShardsDrained records that o has returned all outstanding results for the given shards,
// which it no longer owns. Waiting messages can then go to the new owners.
func (n *PeerNodes) handleShardsDrained(o *peerNode, shards uint64) {
	for ; shards != 0; shards &= shards - 1 {
		s := &n.shards[bits.TrailingZeros64(shards)]
		s.mu.Lock()
		if s.former == o {
			s.former = nil
			s.flushWaiting()
		}
		s.mu.Unlock()
	}
}

// requeue queues a message for another attempt after a node did not accept it, or may not have. A
// peer's results can arrive in any order, so requeue inserts the message at its original position
// among the messages that were sent to the same peer.
func (s *sessionShardRoute) requeue(l outgoingMessage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if by := l.refusedBy; s.phase == peerServing && s.owner == by {
		s.clearOwner()
		// After a delay, ask whether the peer still owns the shard. The timer fires once.
		time.AfterFunc(ownerRecheckDelay, func() { by.out.sendFrame(frameAskOwner, []byte{byte(s.number)}) })
	}
	at := len(s.retries)
	for l.refusedBy != nil && at > 0 && s.retries[at-1].refusedBy == l.refusedBy && s.retries[at-1].number > l.number {
		at--
	}
	s.retries = slices.Insert(s.retries, at, s.n.beginWait(l))
	s.flushWaiting()
}

// ownerRecheckDelay is how long to wait after a peer has rejected a message for a shard before
// asking whether the peer still owns that shard. The peer may still own it, because a message is
// also rejected if the peer has lost one of the message's other shards. If the peer is no longer
// the owner, it does not respond, and the next owner announces itself.
const ownerRecheckDelay = 20 * time.Millisecond

// enqueue holds a message that was published while the shard had no available owner. It returns
// false, without holding the message, if this node now serves the shard.
func (s *sessionShardRoute) enqueue(p *broker.Publication) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.phase == selfServing {
		return false
	}
	s.waiting = append(s.waiting, s.n.beginWait(newOutgoingMessage(p)))
	s.flushWaiting()
	return true
}

// flushWaiting delivers the waiting messages if the shard has an owner and no results from the
// previous owner are outstanding. The caller must hold s.mu.
func (s *sessionShardRoute) flushWaiting() {
	switch {
	case s.former != nil || s.localDraining:
	case s.owner != nil:
		s.failBroken()
		if s.phase == peerResuming || len(s.retries)+len(s.waiting) > 0 {
			if s.owner.out.resumeShard(s.bit(), s.n.b.Now(), s.retries, s.waiting) {
				s.drain()
				s.phase = peerServing
			}
		}
	case s.phase.isLocal() && !s.delivering && (s.phase == selfOpening || len(s.retries) > 0):
		s.delivering = true
		go s.deliverWaiting() // exits when no message waits or the shard is lost
	}
}

// failBroken fails each waiting message whose publisher must resend an earlier message. Otherwise
// the waiting message would overtake the resent one. failBroken is called just before the waiting
// list is delivered. The caller must hold s.mu.
func (s *sessionShardRoute) failBroken() {
	var failed []outgoingMessage
	for _, list := range [...]*[]outgoingMessage{&s.retries, &s.waiting} {
		*list = slices.DeleteFunc(*list, func(l outgoingMessage) bool {
			broken := l.from.Broken()
			if broken {
				failed = append(failed, l)
			}
			return broken
		})
	}
	if len(failed) > 0 {
		s.n.endWait(failed)
		go failAll(failed) // exits when done; waiters must not be called under mu
	}
}

// drain removes and returns all waiting messages, retries first. The caller must hold s.mu.
func (s *sessionShardRoute) drain() []outgoingMessage {
	all := append(s.retries, s.waiting...)
	s.retries, s.waiting = nil, nil
	s.n.endWait(all)
	return all
}

// deliverWaiting delivers the waiting messages to the local sessions. When none are left, it tells
// the broker to serve the shard and announces the ownership to peers.
func (s *sessionShardRoute) deliverWaiting() {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() { s.delivering = false }()
	for s.phase.isLocal() && !s.localDraining {
		s.failBroken()
		all := s.drain()
		if len(all) == 0 {
			if s.phase == selfOpening {
				s.phase = selfServing
				s.openedAt.Store(int64(time.Since(s.n.connects.began)))
				s.n.b.Shards.SetServing(s.bit(), true)
				s.n.announceOwnership(s)
				s.unblockOpened()
			}
			return
		}
		opening := s.served
		s.mu.Unlock()
		for _, l := range all {
			s.deliverLocally(l, opening)
		}
		s.mu.Lock()
	}
	if !s.phase.isLocal() {
		s.unblockOpened() // the shard was lost again; the broker will detect that
	}
}

// unblockOpened lets a pending call to Opened return. The caller must hold s.mu.
func (s *sessionShardRoute) unblockOpened() {
	if s.served != nil {
		close(s.served)
		s.served = nil
	}
}

// deliverLocally delivers a message or delivery query to the shard on this node, which may still be
// opening. If the shard is lost, the message is requeued.
func (s *sessionShardRoute) deliverLocally(l outgoingMessage, opening chan struct{}) {
	done := func(err error) {
		if !isLost(err) {
			l.end(err)
			return
		}
		l.refusedBy = nil
		s.requeue(l)
		s.mu.Lock()
		defer s.mu.Unlock()
		// If the shard is still opening, this node has lost it before it could serve it. Clear the
		// owner, so that messages wait for the next one.
		if opening != nil && opening == s.served && s.phase.isLocal() {
			s.clearOwner()
		}
	}
	s.n.b.DeliverHeld(l.m, l.origin, s.number, done)
}
