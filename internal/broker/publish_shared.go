package broker

import (
	"fmt"
	"hash/maphash"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/topic"
)

// ShareStrategy determines which member of a shared subscription group receives the next message.
type ShareStrategy uint8

// Load balancing strategies for shared subscriptions.
const (
	// LeastInflight picks the member with the fewest unacknowledged or unsent messages. Ties are
	// broken round-robin.
	LeastInflight ShareStrategy = iota
	// RoundRobin picks the members in rotation.
	RoundRobin
	// Sticky picks the same member until it leaves or has no capacity.
	Sticky
	// HashClient sends all messages from one publisher to the same member.
	HashClient
	// HashTopic sends all messages on one topic to the same member.
	HashTopic
	// Random picks a member at random.
	Random
)

var strategies = map[string]ShareStrategy{
	"least_inflight": LeastInflight, "round_robin": RoundRobin, "sticky": Sticky,
	"hash_client": HashClient, "hash_topic": HashTopic, "random": Random,
}

// ParseStrategy returns the strategy with the given configuration name, such as "round_robin".
func ParseStrategy(name string) (ShareStrategy, error) {
	s, ok := strategies[name]
	if !ok {
		return 0, fmt.Errorf("unknown shared subscription strategy %q; use one of: least_inflight, round_robin, sticky, hash_client, hash_topic, random", name)
	}
	return s, nil
}

// IsHash reports whether the strategy gives all messages with one key to one member, even if that
// member has no room.
func (s ShareStrategy) IsHash() bool { return s == HashClient || s == HashTopic }

// HasAffinity reports whether the choice of a member depends on earlier messages. The leader of a
// group's backlog then chooses for QoS 0 messages too.
func (s ShareStrategy) HasAffinity() bool { return s.IsHash() || s == Sticky }

// SharedGroupKey identifies a shared subscription group by its name and topic filter.
type SharedGroupKey struct{ Group, Filter string }

// Name returns the group's subscription filter, $share/<group>/<filter>.
func (k SharedGroupKey) Name() string { return message.SharePrefix + k.Group + "/" + k.Filter }

// HasBacklog reports whether the message goes to the backlog of a group, and not to a member.
func (p *Publication) HasBacklog(with SharedGroupKey) bool {
	keyOf := func(q *queues.Queue) SharedGroupKey {
		group, filter, _, _ := topic.ParseShared(q.Name)
		return SharedGroupKey{group, filter}
	}
	const maxScanned = 8
	if len(p.backlogs) <= maxScanned {
		return slices.ContainsFunc(p.backlogs, func(q *queues.Queue) bool { return keyOf(q) == with })
	}
	if p.backlogIndex == nil {
		p.backlogIndex = make(map[SharedGroupKey]bool, len(p.backlogs))
		for _, q := range p.backlogs {
			p.backlogIndex[keyOf(q)] = true
		}
	}
	return p.backlogIndex[with]
}

// NeedsBacklog reports whether the shared subscription s receives QoS 1 and 2 messages only from
// its group's backlog.
func (c *Client) NeedsBacklog(s *session.Subscription) bool { return s.QoS > 0 && c.hasFlag(isDurable) }

// UseBacklog records that the group of the shared subscription s has a backlog. The caller must
// hold the client's mutex.
func (c *Client) UseBacklog(s *session.Subscription) {
	if from, ok := sharedSource(s); ok {
		from.needsBacklog.Store(c.NeedsBacklog(s))
	}
}

// atQoS0 returns a copy of s for a direct delivery to a durable member, whose session must not
// store the message.
func atQoS0(s *subscription) *subscription {
	lower := &subscription{Filter: s.Filter, Owner: s.Owner, SubOptions: s.SubOptions}
	lower.QoS = 0
	return lower
}

// KeyOf returns the key of a router group.
func KeyOf[S any](g *topic.Group[S]) SharedGroupKey { return SharedGroupKey{g.Name, g.Filter} }

