package broker

import (
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/session"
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

// SharedGroupKey identifies a shared subscription group by its name and topic filter.
type SharedGroupKey struct{ Group, Filter string }

// KeyOf returns the key of a router group.
func KeyOf[S any](g *topic.Group[S]) SharedGroupKey { return SharedGroupKey{g.Name, g.Filter} }

// memberSampleSize is the number of group members examined when looking for the least loaded one.
// The best of a small sample is nearly optimal, and sampling avoids scanning thousands of members
// for each message.
const memberSampleSize = 8

// pick chooses the member of a shared subscription group that receives the message, preferring
// connected members ([MQTT-4.8.2-4] leaves the choice to the server). It returns nil if no member
// is eligible, for example if the only member is p.avoid, the client that is leaving the group.
func (p *Publication) pick(g *SharedGroup) *subscription {
	if p.w.b.limits.Load().SharedStrategy == Sticky {
		return p.pickSticky(g)
	}
	for _, accept := range [2]func(*subscription) bool{p.isOnline, p.isEligible} {
		if s := p.pickFrom(g, accept); s != nil {
			return s
		}
	}
	return nil
}

func (p *Publication) pickFrom(g *SharedGroup, accept func(*subscription) bool) *subscription {
	switch p.w.b.limits.Load().SharedStrategy {
	case RoundRobin:
		return g.Members.Pick(g.State.Add(1), accept)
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
	c := owner(s)
	return c != p.avoid && p.w.b.Shards.serves(c) && (p.w.peers == nil || c.hasFlag(isDurable) || !p.w.b.closing.Load()) && p.memberMayReceive(s)
}

func (p *Publication) isOnlineMember(s *subscription) bool {
	return owner(s).hasFlag(online) && p.isEligibleMember(s)
}

// pickSticky picks the member that received the previous message, as long as that member has
// capacity. It keeps this choice even if other members join or leave. If the previous member has no
// capacity, pickSticky switches to a member that has capacity. If it finds none, it prefers the
// previous member.
func (p *Publication) pickSticky(g *SharedGroup) *subscription {
	last := g.Last.Load()
	if last != nil {
		member, free := p.memberStatus(last)
		if free && p.isOnlineMember(last) {
			return last
		}
		if !member {
			last = nil
		}
	}
	start := rand.Uint64()
	for i := range min(memberSampleSize, uint64(g.Members.Len())) {
		if s := g.Members.Pick(start+i, p.isOnline); s == nil {
			break
		} else if _, free := p.memberStatus(s); free {
			g.Last.Store(s)
			return s
		}
	}
	for _, accept := range [2]func(*subscription) bool{p.isOnline, p.isEligible} {
		if last != nil && accept(last) {
			return last
		}
		if s := g.Members.Pick(start, accept); s != nil {
			g.Last.Store(s)
			return s
		}
	}
	return nil
}

// memberStatus reports whether s is still a member of its group, and whether a message to it would
// be sent immediately.
func (p *Publication) memberStatus(s *subscription) (member, free bool) {
	c := owner(s)
	c.mu.Lock()
	defer c.mu.Unlock()
	from, shared := sharedSource(s)
	member = shared && !from.left
	return member, member && c.ready(p.w.b.limits.Load().MaxOutboundBuffer) && (s.QoS == 0 || c.sess.FreeWindow() > 0)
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
	// The remaining fields are guarded by Client.mu.
	members  *SharedGroup // nil until the subscription is in the router
	left     bool         // whether the subscription has been removed
	isOnline bool         // whether members.Online and the peers count it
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
	if b.peers == nil {
		return
	}
	for s := range c.sess.All() {
		if from, ok := sharedSource(s); ok && !from.left {
			from.setOnline(b, isOnline)
		}
	}
}

// reassignReturned reassigns the messages that a departing client's session has returned. Shared
// subscription messages go to other group members, and queue messages go back to their queues.
// reassignReturned releases each message. If s is not nil, it tracks the disk writes that the
// reassignment causes.
func (w *Worker) reassignReturned(from *Client, left []session.ReturnedMessage, s *pendingAck) {
	for _, t := range left {
		switch source := t.Source.(type) {
		case RequeueTarget:
			source.Return(w, &t)
		case *sharedSubscriptionSource:
			if t.Message != nil {
				p := w.Begin(t.Message)
				p.sender, p.avoid = senderGone, from
				p.waits, p.pending = s != nil, s
				p.reassignToGroup(source)
			}
		}
		if t.Message != nil {
			t.Message.Release()
		}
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
	case p.w.peers != nil && p.m.QoS > 0 && !p.hasOnlineMember(with) && p.w.peers.HasOnlineMember(p.m.Topic, with):
		p.w.peers.ForwardToMember(p, with)
	case p.deliverToGroup(with) == MemberFound:
		p.w.Count(SharedMoved, 1)
	case p.w.peers != nil:
		p.w.peers.ForwardToMember(p, with)
	default:
		p.avoid = nil
		if p.deliverToGroup(with) != MemberFound {
			p.w.ReportDrop(drop.Event{Reason: drop.NoGroupMember, To: drop.SharedGroup(source.group), Message: p.m})
		}
	}
}

// hasOnlineMember reports whether a member of the group is connected to this node of a cluster.
func (p *Publication) hasOnlineMember(with SharedGroupKey) bool {
	p.match()
	return slices.ContainsFunc(p.matches.Groups, func(g *SharedGroup) bool { return KeyOf(g) == with && g.Online.Load() > 0 })
}

// SharedMemberLookup is the result of delivering a message to a local member of a shared
// subscription group.
type SharedMemberLookup uint8

const (
	NoMember SharedMemberLookup = iota
	// MemberPending means that no member is available now because sessions are moving between
	// nodes. The caller should retry shortly.
	MemberPending
	MemberFound // a member received the message
)

// deliverToGroup delivers the message to a local member of the given shared subscription group.
func (p *Publication) deliverToGroup(with SharedGroupKey) SharedMemberLookup {
	p.match()
	for _, g := range p.matches.Groups {
		if KeyOf(g) != with {
			continue
		}
		if s := p.pick(g); s != nil {
			p.deliverToMember(s)
			return MemberFound
		}
		if p.w.b.closing.Load() || g.Members.Pick(0, func(s *subscription) bool { return !p.w.b.Shards.serves(owner(s)) }) != nil {
			return MemberPending
		}
	}
	return NoMember
}

// mix scrambles a sender ID into a well-distributed hash, using the splitmix64 finalizer.
func mix(x uint64) uint64 {
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	return x ^ x>>31
}
