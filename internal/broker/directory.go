package broker

import (
	"cmp"
	"context"
	"crypto/x509"
	"iter"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access/quota"
	"github.com/millrace-mq/millrace/internal/broker/insight"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// This file implements the client search of the admin API, which must work with a million clients
// without blocking them. Lists are ordered by client identifier (see clientOrder), and lock one
// client at a time. A search by topic or filter uses the router to find the candidates. Lists omit
// sessions that are not loaded yet; see Shards.AwaitLoaded.

// Directory lists and describes clients for operators.
// It is safe for concurrent use.
type Directory struct {
	b *Broker

	departed departedClients
	ended    *insight.RecentConnections
}

// ClientInfo summarizes a client for operators. For an offline client without a session, Expiry is
// 0, and only the fields up to Node are set.
type ClientInfo struct {
	ID   string
	User string // authenticated username; empty for an anonymous client

	Connected bool
	// Since is when the client connected or, if it is offline, when it disconnected. It is in
	// milliseconds on the node's clock, and is 0 if unknown.
	Since  int64
	Reason string   // cause of the last disconnect; empty if connected or unknown
	Remote net.Addr // address of the current or last connection; nil if unknown
	Node   string   // node that served an offline client without a session; otherwise empty

	// Certificate is the verified certificate of the last login on this node, or nil.
	Certificate *x509.Certificate

	// These fields describe the current connection, if the client has one.
	Listener  string
	KeepAlive uint16 // in seconds

	Version mqtt.Version // protocol version of the last connection
	Expiry  uint32       // session expiry interval in seconds
	// EndsIn is the time until an offline session expires, in milliseconds, or -1 if it never
	// expires.
	EndsIn        int64
	Subscriptions int
	InFlight      int // messages sent and not acknowledged
	Waiting       int // messages not sent yet
}

// ClientQuery selects clients. A client must match all fields that are set.
type ClientQuery struct {
	Prefix        string    // prefix of the client identifier
	LocalPrefix   string    // prefix of the client identifier without its tenant
	Issuer        string    // part of the issuer of the client's certificate
	ExpiresBefore time.Time // the client has a certificate that expires before this date
	ID            string
	User          string
	Address       netip.Prefix
	Filter        string // exact filter of a subscription, as the client sent it
	Topic         string // topic that one of the client's subscriptions must match
	Connected     *bool
	Persistent    bool // only clients with a persistent session
	Waiting       int  // minimum number of queued messages
	// If LeftAfter or LeftBefore is not 0, only offline clients match, and their ClientInfo.Since
	// must be known and within these inclusive bounds.
	LeftAfter, LeftBefore int64
}

// wantsOffline reports whether q selects clients by their time offline.
func (q *ClientQuery) wantsOffline() bool { return q.LeftAfter != 0 || q.LeftBefore != 0 }

// matchesCertificate reports whether c, which may be nil, satisfies Issuer and ExpiresBefore.
func (q *ClientQuery) matchesCertificate(c *x509.Certificate) bool {
	if c == nil {
		return q.Issuer == "" && q.ExpiresBefore.IsZero()
	}
	return (q.Issuer == "" || strings.Contains(c.Issuer.String(), q.Issuer)) && (q.ExpiresBefore.IsZero() || c.NotAfter.Before(q.ExpiresBefore))
}

func (q *ClientQuery) matchesLocalID(id string) bool {
	if q.LocalPrefix == "" {
		return true
	}
	_, local := tenant.Split(id)
	return strings.HasPrefix(local, q.LocalPrefix)
}

// matchesInfo reports whether a client satisfies the query's local prefix, certificate, address and
// time offline.
func (q *ClientQuery) matchesInfo(i *ClientInfo) bool {
	if !q.matchesLocalID(i.ID) || !q.matchesCertificate(i.Certificate) {
		return false
	}
	if q.wantsOffline() && (i.Connected || i.Since == 0 || i.Since < q.LeftAfter || q.LeftBefore != 0 && i.Since > q.LeftBefore) {
		return false
	}
	return !q.Address.IsValid() || q.Address.Contains(fairshare.AddressOf(i.Remote))
}

// maxClientScan limits the candidates that are taken from the router, and the clients that one page
// of subscriptions examines.
const maxClientScan = 20_000

// PrepareList blocks until the sessions are loaded, and sorted if q needs that. With a million
// sessions, this takes seconds. If ctx is done first, it returns an error, and the next call
// continues the work. It must not run on an event loop.
func (dir *Directory) PrepareList(ctx context.Context, q *ClientQuery) error {
	if err := dir.b.Shards.AwaitLoaded(ctx); err != nil || q.ID != "" || q.Filter != "" || q.Topic != "" {
		return err
	}
	return dir.b.clients.sortAll(ctx)
}

// SortedClients returns up to limit clients that match q, ordered bytewise by ID. The list starts
// with the first match whose ID sorts after the given ID. It must not run on an event loop.
func (dir *Directory) SortedClients(ctx context.Context, q *ClientQuery, after string, limit int) ([]ClientInfo, error) {
	list := make([]ClientInfo, 0, limit)
	for c := range dir.listCandidates(q, successor(after)) {
		if len(list) == limit || ctx.Err() != nil {
			break
		}
		if info, ok := dir.inspect(c, q); ok {
			list = append(list, info)
		}
	}
	if dir.mayMatchDeparted(q) && limit > 0 {
		list = dir.addDeparted(ctx, list, q, after, limit)
	}
	return list, context.Cause(ctx)
}

// Backlog describes the QoS 1 and 2 messages that a connected client has not acknowledged yet.
type Backlog struct {
	Messages int    // in flight or queued
	Settled  uint32 // see session.Session.Settled
}

// Backlogs returns the backlogs of up to limit connected clients, keyed by client ID. It omits
// backlogs with fewer messages than minMessages. Backlogs scans the whole registry, so
// it must not run on an event loop.
func (dir *Directory) Backlogs(minMessages, limit int) map[string]Backlog {
	found := map[string]Backlog{}
	var batch []*Client
	for i := range registryShards {
		batch = dir.b.clients.appendShard(batch[:0], i)
		for _, c := range batch {
			if len(found) == limit || c.load() < minMessages || !c.hasFlag(online) || dir.b.isOwnClient(c.id()) {
				continue
			}
			c.mu.Lock()
			if inflight, waiting := c.sess.Outgoing(); inflight+waiting >= minMessages {
				found[c.id()] = Backlog{inflight + waiting, c.sess.Settled()}
			}
			c.mu.Unlock()
		}
		if len(batch) >= yieldAfterClients {
			runtime.Gosched()
		}
	}
	return found
}

// yieldAfterClients is a threshold for Backlogs, which yields the processor after scanning a
// registry shard with at least this many clients. It does not yield after smaller shards, because
// yielding wakes other threads, which an idle node should avoid.
const yieldAfterClients = 100

// appendShard appends the clients of one registry shard to list.
func (r *clientRegistry) appendShard(list []*Client, shard int) []*Client {
	s := &r.shards[shard]
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.clients.appendAll(list)
}

// listCandidates returns, in order, the clients that may match q and whose identifiers are at least
// from.
func (dir *Directory) listCandidates(q *ClientQuery, from string) iter.Seq[*Client] {
	var list []*Client
	if q.ID == "" {
		var few bool
		list, few = dir.subscribers(q)
		if !few {
			return dir.b.clients.ascend(from, q.Prefix, q.mayMatch)
		}
	} else if c := dir.b.Shards.findClient(q.ID); c != nil {
		list = append(list, c)
	}
	list = slices.DeleteFunc(list, func(c *Client) bool { return c.id() < from || !q.mayMatch(c) })
	slices.SortFunc(list, compareClients)
	return slices.Values(slices.Compact(list))
}

// subscribers uses the router to find a superset of the clients that match the query's topic or
// filter. A filter can be looked up like a topic because it matches itself.
//
// The bool result is false if the caller must scan the registry instead, which is the case if:
//   - the query has no topic or filter;
//   - the topic or filter starts with "$", because queue subscriptions are not in the router; or
//   - so many clients match that a scan finds them quickly.
func (dir *Directory) subscribers(q *ClientQuery) (list []*Client, few bool) {
	name := q.Topic
	if _, rest, _, err := topic.ParseShared(q.Filter); err == nil && q.Filter != "" {
		name = rest
	}
	if name == "" || name[0] == '$' {
		return nil, false
	}
	var found topic.Matches[subscription]
	dir.b.router.Match([]byte(name), &found)
	take := func(s *subscription) bool {
		list = append(list, owner(s))
		return len(list) <= maxClientScan
	}
	for _, set := range found.Sets {
		set.Each(take)
	}
	for _, g := range found.Groups {
		g.Members.Each(take)
	}
	return list, len(list) <= maxClientScan
}

// mayMatch is a cheap prefilter that returns false if c cannot match the query. It reads as few
// fields as possible, because most clients do not match and each field can cost a cache miss.
func (q *ClientQuery) mayMatch(c *Client) bool {
	if q.Connected != nil && *q.Connected != c.hasFlag(online) || q.wantsOffline() && c.hasFlag(online) {
		return false
	}
	if q.User != "" {
		c.mu.Lock()
		who := c.identity()
		c.mu.Unlock()
		if who == nil || who.User != q.User {
			return false
		}
	}
	return (q.Waiting == 0 || c.load() >= q.Waiting) && strings.HasPrefix(c.id(), q.Prefix) && (q.ID == "" || c.id() == q.ID) && q.matchesLocalID(c.id())
}

// inspect returns the ClientInfo of c and reports whether c matches q.
func (dir *Directory) inspect(c *Client, q *ClientQuery) (info ClientInfo, ok bool) {
	if !strings.HasPrefix(c.id(), q.Prefix) {
		return info, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	connection := c.activeConn
	if c.hasFlag(dead) || q.Connected != nil && *q.Connected != (connection != nil) {
		return info, false
	}
	head := c.sess.Head()
	info = ClientInfo{ID: c.id(), Version: head.Version, Expiry: head.Expiry, Subscriptions: c.sess.Subscriptions()}
	if who := c.identity(); who != nil {
		info.User, info.Certificate = who.User, who.Certificate()
	}
	if q.User != "" && info.User != q.User || q.Persistent && info.Expiry == 0 || !hasMatchingSubscription(&c.sess, q) {
		return info, false
	}
	info.InFlight, info.Waiting = c.sess.Outgoing()
	if info.Waiting < q.Waiting {
		return info, false
	}
	if connection == nil {
		info.EndsIn = -1
		if c.sess.Expires() {
			info.EndsIn = max(0, head.EndsAt-dir.b.awake())
		}
		if seen := c.lastSeen(); seen != nil && seen.At != 0 {
			info.Since, info.Reason = seen.At, seen.Cause.String()
			if at := seen.Address(); at.IsValid() {
				info.Remote = net.TCPAddrFromAddrPort(at)
			}
		}
		return info, q.matchesInfo(&info)
	}
	info.Connected, info.Listener, info.KeepAlive = true, connection.listener, c.sess.KeepAlive()
	info.Since, info.Remote = c.connectedSince(connection), connection.conn.RemoteAddr()
	return info, q.matchesInfo(&info)
}

// hasMatchingSubscription reports whether the session's subscriptions satisfy q.Filter and q.Topic.
func hasMatchingSubscription(s *session.Session, q *ClientQuery) bool {
	if q.Filter != "" && s.Subscription(q.Filter) == nil {
		return false
	}
	if q.Topic == "" {
		return true
	}
	for sub := range s.All() {
		if history.SubscriptionMatches(sub.Filter, q.Topic) {
			return true
		}
	}
	return false
}

// SubscriptionInfo describes a subscription for operators.
type SubscriptionInfo struct {
	Client string
	Filter string // as the client sent it
	session.SubOptions
}

// SubscriptionCursor is a position in a paginated list of subscriptions. The zero value is both the
// start and the end of the list.
type SubscriptionCursor struct {
	Client string // client identifier
	Skip   int    // number of that client's subscriptions to skip
}

// Subscriptions returns up to limit subscriptions of the clients that match q, ordered by client
// identifier. If q has a filter or a topic, only the subscriptions that match it are returned. A
// page may be short although more follow.
func (dir *Directory) Subscriptions(q *ClientQuery, from SubscriptionCursor, limit int) (list []SubscriptionInfo, next SubscriptionCursor) {
	collect := func(c *Client) (complete bool) {
		c.mu.Lock()
		defer c.mu.Unlock()
		n := 0
		for s := range c.sess.All() {
			n++
			if n <= from.Skip && c.id() == from.Client || q.Filter != "" && s.Filter != q.Filter || q.Topic != "" && !history.SubscriptionMatches(s.Filter, q.Topic) {
				continue
			}
			if len(list) == limit {
				next.Skip = n - 1
				return false
			}
			list = append(list, SubscriptionInfo{c.id(), s.Filter, s.SubOptions})
		}
		return true
	}
	examined := 0
	for c := range dir.listCandidates(q, from.Client) {
		examined++
		if examined > maxClientScan || !collect(c) {
			next.Client = c.id()
			break
		}
	}
	return list, next
}

// ClientDetail describes one client, including its first subscriptions and messages.
type ClientDetail struct {
	ClientInfo
	Will          *session.Will // nil if the client has no will message; must not be modified
	Subscriptions []SubscriptionInfo
	Messages      []MessageInfo
	Quota         quota.ClientState
	WaitingBytes  int // memory used by queued messages
	// Window is the maximum number of in-flight messages, and MaxWaiting the maximum number of
	// queued messages, or -1 for none. Unacknowledged is a time in milliseconds on the node's
	// clock; the client has not acknowledged any message since then. It is 0 if no message is in
	// flight.
	Window, MaxWaiting int
	Unacknowledged     int64
}

// MessageInfo describes a message that is queued or in flight for a client.
type MessageInfo struct {
	Topic     string // empty if the client has received the message and only PUBCOMP is pending
	QoS       byte
	Bytes     int    // total size of topic, properties and payload
	PacketID  uint16 // 0 if the message is still queued
	Published int64  // publish time as recorded in the message history; 0 if unknown
}

// Client returns the details of the client with the given identifier, or nil if there is none. The
// limit argument limits both the number of subscriptions and the number of messages in the result.
func (dir *Directory) Client(id string, limit int) *ClientDetail {
	c := dir.b.Shards.findClient(id)
	if c == nil {
		if info, ok := dir.inspectDeparted(id); ok {
			return &ClientDetail{ClientInfo: info}
		}
		return nil
	}
	info, ok := dir.inspect(c, new(ClientQuery))
	if !ok {
		return nil
	}
	d := &ClientDetail{ClientInfo: info}
	c.mu.Lock()
	defer c.mu.Unlock()
	d.Quota = dir.b.o.Quotas.StateOf(cmp.Or(c.identity(), &ClientIdentity{ClientID: id, Listener: info.Listener}), dir.b.awake())
	_, d.WaitingBytes = c.sess.Backlog()
	d.Window, d.MaxWaiting, d.Unacknowledged = c.sess.Window(), c.sess.Limits().MaxQueued, c.sess.UnacknowledgedSince()
	if maxWaiting, _ := c.sess.QueueLimits(); maxWaiting == session.Unlimited {
		d.MaxWaiting = -1
	}
	all := c.sess.SnapshotFront(limit)
	d.Will = all.Will
	for _, s := range all.Subscriptions[:min(limit, len(all.Subscriptions))] {
		d.Subscriptions = append(d.Subscriptions, SubscriptionInfo{id, s.Filter, s.SubOptions})
	}
	messages := slices.Concat(all.Inflight, all.Waiting)
	for _, o := range messages[:min(limit, len(messages))] {
		m := MessageInfo{QoS: o.QoS, PacketID: o.PacketID}
		if o.Message != nil {
			m.Topic, m.Bytes, m.Published = string(o.Message.Topic), o.Message.FullSize(), o.Message.Stamp.Time()
		}
		d.Messages = append(d.Messages, m)
	}
	return d
}
