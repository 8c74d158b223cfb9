package broker

import (
	"cmp"
	"hash/maphash"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/fairshare"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// Operators look for clients among a million of them. The registry is walked in the order of a
// hash, which holds while the process lives, a bounded piece at a time, and each client is locked
// for itself: nobody waits for who looks. Who subscribes to something is known to the router, so
// that nobody else is looked at.

// ClientInfo is what operators see of a client.
type ClientInfo struct {
	ID   string
	User string // that it logged in as; "" for nobody in particular

	// Of its connection, if it has one.
	Connected bool
	Remote    net.Addr // nil if the connection is just going
	Listener  string
	KeepAlive uint16 // seconds
	Since     int64  // node time

	Version mqtt.Version // of the last connection
	Expiry  uint32       // session expiry interval in seconds
	// milliseconds that a session without a connection still has; -1: it does not end by itself
	EndsIn        int64
	Subscriptions int
	InFlight      int // messages sent and not acknowledged
	Waiting       int // messages not sent yet
}

// ClientQuery says which clients are looked for. What is not set does not matter.
type ClientQuery struct {
	Prefix    string // of the client identifier
	ID        string
	User      string
	Address   netip.Prefix
	Filter    string // of a subscription, as the client sent it
	Topic     string // that a subscription matches
	Connected *bool
	Lasting   bool // the session outlives its connection
	Waiting   int  // messages that wait for the client, at least
}

// mostLooked is how many clients one call looks at, some 10 ms when all of them are in question.
const mostLooked = 20_000

// mostAsked is the same of a search by address, which is asked of the kernel.
const mostAsked = mostLooked / 4

// Clients gives clients that match, limit at most, from a place on: 0 is the beginning, and next is
// where to go on, 0 at the end. There may be few of them, or none, and more to come: one call looks
// at a part of the registry.
func (b *Broker) Clients(q *ClientQuery, from uint64, limit int) (list []ClientInfo, next uint64) {
	next = b.look(q, from, func(c *Client) bool {
		if len(list) == limit {
			return false
		}
		if info, ok := b.inspect(c, q); ok {
			list = append(list, info)
		}
		return true
	})
	return list, next
}

// look visits clients that may match a query, from a place on, until visit gives false. It gives
// where to go on, 0 at the end.
func (b *Broker) look(q *ClientQuery, from uint64, visit func(*Client) bool) (next uint64) {
	if q.ID != "" {
		if c := b.clients.find(q.ID); c != nil && !visit(c) {
			return 1 // anything but the end
		}
		return 0
	}
	if list, few := b.subscribers(q); few {
		return b.clients.inOrder(list, from, visit)
	}
	most := mostLooked
	if q.Address.IsValid() {
		most = mostAsked
	}
	return b.clients.walk(from, most, q.mayBe, visit)
}

// subscribers gives the clients whose subscriptions match the topic of a query or, since a filter
// matches itself, its filter, and perhaps some more. It does not if the query has neither, if the
// router does not know such subscriptions, which are those to queues, or if there are so many that
// a walk meets them soon.
func (b *Broker) subscribers(q *ClientQuery) (list []*Client, few bool) {
	name := q.Topic
	if _, rest, _, err := topic.ParseShared(q.Filter); err == nil && q.Filter != "" {
		name = rest
	}
	if name == "" || name[0] == '$' {
		return nil, false
	}
	var found topic.Matches[subscription]
	b.router.Match([]byte(name), &found)
	take := func(s *subscription) bool {
		list = append(list, owner(s))
		return len(list) <= mostLooked
	}
	for _, set := range found.Sets {
		set.Each(take)
	}
	for _, g := range found.Groups {
		g.Members.Each(take)
	}
	return list, len(list) <= mostLooked
}

// mayBe tells at little cost that a client is not one that is looked for: most of them are not, and
// each thing of theirs that is read is a wait for memory.
func (q *ClientQuery) mayBe(c *Client) bool {
	if q.Connected != nil && *q.Connected != c.is(online) || q.Address.IsValid() && !c.is(online) {
		return false
	}
	if q.User != "" {
		c.mu.Lock()
		who := c.has().who
		c.mu.Unlock()
		if who == nil || who.User != q.User {
			return false
		}
	}
	return (q.Waiting == 0 || c.load() >= q.Waiting) && strings.HasPrefix(c.id(), q.Prefix)
}

// inspect describes a client if it is one that is looked for.
func (b *Broker) inspect(c *Client, q *ClientQuery) (info ClientInfo, ok bool) {
	if !strings.HasPrefix(c.id(), q.Prefix) {
		return info, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	l := c.link
	if c.is(dead) || q.Connected != nil && *q.Connected != (l != nil) {
		return info, false
	}
	head := c.sess.Head()
	info = ClientInfo{ID: c.id(), Version: head.Version, Expiry: head.Expiry, Subscriptions: c.sess.Subscriptions()}
	if who := c.has().who; who != nil {
		info.User = who.User
	}
	if q.User != "" && info.User != q.User || q.Lasting && info.Expiry == 0 || !subscribes(&c.sess, q) {
		return info, false
	}
	if info.InFlight, info.Waiting = c.sess.Outgoing(); info.Waiting < q.Waiting {
		return info, false
	}
	if l == nil {
		if info.EndsIn = -1; c.sess.Expires() {
			info.EndsIn = max(0, head.EndsAt-b.awake())
		}
		return info, !q.Address.IsValid()
	}
	info.Connected, info.Listener, info.KeepAlive = true, l.listener, c.sess.KeepAlive()
	info.Since = int64(l.sinceSeconds)*1000 + int64(l.sinceMillis)
	info.Remote = l.conn.RemoteAddr()
	return info, !q.Address.IsValid() || info.Remote != nil && q.Address.Contains(fairshare.AddressOf(info.Remote))
}

// subscribes tells whether a session has a subscription that is looked for.
func subscribes(s *session.Session, q *ClientQuery) bool {
	if q.Filter != "" && s.Subscription(q.Filter) == nil {
		return false
	}
	if q.Topic == "" {
		return true
	}
	for sub := range s.All() {
		if history.Reaches(sub.Filter, q.Topic) {
			return true
		}
	}
	return false
}

// SubscriptionInfo is what operators see of a subscription.
type SubscriptionInfo struct {
	Client string
	Filter string // as the client sent it
	session.SubOptions
}

// SubscriptionCursor is where a list of subscriptions goes on: at a client, behind so many of its
// own.
type SubscriptionCursor struct {
	Client uint64
	Behind int
}

// Subscriptions gives those of the clients that match, and of these, if the query names a filter or
// a topic, only what has to do with it. Pages are as of Clients.
func (b *Broker) Subscriptions(q *ClientQuery, from SubscriptionCursor, limit int) (list []SubscriptionInfo, next SubscriptionCursor) {
	next.Client = b.look(q, from.Client, func(c *Client) bool {
		skip := from.Behind
		from.Behind = 0
		if !strings.HasPrefix(c.id(), q.Prefix) {
			return true
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		n := 0
		for s := range c.sess.All() {
			if n++; n <= skip || q.Filter != "" && s.Filter != q.Filter || q.Topic != "" && !history.Reaches(s.Filter, q.Topic) {
				continue
			}
			if len(list) == limit {
				next.Behind = n - 1
				return false
			}
			list = append(list, SubscriptionInfo{c.id(), s.Filter, s.SubOptions})
		}
		return true
	})
	return list, next
}

// walk visits clients that mayBe lets through, from a place on, until visit gives false: that
// client is where to go on. It looks at some more than most, and gives 0 at the end.
func (r *clientRegistry) walk(from uint64, most int, mayBe, visit func(*Client) bool) (next uint64) {
	var batch []*Client
	for i := from >> rankBits; i < registryShards; i++ {
		if most <= 0 {
			return i << rankBits
		}
		s := &r.shards[i]
		batch = batch[:0]
		s.mu.Lock()
		for _, c := range s.mu.clients.slots {
			if c != nil {
				batch = append(batch, c)
			}
		}
		s.mu.Unlock()
		most -= len(batch)
		batch = slices.DeleteFunc(batch, func(c *Client) bool { return !mayBe(c) })
		if next = r.inOrder(batch, from, visit); next != 0 {
			return next
		}
	}
	return 0
}

// inOrder visits each of some clients as walk does.
func (r *clientRegistry) inOrder(list []*Client, from uint64, visit func(*Client) bool) (next uint64) {
	type ranked struct {
		c    *Client
		rank uint64
	}
	order := make([]ranked, len(list))
	for i, c := range list {
		h := maphash.String(r.seed, c.id())
		order[i] = ranked{c, h%registryShards<<rankBits | h/registryShards}
	}
	slices.SortFunc(order, func(a, b ranked) int { return cmp.Compare(a.rank, b.rank) })
	for i, e := range order {
		if e.rank < from || i > 0 && e.c == order[i-1].c {
			continue
		}
		if !visit(e.c) {
			return max(1, e.rank)
		}
	}
	return 0
}

// rankBits are those of the place of a client within its shard of the registry: its hash has them
// left.
const rankBits = 56

// ClientDetail is one client, with the beginning of all its lists.
type ClientDetail struct {
	ClientInfo
	Will          *session.Will // nil for none; not to be changed
	Subscriptions []SubscriptionInfo
	Messages      []MessageInfo
	WaitingBytes  int // of memory
	// Window is how many messages may be in flight, MaxWaiting how many may wait, and
	// Unacknowledged the node time since which none was acknowledged; 0: none is to be.
	Window, MaxWaiting int
	Unacknowledged     int64
}

// MessageInfo is a message that a client is to have.
type MessageInfo struct {
	Topic     string // "" if the client has it, and only the end of the exchange is missing
	QoS       byte
	Bytes     int    // of topic, properties and payload
	PacketID  uint16 // 0: it waits
	Published int64  // as the history has it; 0: that is not known
}

// Client describes a client, with most items of each list; nil if there is none of that identifier.
func (b *Broker) Client(id string, most int) *ClientDetail {
	c := b.clients.find(id)
	if c == nil {
		return nil
	}
	info, ok := b.inspect(c, new(ClientQuery))
	if !ok {
		return nil
	}
	d := &ClientDetail{ClientInfo: info}
	c.mu.Lock()
	defer c.mu.Unlock()
	d.WaitingBytes, _ = c.sess.Footprint()
	d.Window, d.MaxWaiting, d.Unacknowledged = c.sess.Window(), c.sess.Limits().MaxQueued, c.sess.Unacknowledged()
	all := c.sess.Snapshot()
	d.Will = all.Will
	for _, s := range all.Subscriptions[:min(most, len(all.Subscriptions))] {
		d.Subscriptions = append(d.Subscriptions, SubscriptionInfo{id, s.Filter, s.SubOptions})
	}
	messages := slices.Concat(all.Inflight, all.Waiting)
	for _, o := range messages[:min(most, len(messages))] {
		m := MessageInfo{QoS: o.QoS, PacketID: o.PacketID}
		if o.Message != nil {
			m.Topic, m.Bytes, m.Published = string(o.Message.Topic), o.Message.Size(), o.Message.Stamp.Time()
		}
		d.Messages = append(d.Messages, m)
	}
	return d
}
