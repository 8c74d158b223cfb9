package routing

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// Nodes exchange topic filters per owner. There are two kinds of owner:
//   - A session shard owns the subscriptions of its durable sessions, on whichever node serves it.
//     Its filters remain in effect while no node serves it.
//   - A node owns the subscriptions of its non-durable sessions, and its shared subscription
//     groups.

// nodeItself is the owner index of the node itself. It follows the indexes of the session shards.
const nodeItself = sessionstore.Shards

// localFilters are the filters of one owner on this node: a shard of durable sessions, or the node
// itself.
type localFilters struct {
	mu sync.Mutex
	// counts maps each filter, in the form in which clients sent it, to its number of
	// subscriptions. It is nil if the owner is a shard that this node does not serve. mu guards
	// counts and the fields below.
	counts map[string]int
	// online maps the node's shared subscription filters to their numbers of connected members.
	online map[string]int
	busy   map[string]bool // see broker.FilterExchange.SetGroupBusy
	// partial is set until AddStoredFilters. counts then holds only differences, which may be
	// negative, and digest is invalid.
	partial   bool
	announced bool   // peers have been sent the filters and receive updates
	term      uint64 // for a shard, the Raft term in which this node leads it
	digest    uint64 // XOR of filterHash over all filters
}

// filterHash returns the hash of a filter. A digest is the XOR of the hashes of all filters in a
// set.
func filterHash(filter string) uint64 { return hashOf([]byte(filter)) }

// Subscribed implements broker.FilterExchange.
func (n *PeerNodes) Subscribed(owner int, filter string, by int) {
	o := &n.own[owner]
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.counts == nil {
		return // the shard and its subscriptions are moving to another node
	}
	before := o.counts[filter]
	now := before + by
	if now > 0 || now < 0 && o.partial {
		o.counts[filter] = now
	} else {
		delete(o.counts, filter)
	}
	if o.partial {
		now = by
		if by < 0 {
			return // an unloaded session may have the filter too
		}
	} else if (before > 0) != (now > 0) {
		o.digest ^= filterHash(filter)
	} else {
		return
	}
	if !o.announced {
		return
	}
	if owner != nodeItself {
		n.shards[owner].applyLocalChange(filter, now)
	}
	n.sendFilterChange(owner, filter, now > 0)
}

// CountOnlineMember implements broker.FilterExchange.
func (n *PeerNodes) CountOnlineMember(filter string, by int) {
	o := &n.own[nodeItself]
	o.mu.Lock()
	defer o.mu.Unlock()
	o.online[filter] += by
	if o.online[filter] == 0 {
		delete(o.online, filter)
	}
	if o.counts[filter] > 0 {
		n.sendWeight(filter)
	}
}

// SetGroupBusy implements broker.FilterExchange.
func (n *PeerNodes) SetGroupBusy(filter string, isBusy bool) {
	o := &n.own[nodeItself]
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.busy == nil {
		o.busy = map[string]bool{}
	}
	o.busy[filter] = true
	if !isBusy {
		delete(o.busy, filter)
	}
	if o.counts[filter] > 0 {
		n.sendWeight(filter)
	}
}

// groupKey names a shared subscription filter to a peer that has received it. Clients choose
// filters, so the hash must resist collisions.
type groupKey [16]byte

func keyOfGroup(filter string) groupKey {
	sum := sha256.Sum256([]byte(filter))
	return groupKey(sum[:])
}

// weightOnly replaces the owner index in a frameFilter that changes the weight of one of the node's
// shared subscriptions. The entry has the groupKey instead of the filter, which may be long.
const weightOnly = nodeItself + 1

// sendWeight tells all peers the new weight of a shared subscription filter that they have. The
// caller must hold the mutex of the owner nodeItself.
func (n *PeerNodes) sendWeight(filter string) {
	b := n.own[nodeItself].encodeWeight(filter)
	for _, to := range *n.all.Load() {
		to.out.sendFrame(frameFilter, b)
	}
}

func (f *localFilters) encodeWeight(filter string) []byte {
	key := keyOfGroup(filter)
	return appendFilter([]byte{weightOnly}, string(key[:]), f.weightOf(filter))
}

// sendFilterChange tells all peers whether an owner has a filter. The caller must hold the owner's
// mutex.
func (n *PeerNodes) sendFilterChange(owner int, filter string, isSubscribed bool) {
	weight := 0
	if isSubscribed {
		weight = n.own[owner].weightOf(filter)
	}
	var room [128]byte
	b := appendFilter(append(room[:0], byte(owner)), filter, weight)
	for _, to := range *n.all.Load() {
		to.out.sendFrame(frameFilter, b)
	}
}

