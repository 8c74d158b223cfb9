package broker

import (
	"cmp"
	"context"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/ban"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Each node carries out a purge on its own data when it learns of the ban, when it starts and when
// it takes over sessions. Retained messages are removed as if they had expired, so subscribers
// receive nothing and a newer message of another client is never cleared. A matching message that
// reaches the node later is withheld; see AccessControl.IsWithdrawn.
//
// A purge outlives its ban, for the nodes that have missed it. Messages that a matching client
// publishes after the ban carry the purge's number in their author, which exempts them.

// purgeList indexes the purges, including those of ended bans. It is safe for concurrent use.
type purgeList struct {
	latest         uint64 // highest Ban.PurgeNumber
	mark           string // message.PurgeMark of latest
	clients, users map[string]purgeMatch
	// senders is like clients, keyed by session.SenderOf. It identifies the messages of anonymous
	// clients, which have no author.
	senders  map[uint64]purgeMatch
	tenants  map[tenant.ID]purgeMatch
	networks map[netip.Prefix]purgeMatch
	lengths  []int // distinct prefix lengths in networks

	mu      sync.Mutex
	authors map[string]purgeMatch // cache, because decoding is slow; emptied at maxPurgeAuthors
}

const maxPurgeAuthors = 4096

// purgeMatch summarizes the purges that match a publisher. It is zero if there are none.
type purgeMatch struct {
	found  bool
	number uint64 // highest Ban.PurgeNumber
	until  int64  // node time in milliseconds at which the last ban with Purge ends
}

func (m purgeMatch) merge(other purgeMatch) purgeMatch {
	return purgeMatch{m.found || other.found, max(m.number, other.number), max(m.until, other.until)}
}

// newPurgeList returns nil if none of the bans has a purge.
func newPurgeList(all []ban.Ban) *purgeList {
	l := &purgeList{
		clients: map[string]purgeMatch{}, users: map[string]purgeMatch{}, senders: map[uint64]purgeMatch{},
		tenants: map[tenant.ID]purgeMatch{}, networks: map[netip.Prefix]purgeMatch{}, authors: map[string]purgeMatch{},
	}
	for _, entry := range all {
		m := purgeMatch{found: true, number: entry.PurgeNumber}
		if entry.Purge {
			m.until = cmp.Or(entry.Until, math.MaxInt64)
		}
		switch {
		case !entry.Purge && entry.PurgeNumber == 0:
		case entry.Client != "":
			l.clients[entry.Client], l.senders[session.SenderOf(entry.Client)] = m, m
		case entry.User != "":
			l.users[entry.User] = m
		case entry.Tenant != "":
			l.tenants[entry.Tenant] = m
		default:
			l.networks[entry.Network] = m
			if !slices.Contains(l.lengths, entry.Network.Bits()) {
				l.lengths = append(l.lengths, entry.Network.Bits())
			}
		}
		l.latest = max(l.latest, entry.PurgeNumber)
	}
	if len(l.clients)+len(l.users)+len(l.tenants)+len(l.networks) == 0 {
		return nil
	}
	l.mark = message.PurgeMark(l.latest)
	return l
}

// match returns the purges of a publisher. identity is its author without a purge mark.
func (l *purgeList) match(b *Broker, identity string, sender uint64) purgeMatch {
	if identity == "" {
		return l.senders[sender]
	}
	l.mu.Lock()
	m, known := l.authors[identity]
	l.mu.Unlock()
	if known {
		return m
	}
	if id, user, address := access.DescribeAuthor(identity); !b.isOwnClient(id) {
		t, _ := tenant.Split(id)
		m = l.clients[id].merge(l.users[user]).merge(l.tenants[t])
		for _, bits := range l.lengths {
			if network, err := address.Prefix(bits); err == nil && address.IsValid() {
				m = m.merge(l.networks[network])
			}
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.authors) >= maxPurgeAuthors {
		clear(l.authors)
	}
	l.authors[identity] = m
	return m
}

// currentPurges returns nil if there are no purges.
func (ac *AccessControl) currentPurges() *purgeList {
	if l := ac.bans.Load(); l != nil {
		return l.purges
	}
	return nil
}

// markedAuthor is the author for a publisher's new messages.
type markedAuthor struct {
	text   string
	latest uint64 // purgeList.latest when text was computed
	banned bool   // a ban with Purge was in force
}

// isCurrent reports whether a can still be used. Both a and l may be nil.
func (a *markedAuthor) isCurrent(l *purgeList) bool {
	return a != nil && !a.banned && (l == nil || l.latest == a.latest)
}

// markAuthor adds a purge mark to identity if its purges are all over. l may be nil.
func (l *purgeList) markAuthor(b *Broker, identity string, sender uint64) markedAuthor {
	if l == nil {
		return markedAuthor{text: identity}
	}
	m := l.match(b, identity, sender)
	if !m.found || b.clock.Now() < m.until {
		return markedAuthor{text: identity, latest: l.latest, banned: m.found}
	}
	return markedAuthor{text: l.mark + identity, latest: l.latest}
}

// MarkAuthor returns the Message.Author for a new message, which exempts it from the purges of
// ended bans. identity is the encoded publisher or "", and sender is the Message.Sender. It is safe
// for concurrent use.
func (ac *AccessControl) MarkAuthor(identity string, sender uint64) string {
	return ac.currentPurges().markAuthor(ac.b, identity, sender).text
}

// isPurged reports whether m was published before the end of a ban with Purge of its publisher.
func (ac *AccessControl) isPurged(m *message.Message) bool { return ac.isPurgedBy(ac.bans.Load(), m) }

func (ac *AccessControl) isPurgedBy(l *banList, m *message.Message) bool {
	if l == nil || l.purges == nil {
		return false
	}
	identity, after, marked := message.SplitAuthor(m.Author)
	switch purge := l.purges.match(ac.b, identity, m.Sender); {
	case !purge.found:
		return false
	case marked:
		return after < purge.number
	case m.QoS == 0 && !m.Retain: // such a message has no author that could be marked
		return ac.b.clock.Now() < purge.until
	}
	return true
}

// purgeCommitTimeout limits awaitPurge, so that a shard without a quorum cannot delay other bans.
const purgeCommitTimeout = 2 * time.Second

// awaitPurge waits until the deletions of a purge are stored.
func (ac *AccessControl) awaitPurge() {
	ctx, cancel := context.WithTimeout(context.Background(), purgeCommitTimeout)
	defer cancel()
	_ = ac.b.Shards.waitForCommits(ctx) // the node that next loads the data repeats the purge
}

// purgeRetained deletes this node's retained messages for which isPurged is true.
func (ac *AccessControl) purgeRetained() {
	if n := ac.b.Retained.store.RemoveIf(ac.isPurged); n > 0 {
		ac.b.flushState()
		ac.b.o.Log.Info("deleted the retained messages of banned clients", "messages", n)
	}
}

// purgeSessions drops the undelivered messages for which isPurged is true from the sessions that
// this node serves. It must not be called on an event loop.
func (ac *AccessControl) purgeSessions() {
	b := ac.b
	l := ac.bans.Load()
	if l == nil || l.purges == nil {
		return
	}
	b.Shards.loader.mu.Lock()
	for _, r := range b.Shards.loader.shards {
		if r != nil {
			r.purges = append(r.purges, l)
		}
	}
	b.Shards.loader.mu.Unlock()
	ac.dropQueued(allShards, func(m *message.Message) bool { return ac.isPurgedBy(l, m) })
}

// dropPurged drops the messages of c that the bans in l purge, and reports whether there were any.
// l may be nil. The caller must hold c.mu.
func (ac *AccessControl) dropPurged(c *Client, l *banList) bool {
	return l != nil && c.sess.DropUnauthorized(func(m *message.Message) bool { return !ac.isPurgedBy(l, m) }) > 0
}
