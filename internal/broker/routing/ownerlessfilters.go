package routing

import (
	"encoding/binary"
	"math/bits"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// A node normally learns a shard's filters from the shard's owner. Until the node knows the
// filters, any topic could match, so every QoS 1 and 2 message must wait for the shard.
//
// A shard without a quorum has no owner. If a node starts while a shard has no owner, it asks its
// peers for their copies of the shard's filters instead. These copies are complete for two reasons:
// a shard without an owner accepts no subscriptions, and each earlier SUBACK waited until the peers
// had the filter.
//
// A single peer may still have missed a subscription during a network partition. The node therefore
// uses the union of the copies of all live peers. The node never reads the filters from a replica
// of the shard, because a replica may lack committed subscriptions. If no live peer has a copy,
// messages keep waiting.

// filterRequestInterval is how long a node waits for a shard to get an owner before it requests the
// shard's filters from its peers. It is also the interval between further requests.
const filterRequestInterval = 2 * time.Second

// filterCopies collects the peers' responses to frameAskCopies.
type filterCopies struct {
	mu sync.Mutex
	// byPeer has an entry for each peer that was sent a request on its current link, by node
	// number. The entry is nil until the peer responds. It is guarded by mu.
	byPeer map[uint64]*filterCopy
}

// filterCopy is one peer's copy of the filters of some shards.
type filterCopy struct {
	shards  uint64 // bit mask of the requested shards whose filters the peer knows
	filters [sessionstore.Shards][]string
}

// forgetPeer is called when the link to a peer has closed. It discards the request to that peer,
// along with the peer's response if there is one.
func (c *filterCopies) forgetPeer(number uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byPeer, number)
}

// learnOwnerlessShards requests the filters of unknown shards from the peers. It returns when all
// shards are known or the link closes.
func (n *PeerNodes) learnOwnerlessShards(link *mesh.Stream) {
	tick := time.NewTicker(filterRequestInterval)
	defer tick.Stop()
	for n.knownShards.Load() != allShards {
		select {
		case <-link.Ended():
			return
		case <-tick.C:
		}
		n.adoptCopies() // a peer that did not respond may have been declared dead
		n.requestCopies()
	}
}

// requestCopies asks the linked peers for their copies of the unknown shards' filters. It skips a
// peer that has already been asked in the current round of requests (see takeCopies).
func (n *PeerNodes) requestCopies() {
	c, unknown := &n.copies, ^n.knownShards.Load()
	for i := range n.shards {
		if s := &n.shards[i]; !s.ownerless() { // its filters are on their way
			unknown &^= s.bit()
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byPeer == nil || unknown == 0 {
		c.byPeer = map[uint64]*filterCopy{}
	}
	for _, o := range *n.all.Load() {
		if _, asked := c.byPeer[o.number]; !asked && unknown != 0 && o.out.sendFrame(frameAskCopies, binary.AppendUvarint(nil, unknown)) {
			c.byPeer[o.number] = nil
		}
	}
}

// encodeCopies returns the body of a frameCopies for the shards in the bit mask. It omits shards
// that have an owner, because their filters can still change.
func (n *PeerNodes) encodeCopies(shards uint64) []byte {
	var entries []byte
	shards &= n.knownShards.Load()
	for left := shards; left != 0; left &= left - 1 {
		s := &n.shards[bits.TrailingZeros64(left)]
		if !s.ownerless() {
			shards &^= s.bit()
			continue
		}
		s.filterMu.Lock()
		for _, filter := range s.groups {
			entries = wire.AppendBytes(append(entries, byte(s.number)), filter)
		}
		s.filterMu.Unlock()
	}
	if shards != 0 {
		n.shardFilters.EachSubscriber(func(filter string, s *remoteSubscriber) {
			if shards>>s.shard&1 != 0 {
				entries = wire.AppendBytes(append(entries, s.shard), filter)
			}
		})
	}
	return append(binary.AppendUvarint(nil, shards), entries...)
}

// handleCopies handles a peer's frameCopies.
func (n *PeerNodes) handleCopies(o *peerNode, r *frameReader) {
	response := &filterCopy{shards: r.Uvarint()}
	for len(r.Rest) > 0 && !r.Bad {
		if shard, filter := r.Byte(), r.Text(); shard < sessionstore.Shards {
			response.filters[shard] = append(response.filters[shard], filter)
		} else {
			r.Fail()
		}
	}
	n.copies.mu.Lock()
	if _, asked := n.copies.byPeer[o.number]; asked && !r.Bad {
		n.copies.byPeer[o.number] = response
	}
	n.copies.mu.Unlock()
	go n.adoptCopies() // exits when done; messages must not be completed during a peer's turn
}

// takeCopies ends the current round of requests and returns the responses, provided that all live
// peers have responded.
func (n *PeerNodes) takeCopies() (responses []*filterCopy) {
	c, living := &n.copies, n.living.Load()
	c.mu.Lock()
	defer c.mu.Unlock()
	if living == nil || slices.ContainsFunc(*living, func(node uint64) bool { return node != n.self && c.byPeer[node] == nil }) {
		return nil
	}
	for _, response := range c.byPeer {
		if response != nil {
			responses = append(responses, response)
		}
	}
	c.byPeer = nil
	return responses
}

// adoptCopies applies the peers' copies of the filters once all live peers have responded.
func (n *PeerNodes) adoptCopies() {
	responses, shards := n.takeCopies(), uint64(0)
	for _, response := range responses {
		shards |= response.shards
	}
	for ; shards != 0; shards &= shards - 1 {
		if s := &n.shards[bits.TrailingZeros64(shards)]; s.adoptFilters(responses) {
			s.releaseUnmatched()
		}
	}
}

// adoptFilters sets the shard's filters to the union of the copies. It returns false if an owner
// has provided the filters in the meantime.
func (s *sessionShardRoute) adoptFilters(copies []*filterCopy) bool {
	s.filterMu.Lock()
	defer s.filterMu.Unlock()
	if s.n.knownShards.Load()&s.bit() != 0 {
		return false
	}
	for _, c := range copies {
		for _, filter := range c.filters[s.number] {
			s.change(filter, 1)
		}
	}
	s.n.knownShards.Or(s.bit())
	return true
}

// releaseUnmatched is called once the shard's filters are known. It completes the waiting messages
// that match none of the filters, because those messages waited only in case they would match.
func (s *sessionShardRoute) releaseUnmatched() {
	var matches topic.Matches[remoteSubscriber]
	var released []outgoingMessage
	s.mu.Lock()
	s.waiting = slices.DeleteFunc(s.waiting, func(l outgoingMessage) bool {
		if s.n.matchShards(l.m.Topic, &matches)&s.bit() != 0 {
			return false
		}
		released = append(released, l)
		return true
	})
	s.mu.Unlock()
	s.n.endWait(released)
	for i := range released {
		released[i].end(nil)
	}
}
