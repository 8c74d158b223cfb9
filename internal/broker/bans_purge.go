package broker

import (
	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Each node carries out a purge on its own data when it learns of the ban, when it starts and when
// it takes over sessions. Retained messages are removed as if they had expired, so subscribers
// receive nothing and a newer message of another client is never cleared. While the ban lasts, a
// matching message that reaches the node later is withheld; see Broker.IsStillAuthorized.

// isPurged reports whether a ban with Purge is in force for the publisher of m.
func (b *Broker) isPurged(m *message.Message) bool { return b.isPurgedBy(b.bans.Load(), m) }

func (b *Broker) isPurgedBy(l *banList, m *message.Message) bool {
	if l == nil || l.purging == nil {
		return false
	}
	if m.Author == "" {
		return isInForce(l.purging.senders, m.Sender, b.clock.Now())
	}
	id, user, address := access.DescribeAuthor(m.Author)
	return l.purging.check(b, b.clock.Now(), id, user, address) != nil
}

// purgeRetained deletes this node's retained messages for which isPurged is true.
func (b *Broker) purgeRetained() {
	if n := b.retained.RemoveIf(b.isPurged); n > 0 {
		b.flushState()
		b.o.Log.Info("deleted the retained messages of banned clients", "messages", n)
	}
}

// purgeSessions drops the undelivered messages for which isPurged is true from the sessions that
// this node serves. It must not be called on an event loop.
func (b *Broker) purgeSessions() {
	l := b.bans.Load()
	if l == nil || l.purging == nil {
		return
	}
	b.loader.mu.Lock()
	for _, r := range b.loader.shards {
		if r != nil {
			r.purges = append(r.purges, l)
		}
	}
	b.loader.mu.Unlock()
	b.clients.each(func(c *Client) {
		if c.load() == 0 {
			return
		}
		b.poller.Turn(func(t *netpoll.Turn) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if !c.hasFlag(dead) && b.dropPurged(c, l) {
				b.worker(t).MarkDirty()
			}
		})
	})
}

// dropPurged drops the messages of c that the bans in l purge, and reports whether there were any.
// l may be nil. The caller must hold c.mu.
func (b *Broker) dropPurged(c *Client, l *banList) bool {
	return l != nil && c.sess.DropUnauthorized(func(m *message.Message) bool { return !b.isPurgedBy(l, m) }) > 0
}
