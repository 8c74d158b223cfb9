package broker

import (
	"fmt"
	"hash/maphash"
	"math/rand/v2"

	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/topic"
)

// ShareStrategy says which member of a shared group gets the next message.
type ShareStrategy uint8

// The strategies of shared subscriptions.
const (
	// LeastInflight gives to the member with the fewest messages not yet
	// acknowledged or written; members that are equal take turns.
	LeastInflight ShareStrategy = iota
	// RoundRobin gives to one after the other.
	RoundRobin
	// Sticky stays with one member until that one goes or can take no more.
	Sticky
	// HashClient gives all messages of one publisher to one member.
	HashClient
	// HashTopic gives all messages of one topic to one member.
	HashTopic
	// Random gives to any member.
	Random
)

var strategies = map[string]ShareStrategy{
	"least_inflight": LeastInflight, "round_robin": RoundRobin, "sticky": Sticky,
	"hash_client": HashClient, "hash_topic": HashTopic, "random": Random,
}

// ParseStrategy reads the name of a strategy as the configuration has it.
func ParseStrategy(name string) (ShareStrategy, error) {
	s, ok := strategies[name]
	if !ok {
		return 0, fmt.Errorf("shared strategy %q is not one of least_inflight, round_robin, sticky, hash_client, hash_topic, random", name)
	}
	return s, nil
}

// SharedGroupKey names a group among those on a filter.
type SharedGroupKey struct{ Group, Filter string }

// KeyOf names a group of a router.
func KeyOf[S any](g *topic.Group[S]) SharedGroupKey { return SharedGroupKey{g.Name, g.Filter} }

// sampled is how many members of a group are looked at for the one with the least to do: the best
// of a few is nearly the best of all, and a group of thousands must not be walked for each message.
const sampled = 8

// pick chooses the member that gets the message; nil when the group is empty or holds
// nobody but p.avoid, the member that just went. Members that are connected come first
// ([MQTT-4.8.2-4] leaves the choice to the server).
func (p *Publication) pick(g *SharedGroup) *subscription {
	if p.w.b.o.SharedStrategy == Sticky {
		return p.pickSticky(g)
	}
	for _, accept := range [2]func(*subscription) bool{p.isOnline, p.isOther} {
		if s := p.pickFrom(g, accept); s != nil {
			return s
		}
	}
	return nil
}

func (p *Publication) pickFrom(g *SharedGroup, accept func(*subscription) bool) *subscription {
	switch p.w.b.o.SharedStrategy {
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

// acceptsOther tells whether a member may be given a message, connected or not. Where there are
// other nodes one that stops gives none to those whose sessions end with it.
func (p *Publication) acceptsOther(s *subscription) bool {
	c := owner(s)
	return c != p.avoid && p.w.b.serves(c) && (p.w.peers == nil || c.is(isDurable) || !p.w.b.closing.Load()) && p.mayGive(s)
}

func (p *Publication) acceptsOnline(s *subscription) bool {
	return owner(s).is(online) && p.acceptsOther(s)
}

// pickSticky stays with the member that had the message before, whoever joins or leaves, while it
// can take more. When nobody can, it waits for that one.
func (p *Publication) pickSticky(g *SharedGroup) *subscription {
	last := g.Last.Load()
	if last != nil {
		member, free := p.standing(last)
		if free && p.acceptsOnline(last) {
			return last
		}
		if !member {
			last = nil
		}
	}
	start := rand.Uint64()
	for i := range min(sampled, uint64(g.Members.Len())) {
		if s := g.Members.Pick(start+i, p.isOnline); s == nil {
			break
		} else if _, free := p.standing(s); free {
			g.Last.Store(s)
			return s
		}
	}
	for _, accept := range [2]func(*subscription) bool{p.isOnline, p.isOther} {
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

// standing tells whether s is still a member of its group, and whether a message to it would be
// sent at once.
func (p *Publication) standing(s *subscription) (member, free bool) {
	c := owner(s)
	c.mu.Lock()
	defer c.mu.Unlock()
	from, shared := sharedSource(s)
	member = shared && !from.left
	return member, member && c.ready(p.w.b.limits.Load().MaxOutboundBuffer) && (s.QoS == 0 || c.sess.Room() > 0)
}

// leastLoaded begins with another member each time, so that equals take turns.
func leastLoaded(g *SharedGroup, accept func(*subscription) bool) *subscription {
	start := g.State.Add(1)
	best := g.Members.Pick(start, accept)
	if best == nil {
		return nil
	}
	least := owner(best).load()
	for i := uint64(1); i < min(sampled, uint64(g.Members.Len())) && least > 0; i++ {
		if s := g.Members.Pick(start+i, accept); s != nil && owner(s).load() < least {
			best, least = s, owner(s).load()
		}
	}
	return best
}

// sharedSubscriptionSource is the source of messages of a shared subscription
// (session.RareSubOptions.Source).
type sharedSubscriptionSource struct {
	group, filter, whole string
	left                 bool // the subscription was taken back; guarded by client.mu
}

// moveShared gives messages of shared subscriptions that a client leaves behind to other members
// of their groups, and takes over their references. s waits until they are on disk.
func (w *Worker) moveShared(from *Client, left []session.ReturnedMessage, s *pendingAck) {
	for _, t := range left {
		switch source := t.Source.(type) {
		case RequeueTarget:
			source.Return(w, &t)
		case *sharedSubscriptionSource:
			if t.Message != nil {
				p := w.Begin(t.Message)
				p.waits, p.pending, p.avoid, p.last = s != nil, s, from, true
				p.move(source)
			}
		}
		if t.Message != nil {
			t.Message.Release()
		}
	}
}

// move gives the message to another member of the group that it was for.
func (p *Publication) move(source *sharedSubscriptionSource) {
	with := SharedGroupKey{source.group, source.filter}
	if found := p.share(with); found == HasIt {
		p.w.Count(SharedMoved, 1)
	} else if p.w.peers != nil {
		p.w.peers.ForwardToMember(p, with)
	}
	p.end()
}

// SharedMemberLookup is whether a group has a member here for a message.
type SharedMemberLookup uint8

const (
	Nobody SharedMemberLookup = iota
	Later                     // not now, but maybe in a moment: sessions are coming, or going
	HasIt                     // it has the message
)

// share gives the message to a member of a group here.
func (p *Publication) share(with SharedGroupKey) SharedMemberLookup {
	p.match()
	for _, g := range p.matches.Groups {
		if KeyOf(g) != with {
			continue
		}
		if s := p.pick(g); s != nil {
			p.deliverToMember(s)
			return HasIt
		}
		if p.w.b.closing.Load() || g.Members.Pick(0, func(s *subscription) bool { return !p.w.b.serves(owner(s)) }) != nil {
			return Later
		}
	}
	return Nobody
}

// mix spreads senders (the finalizer of splitmix64).
func mix(x uint64) uint64 {
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	return x ^ x>>31
}
