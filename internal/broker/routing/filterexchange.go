package routing

import (
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/internal/wire"
	"github.com/millrace-mq/millrace/topic"
)

// Who subscribes to what is told for each owner: the shards of durable sessions, whichever nodes
// serve them, and beside them each node, for its other sessions and for groups. What a shard
// subscribes to holds on while nobody serves it.

// nodeItself is the owner that a node is, after the shards.
const nodeItself = sessionstore.Shards

// localFilters are the filters of one owner on this node: a shard of durable sessions, or the node
// itself.
type localFilters struct {
	mu sync.Mutex
	// guarded by mu, as is the rest: subscriptions, by filter as clients send it; nil: the owner is
	// not here
	counts map[string]int
	told   bool   // other nodes have heard of them, and hear of changes
	term   uint64 // of a shard: in which this node leads it
	digest uint64 // see mark
}

// mark is what a filter adds to a digest, by exclusive or.
func mark(filter string) uint64 { return hashOf([]byte(filter)) }

// Subscribed implements broker.Peers.
func (n *PeerNodes) Subscribed(owner int, filter string, by int) {
	o := &n.own[owner]
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.counts == nil {
		return // the shard leaves this node, and takes them along
	}
	before := o.counts[filter]
	now := before + by
	if now > 0 {
		o.counts[filter] = now
	} else {
		delete(o.counts, filter)
	}
	if (before > 0) != (now > 0) {
		o.digest ^= mark(filter)
	} else if owner != nodeItself || !isShared(filter) {
		return // only of a node's groups it matters how many members they have
	}
	if !o.told {
		return
	}
	if owner != nodeItself {
		n.shards[owner].say(filter, now)
	}
	var room [128]byte
	b := appendFilter(append(room[:0], byte(owner)), filter, now)
	for _, to := range *n.all.Load() {
		to.out.tell(frameFilter, b)
	}
}

// appendFilter appends subscriptions uvarint | length uvarint of the filter, filter.
func appendFilter(b []byte, filter string, subscriptions int) []byte {
	return wire.AppendBytes(binary.AppendUvarint(b, uint64(subscriptions)), filter)
}

// appendAll appends the owner u8 | term uvarint | digest u64 | what appendFilter has of each
// filter. The caller holds mu.
func (o *localFilters) appendAll(b []byte, owner int) []byte {
	b = binary.LittleEndian.AppendUint64(binary.AppendUvarint(append(b, byte(owner)), o.term), o.digest)
	for filter, count := range o.counts {
		b = appendFilter(b, filter, count)
	}
	return b
}

// sendFilters tells a node what is subscribed to here, by all owners.
func (n *PeerNodes) sendFilters(to *peerNode) {
	for i := range n.own {
		n.tellAgain(to, i)
	}
}

// digestPause is the time between two looks whether other nodes know the same filters.
const digestPause = 10 * time.Second

// sendDigests tells a node the digests of the filters here, as long as there is the link: where its
// own differ it asks for all.
func (n *PeerNodes) sendDigests(to *peerNode, s *cluster.Stream) {
	pause := time.NewTicker(digestPause)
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
			o.mu.Lock() // so that it is the digest of all that the node has been told before
			if o.told {
				to.out.tell(frameFiltersDigest, binary.LittleEndian.AppendUint64([]byte{byte(i)}, o.digest))
			}
			o.mu.Unlock()
		}
		cleared = n.sendTombstones(to, cleared, n.connects.round())
	}
}

// hearDigest compares what is known of an owner with what it subscribes to.
func (n *PeerNodes) hearDigest(o *peerNode, r *frameReader) (same bool) {
	owner, b := int(r.Byte()), r.Take(8)
	if r.Bad || owner > nodeItself {
		r.Fail()
		return true
	}
	digest := binary.LittleEndian.Uint64(b)
	if owner == nodeItself {
		f := o.now.Load()
		same = f != nil && f.digest == digest
	} else {
		s := &n.shards[owner]
		s.hearing.Lock()
		same = s.speaker != o || s.digest == digest
		s.hearing.Unlock()
		if same && s.ownerless() { // only the owner gives a digest
			o.out.tell(frameAskFilters, []byte{byte(owner)})
		}
	}
	if !same {
		n.log.Warn("another node has other subscriptions than this one knew of: it is asked for all", "node", o.number, "owner", owner)
		o.out.tell(frameAskFilters, []byte{byte(owner)})
	}
	return same
}