// memberSampleSize is the number of group members examined when looking for the least loaded one.
// The best of a small sample is nearly optimal, and sampling avoids scanning thousands of members
// for each message.
const memberSampleSize = 8

// pick chooses the member of a shared subscription group that receives the message. It prefers
// members with room, and then connected ones ([MQTT-4.8.2-4] leaves the choice to the server). It
// returns nil if no member is eligible, for example if the only one is p.avoid.
func (p *Publication) pick(g *SharedGroup) *subscription {
	if !g.IsBusy.Load() && !p.w.b.SharedStrategy().IsHash() {
		if s := p.pickFrom(g, p.hasRoom); s != nil {
			return s
		}
	}
	if s := p.pickFrom(g, p.isOnline); s != nil {
		return s
	}
	return p.pickFrom(g, p.isEligible)
}

func (p *Publication) pickFrom(g *SharedGroup, accept func(*subscription) bool) *subscription {
	switch p.w.b.limits.Load().SharedStrategy {
	case RoundRobin:
		return g.Members.Pick(g.State.Add(1), accept)
	case Sticky:
		return pickSticky(g, accept)
	case Random:
		return g.Members.Pick(rand.Uint64(), accept)
	case HashClient:
		return g.Members.Pick(mix(p.m.Sender), accept)
	case HashTopic:
		return g.Members.Pick(maphash.Bytes(p.w.b.seed, p.m.Topic), accept)
	default:
		return leastLoaded(g, accept)
	}
}

// isEligibleMember reports whether a group member may receive the message, regardless of whether it
// is connected. While a cluster node is shutting down, its non-durable sessions are not eligible,
// because they end with the node.
func (p *Publication) isEligibleMember(s *subscription) bool {
	c, b := owner(s), p.w.b
	if !c.hasFlag(isDurable) {
		return c != p.avoid && (p.w.peers == nil || !b.closing.Load()) && p.memberMayReceive(s)
	}
	from, _ := sharedSource(s)
	return c != p.avoid && (p.m.QoS == 0 || !from.needsBacklog.Load()) && b.Shards.serves(c) && p.memberMayReceive(s)
}

func (p *Publication) isOnlineMember(s *subscription) bool {
	return owner(s).hasFlag(online) && p.isEligibleMember(s)
}

// isMemberWithRoom reports whether s would receive the message at once, as of the last call of
// Broker.measureRoom. It takes no lock.
func (p *Publication) isMemberWithRoom(s *subscription) bool {
	from, _ := sharedSource(s)
	window := int(from.window.Load())
	return window > 0 && (p.m.QoS == 0 || owner(s).load() < window) && p.isOnlineMember(s)
}

// pickSticky picks the member that received the previous message, as long as it is acceptable.
func pickSticky(g *SharedGroup, accept func(*subscription) bool) *subscription {
	if last := g.Last.Load(); last != nil && accept(last) {
		return last
	}
	s := g.Members.Pick(rand.Uint64(), accept)
	if s != nil {
		g.Last.Store(s)
	}
	return s
}

// deliverToMember delivers the message to a local member of g, and reports whether there was one.
func (p *Publication) deliverToMember(g *SharedGroup) bool {
	for attempts := g.Members.Len(); ; attempts-- {
		s := p.pick(g)
		if s == nil || p.passToPeer(g, s) || p.offerToMember(s, attempts > 0) {
			return s != nil
		}
	}
}

// passToPeer forwards the message to another node, and returns true, if the session of the chosen
// member s is filling up while a member there has room.
func (p *Publication) passToPeer(g *SharedGroup, s *subscription) bool {
	b := p.w.b
	from, _ := sharedSource(s)
	limits := b.limits.Load()
	isFilling := p.m.QoS > 0 && owner(s).load()-int(from.window.Load()) >= limits.Session.MaxQueued/2
	if !isFilling || p.w.peers == nil || p.origin != nil || limits.SharedStrategy.IsHash() {
		return false
	}
	// Announce this first, so that the peer does not pass the message back.
	b.setBusy(g, true)
	b.watchGroup(g)
	if p.w.peers.CountMembersWithRoom(p.m.Topic, KeyOf(g)) == 0 {
		return false
	}
	p.w.peers.ForwardToMember(p, KeyOf(g))
	return true
}