// weightOf returns the number that is announced for a subscribed filter. That is 1, plus twice the
// connected members of a shared subscription, plus 1 if they are busy. The caller must hold f.mu.
func (f *localFilters) weightOf(filter string) int {
	if f.busy[filter] {
		return 2 + 2*f.online[filter]
	}
	return 1 + 2*f.online[filter]
}

// AddStoredFilters implements broker.FilterExchange.
func (n *PeerNodes) AddStoredFilters(shard int, counts map[string]int) {
	o := &n.own[shard]
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.counts == nil {
		return
	}
	for filter, difference := range o.counts {
		counts[filter] += difference
		if counts[filter] <= 0 {
			delete(counts, filter)
		}
	}
	for filter := range counts {
		o.digest ^= filterHash(filter)
	}
	o.counts, o.partial = counts, false
	if o.announced {
		n.announceLocked(&n.shards[shard])
	}
}

// KnowsFilters implements broker.FilterExchange.
func (n *PeerNodes) KnowsFilters(shard int) bool { return n.knownShards.Load()>>shard&1 != 0 }

// appendFilter appends one filter entry to b. The entry holds the filter's weight and length, both
// as uvarints, followed by the filter. The weight 0 removes the filter; see localFilters.weightOf.
func appendFilter(b []byte, filter string, weight int) []byte {
	return wire.AppendBytes(binary.AppendUvarint(b, uint64(weight)), filter)
}

// appendAll appends the owner's complete filter set to b. It writes the owner index (u8), the Raft
// term (uvarint), the digest (u64), and then one entry per filter (see appendFilter). The caller
// must hold f.mu.
func (f *localFilters) appendAll(b []byte, owner int) []byte {
	b = f.appendHeader(b, owner)
	for filter := range f.counts {
		b = appendFilter(b, filter, f.weightOf(filter))
	}
	return b
}

// appendHeader is like appendAll without the filters. It also omits a digest that is not known yet.
func (f *localFilters) appendHeader(b []byte, owner int) []byte {
	b = binary.AppendUvarint(append(b, byte(owner)), f.term)
	if f.partial {
		return b
	}
	return binary.LittleEndian.AppendUint64(b, f.digest)
}

// sendFilters sends a peer this node's own filters, and the digests of the shards that it serves.
func (n *PeerNodes) sendFilters(to *peerNode) {
	for i := range n.shards {
		n.sendOwnership(to, i)
	}
	n.sendOwnerFilters(to, nodeItself)
}

// sendOwnership sends a peer a frameOwner if this node serves the shard.
func (n *PeerNodes) sendOwnership(to *peerNode, shard int) {
	o := &n.own[shard%sessionstore.Shards]
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.announced {
		to.out.sendFrame(frameOwner, o.appendHeader(nil, shard))
	}
}

// handleOwnership handles a frameOwner. It requests the shard's filters if its copy differs.
func (n *PeerNodes) handleOwnership(o *peerNode, r *frameReader) {
	shard, term := r.Limited(sessionstore.Shards-1), r.Uvarint()
	o.changesSeen++
	if r.Bad {
		return
	}
	s := &n.shards[shard]
	s.filterMu.Lock()
	current, digest := s.acceptSource(o, term), s.digest
	s.filterMu.Unlock()
	pending := o.requested&s.bit() != 0
	o.requested &^= s.bit()
	switch {
	case !current:
		return
	case len(r.Rest) < 8: // the digest follows when the owner has counted the filters
	case binary.LittleEndian.Uint64(r.Rest) == digest:
		n.knownShards.Or(s.bit())
	default:
		o.requested |= s.bit()
		if !pending {
			o.out.sendFrame(frameAskFilters, []byte{byte(shard)})
		}
	}
	s.setOwner(o)
}

// digestInterval is how often a node sends its filter digests to each peer.
const digestInterval = 10 * time.Second