// tellAgain tells a node all that an owner subscribes to.
func (n *PeerNodes) tellAgain(to *peerNode, owner int) {
	if owner > nodeItself {
		return
	}
	o := &n.own[owner]
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.told {
		to.out.tell(frameFilters, o.appendAll(nil, owner))
	}
}

// remoteFilters are the filters of one owner on another node.
type remoteFilters struct {
	in     *topic.Router[remoteSubscriber] // other owners may be there too
	as     *remoteSubscriber               // stands for it there
	groups map[string]bool                 // filters of those that it is in
	digest uint64
}

// remoteSubscriber stands for an owner on another node in a topic.Router. Of a node's group,
// topic.Group.State is the number of members.
type remoteSubscriber struct{ shard uint8 }

func isShared(filter string) bool {
	_, _, shared, _ := topic.ParseShared(filter)
	return shared
}

func (f *remoteFilters) change(filter string, subscriptions int) {
	changed := false
	switch group, rest, shared, err := topic.ParseShared(filter); {
	case err != nil:
	case shared && subscriptions > 0:
		f.in.SubscribeShared(group, rest, f.as).State.Store(uint64(subscriptions))
		if changed = !f.groups[filter]; changed && f.groups == nil {
			f.groups = map[string]bool{}
		}
		f.groups[filter] = true
	case shared:
		changed = f.in.UnsubscribeShared(group, rest, f.as)
		delete(f.groups, filter)
	case subscriptions > 0:
		changed = f.in.Subscribe(filter, f.as)
	default:
		changed = f.in.Unsubscribe(filter, f.as)
	}
	if changed {
		f.digest ^= mark(filter)
	}
}

// all takes the rest of a frame apart: what appendFilter has of each filter.
func (r *frameReader) all() map[string]int {
	all := make(map[string]int)
	for len(r.Rest) > 0 {
		subscriptions := int(r.Uvarint())
		all[r.Text()] = subscriptions
	}
	return all
}

// replace makes them all that there are.
func (f *remoteFilters) replace(all map[string]int) {
	if f.digest != 0 {
		var gone []string
		f.in.Each(func(group, filter string, _ int) {
			if group != "" {
				filter = "$share/" + group + "/" + filter
			}
			if _, there := all[filter]; !there {
				gone = append(gone, filter) // or another owner's
			}
		})
		for _, filter := range gone {
			f.change(filter, 0)
		}
	}
	for filter, subscriptions := range all {
		f.change(filter, subscriptions)
	}
}

// peerFilterReport holds the filters that another node has reported.
type peerFilterReport struct {
	// its own, or those that it had when it was last there; nil: unknown
	now atomic.Pointer[remoteFilters]
	// changes; it belongs to the goroutine of the link, as does the rest
	seen uint64
	told uint64 // that the node was told to be known
}

// hearChange takes over what has changed.
func (n *PeerNodes) hearChange(o *peerNode, r *frameReader) {
	owner, subscriptions, filter := int(r.Byte()), int(r.Uvarint()), r.Text()
	o.seen++
	switch {
	case r.Bad || owner > nodeItself:
		r.Fail()
	case owner != nodeItself:
		n.shards[owner].hear(o, filter, subscriptions)
	case o.now.Load() != nil:
		o.now.Load().change(filter, subscriptions)
	}
}

// hearAll takes over all that an owner subscribes to. Of a shard it says that the node is its
// owner.
func (n *PeerNodes) hearAll(o *peerNode, r *frameReader) {
	owner, term, digest := int(r.Byte()), r.Uvarint(), r.Take(8)
	o.seen++
	switch {
	case r.Bad || owner > nodeItself:
		r.Fail()
	case owner == nodeItself:
		f := &remoteFilters{in: topic.NewRouter[remoteSubscriber](), as: &remoteSubscriber{nodeItself}}
		f.replace(r.all())
		o.now.Store(f)
		n.catchUp(o)
	case n.shards[owner].hearAll(o, term, binary.LittleEndian.Uint64(digest), r):
		n.shards[owner].settle(o)
	}
}

// report tells the node what of it is known.
func (h *peerFilterReport) report(to *peerStream) {
	if h.told != h.seen {
		h.told = h.seen
		to.tell(frameKnown, binary.AppendUvarint(nil, h.seen))
	}
}

// frameReader takes a frame apart.
type frameReader struct{ wire.Decoder }