// offerToMember delivers the message to s, even if the publication is restricted to other shards.
// If mayDecline is set, it delivers nothing and returns false when s has just left or run out of
// buffer space.
func (p *Publication) offerToMember(s *subscription, mayDecline bool) bool {
	b, c := p.w.b, owner(s)
	from, _ := sharedSource(s)
	c.mu.Lock()
	defer c.mu.Unlock()
	hadRoom := from.window.Load() > 0
	b.measureRoom(s)
	if from.left {
		from.members.Last.CompareAndSwap(s, nil)
	}
	if mayDecline && (from.left || hadRoom && from.window.Load() == 0) {
		return false
	}
	p.shards, p.localShards, p.durableOnly = allShards, allShards, false
	place, again, had := p.origin, p.repeat, p.delivered
	switch {
	case place == nil || p.w.peers == nil:
	// A durable member gets this message at QoS 0 (see atQoS0), so its shard needs no outbox
	// position to detect a duplicate.
	case c.durable != nil:
		p.origin, p.repeat = nil, firstRouting
	default:
		p.setOrigin(new(place.OfGroup(from.whole)))
		p.delivered = deliveryUnchecked
	}
	p.w.deliverBroadcasts(c)
	p.deliverLocked(c, s, &p.plain)
	p.origin, p.repeat, p.delivered = place, again, had
	if c.sess.HasQueued() {
		b.watchGroup(from.members)
	}
	return true
}

// storeInBacklog stores a QoS 1 or 2 message that has no member yet in its group's backlog. It
// returns false if the group has no backlog. Publishers normally look up the backlogs before
// routing. They miss one if it did not exist yet, if their node had not opened it yet, or if the
// topic is below $SYS, for which they do no lookup.
func (p *Publication) storeInBacklog(with SharedGroupKey) bool {
	b := p.w.b
	if p.m.QoS == 0 || b.queues == nil {
		return false
	}
	isResent := p.waits && p.sender != senderGone && p.origin == nil
	return b.queues.StoreInBacklog(with.Name(), p.m, isResent, func() func(bool) {
		to := p.waiter()
		if to != nil {
			to.Expect()
		}
		return func(isStored bool) {
			var err error
			if !isStored && isResent {
				err = sessionstore.ErrRefused
			} else if !isStored {
				b.drops.Report(drop.Event{Reason: drop.StorageError, To: drop.SharedGroup(with.Group), Topic: with.Filter, Count: 1})
			}
			if to != nil {
				to.Done(0, err)
			}
		}
	})
}

// leastLoaded returns the least loaded member of a sample. Each call starts at a different member,
// so that ties are broken round-robin.
func leastLoaded(g *SharedGroup, accept func(*subscription) bool) *subscription {
	start := g.State.Add(1)
	best := g.Members.Pick(start, accept)
	if best == nil {
		return nil
	}
	least := owner(best).load()
	for i := uint64(1); i < min(memberSampleSize, uint64(g.Members.Len())) && least > 0; i++ {
		if s := g.Members.Pick(start+i, accept); s != nil && owner(s).load() < least {
			best, least = s, owner(s).load()
		}
	}
	return best
}

// sharedSubscriptionSource identifies the group of a shared subscription. It is stored in
// session.RareSubOptions.Source.
type sharedSubscriptionSource struct {
	group, filter, whole string
	// window is the number of messages that the member accepts; see Broker.measureRoom.
	window atomic.Int32
	// needsBacklog is Client.NeedsBacklog, for use without the client's mutex.
	needsBacklog atomic.Bool
	// The remaining fields are guarded by Client.mu.
	members  *SharedGroup // nil until the subscription is in the router
	left     bool         // whether the subscription has been removed
	isOnline bool         // whether members.Online and the peers count it
}