// sendDigests periodically sends a peer this node's filter digests and tombstone digests. If a
// filter digest does not match, the peer requests the complete filter set. sendDigests returns when
// the link closes.
func (n *PeerNodes) sendDigests(to *peerNode, s *mesh.Stream) {
	pause := time.NewTicker(digestInterval)
	defer pause.Stop()
	cleared := uint64(0)
	for {
		select {
		case <-s.Ended():
			return
		case <-pause.C:
		}
		for i := range n.own {
			o := &n.own[i]
			o.mu.Lock() // so that the digest covers exactly the changes sent before it
			if o.announced && !o.partial {
				to.out.sendFrame(frameFiltersDigest, binary.LittleEndian.AppendUint64([]byte{byte(i)}, o.digest))
			}
			o.mu.Unlock()
		}
		n.removeStaleFilters()
		cleared = n.sendTombstones(to, cleared, n.connects.round())
		if n.takenOver.rebuildIfDue(time.Now(), n.b.EachNonDurable) {
			n.takenOver.sendFilter(*n.all.Load()...)
		}
	}
}

// handleFilterDigest compares a peer's digest with this node's copy of the owner's filters, and
// reports whether they match. If they do not, it requests the complete filter set.
func (n *PeerNodes) handleFilterDigest(o *peerNode, r *frameReader) (same bool) {
	owner, b := int(r.Byte()), r.Take(8)
	if r.Bad || owner > nodeItself {
		r.Fail()
		return true
	}
	digest := binary.LittleEndian.Uint64(b)
	if owner == nodeItself {
		f := o.filters.Load()
		same = f != nil && f.digest == digest
	} else {
		s := &n.shards[owner]
		s.filterMu.Lock()
		same = s.filterSource != o || o.requested&s.bit() != 0 || s.digest == digest
		s.filterMu.Unlock()
		// Only the node that owns a shard sends the shard's digest. If no owner is known here,
		// have the sender announce itself.
		if same && s.ownerless() {
			o.out.sendFrame(frameAskOwner, []byte{byte(owner)})
		}
	}
	if !same {
		n.log.Warn("local copy of a peer's subscriptions is out of sync; requesting the full list", "node", o.number, "owner", owner)
		o.out.sendFrame(frameAskFilters, []byte{byte(owner)})
	}
	return same
}

// sendOwnerFilters sends a peer the complete filter set of one owner.
func (n *PeerNodes) sendOwnerFilters(to *peerNode, owner int) {
	if owner > nodeItself {
		return
	}
	o := &n.own[owner]
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.announced && !o.partial {
		to.out.sendFrame(frameFilters, o.appendAll(nil, owner))
	}
}

// remoteFilters are the filters of one owner on another node.
type remoteFilters struct {
	router     *topic.Router[remoteSubscriber] // may be shared with other owners
	subscriber *remoteSubscriber               // represents the owner in the router
	// groups holds the shared subscription filters for which the owner has members.
	groups map[groupKey]string
	digest uint64
	// current is nil unless the router has stale filters of this owner. It is then the owner's true
	// set, which digest covers. A stale filter only causes needless forwarding.
	current      map[string]int
	replacements int // how often replace has set current
}

// remoteSubscriber represents an owner on another node in a topic.Router. For a node's shared
// subscription group, topic.Group.Online holds the number of connected members.
type remoteSubscriber struct{ shard uint8 }

func (f *remoteFilters) change(filter string, weight int) {
	changed := false
	switch group, rest, shared, err := topic.ParseShared(filter); {
	case err != nil:
	case shared && weight > 0:
		g := f.router.SubscribeShared(group, rest, f.subscriber)
		g.Online.Store(int32(weight-1) / 2)
		g.IsBusy.Store(weight%2 == 0)
		key := keyOfGroup(filter)
		changed = f.groups[key] == ""
		if changed && f.groups == nil {
			f.groups = map[groupKey]string{}
		}
		f.groups[key] = filter
	case shared:
		changed = f.router.UnsubscribeShared(group, rest, f.subscriber)
		delete(f.groups, keyOfGroup(filter))
	case weight > 0:
		changed = f.router.Subscribe(filter, f.subscriber)
	default:
		changed = f.router.Unsubscribe(filter, f.subscriber)
	}
	if f.current != nil {
		changed = (f.current[filter] > 0) != (weight > 0)
		if changed {
			f.current[filter] = weight
		}
	}
	if changed {
		f.digest ^= filterHash(filter)
	}
}

// readFilters decodes the rest of the frame as filter entries (see appendFilter) and returns the
// weight of each filter.
func (r *frameReader) readFilters() map[string]int {
	all := make(map[string]int)
	for len(r.Rest) > 0 {
		weight := int(r.Uvarint())
		all[r.Text()] = weight
	}
	return all
}