func newSharedSource(group, filter, whole string) *sharedSubscriptionSource {
	from := &sharedSubscriptionSource{group: group, filter: filter, whole: whole}
	from.window.Store(math.MaxInt32)
	return from
}

// setOnline tells the group and the peers whether this member is connected. The caller must hold
// the client's mutex.
func (from *sharedSubscriptionSource) setOnline(b *Broker, isOnline bool) {
	if b.peers == nil || from.members == nil || isOnline == from.isOnline {
		return
	}
	from.isOnline = isOnline
	delta := -1
	if isOnline {
		delta = 1
	}
	from.members.Online.Add(int32(delta))
	b.peers.CountOnlineMember(from.whole, delta)
}

// setOnline records whether the client has a connection. The caller must hold c.mu.
func (c *Client) setOnline(b *Broker, isOnline bool) {
	c.setFlag(online, isOnline)
	for s := range c.sess.All() {
		if from, ok := sharedSource(s); ok && !from.left {
			from.window.Store(math.MaxInt32)
			from.setOnline(b, isOnline)
		}
	}
}

// reassignReturned reassigns the messages that a departing client's session has returned. Shared
// subscription messages go to other group members, and queue messages go back to their queues.
// reassignReturned releases each message.
func (w *Worker) reassignReturned(from *Client, left []session.ReturnedMessage) {
	for _, t := range left {
		switch source := t.Source.(type) {
		case RequeueTarget:
			source.Return(w, &t)
		case *sharedSubscriptionSource:
			if t.Message != nil {
				p := w.Begin(t.Message)
				p.sender, p.avoid = senderGone, from
				p.reassignToGroup(source)
			}
		}
		if t.Message != nil {
			t.Message.Release()
		}
	}
}

// PassToOtherMember delivers a QoS 0 message to a member of the group of s other than its owner.
// The caller must not hold a client's mutex.
func (w *Worker) PassToOtherMember(s *session.Subscription, m *message.Message) {
	c := owner(s)
	c.mu.Lock()
	source, ok := sharedSource(s)
	c.mu.Unlock()
	if ok {
		p := w.Begin(m)
		p.sender, p.avoid = senderGone, c
		p.reassignToGroup(source)
	}
}

// reassignToGroup passes a departed member's message to another member of its shared subscription
// group. In a cluster, that may be a member on another node. If there is no other member, the
// message returns to the departed member's session. The message is dropped if that session has
// ended or unsubscribed.
func (p *Publication) reassignToGroup(source *sharedSubscriptionSource) {
	defer p.end()
	with := SharedGroupKey{source.group, source.filter}
	switch {
	case p.deliverToGroup(with):
		p.w.Count(SharedMoved, 1)
	case p.w.peers != nil:
		p.w.peers.ForwardToMember(p, with)
	default:
		p.avoid = nil
		if !p.deliverToGroup(with) {
			p.w.ReportDrop(drop.Event{Reason: drop.NoGroupMember, To: drop.SharedGroup(source.group), Message: p.m})
		}
	}
}

// deliverToGroup delivers the message to a local member of a shared subscription group, or to its
// backlog. It returns false if there is neither.
func (p *Publication) deliverToGroup(with SharedGroupKey) bool {
	p.match()
	i := slices.IndexFunc(p.matches.Groups, func(g *SharedGroup) bool { return KeyOf(g) == with })
	return i >= 0 && p.deliverToMember(p.matches.Groups[i]) || p.storeInBacklog(with)
}

// mix scrambles a sender ID into a well-distributed hash, using the splitmix64 finalizer.
func mix(x uint64) uint64 {
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	return x ^ x>>31
}