// replace replaces the owner's filters with the given set. It may leave stale filters in the
// router, because finding them requires a scan; see removeStaleFilters.
func (f *remoteFilters) replace(all map[string]int) {
	for _, filter := range f.groups {
		if all[filter] == 0 {
			f.change(filter, 0)
		}
	}
	var digest uint64
	for filter, weight := range all {
		f.change(filter, weight)
		digest ^= filterHash(filter)
	}
	if f.digest != digest {
		f.current, f.digest = maps.Clone(all), digest
		f.replacements++
	}
}

// removeStaleFilters completes remoteFilters.replace for all shards with one scan of their router.
func (n *PeerNodes) removeStaleFilters() {
	var filters [sessionstore.Shards][]string
	var replacements [sessionstore.Shards]int
	var stale uint64
	for i := range n.shards {
		s := &n.shards[i]
		s.filterMu.Lock()
		replacements[i] = s.replacements
		if s.current != nil {
			stale |= s.bit()
		}
		s.filterMu.Unlock()
	}
	if stale == 0 {
		return
	}
	n.shardFilters.EachSubscriber(func(filter string, s *remoteSubscriber) {
		if stale>>s.shard&1 != 0 {
			filters[s.shard] = append(filters[s.shard], filter)
		}
	})
	for i := range n.shards {
		s := &n.shards[i]
		s.filterMu.Lock()
		if s.current != nil && s.replacements == replacements[i] {
			for _, filter := range filters[i] {
				if s.current[filter] == 0 {
					s.router.Unsubscribe(filter, s.subscriber)
				}
			}
			s.current = nil
		}
		s.filterMu.Unlock()
	}
}

// peerFilterReport holds the filters that another node has reported.
type peerFilterReport struct {
	// filters holds the peer's own filters, or its last known filters while the link is down. It is
	// nil if they are unknown.
	filters atomic.Pointer[remoteFilters]
	// changesSeen counts the filter changes received on the current link. changesSeen and
	// changesAcked are accessed only by the link's goroutine.
	changesSeen  uint64
	changesAcked uint64 // value of changesSeen that was last acknowledged to the peer
	// requested is a bit mask of the shards whose filters the peer has been asked for. Changes are
	// not acknowledged meanwhile, because a SUBACK may rely on one of those filters.
	requested uint64
}

// handleFilterChange applies a single filter change received from a peer.
func (n *PeerNodes) handleFilterChange(o *peerNode, r *frameReader) {
	owner, weight, filter := int(r.Byte()), int(r.Uvarint()), r.Text()
	o.changesSeen++
	switch {
	case r.Bad || owner > weightOnly || owner == weightOnly && len(filter) != len(groupKey{}):
		r.Fail()
	case owner == weightOnly:
		if f, key := o.filters.Load(), groupKey([]byte(filter)); f != nil && f.groups[key] != "" {
			f.change(f.groups[key], weight)
		}
	case owner != nodeItself:
		n.shards[owner].applyRemoteChange(o, filter, weight)
	case o.filters.Load() != nil:
		o.filters.Load().change(filter, weight)
	}
}

// handleFilterSet applies an owner's complete filter set received from a peer. For a session shard,
// the frame also announces that the peer now owns the shard.
func (n *PeerNodes) handleFilterSet(o *peerNode, r *frameReader) {
	owner, term, digest := int(r.Byte()), r.Uvarint(), r.Take(8)
	o.changesSeen++
	o.requested &^= 1 << owner
	switch {
	case r.Bad || owner > nodeItself:
		r.Fail()
	case owner == nodeItself:
		f := &remoteFilters{router: topic.NewRouter[remoteSubscriber](), subscriber: &remoteSubscriber{nodeItself}}
		f.replace(r.readFilters())
		o.filters.Store(f)
		n.catchUp(o)
	case n.shards[owner].applyFilterSet(o, term, binary.LittleEndian.Uint64(digest), r):
		n.shards[owner].setOwner(o)
	}
}

// ackChanges reports to the peer how many of the peer's filter changes this node has applied. It
// sends nothing if that number is unchanged.
func (r *peerFilterReport) ackChanges(to *peerStream) {
	if r.changesAcked != r.changesSeen && r.requested == 0 {
		r.changesAcked = r.changesSeen
		to.sendFrame(frameKnown, binary.AppendUvarint(nil, r.changesSeen))
	}
}

// frameReader decodes the body of a frame.
type frameReader struct{ wire.Decoder }
