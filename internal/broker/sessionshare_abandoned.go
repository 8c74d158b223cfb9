package broker

import (
	"cmp"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

const (
	// abandonedAfter is how long a session must be offline before a short disk may end it.
	abandonedAfter = 7 * 24 * time.Hour
	// shortDiskPatience is how long the disk must be short before a round of sessions ends. In that
	// time the history gives way, and the space of the previous round is freed.
	shortDiskPatience = time.Minute
	// roundDivisor divides the size of a node's sessions, to give what one round frees.
	roundDivisor = 16
	// minAbandonedBytes is the size of the abandoned sessions below which ending them does not
	// help.
	minAbandonedBytes = 1 << 20
	// storedSessionBytes is the estimated disk space of a session without filters and messages.
	storedSessionBytes = 128
)

// abandonedSessions ends the sessions that have been offline for long, while the disk is short.
type abandonedSessions struct {
	shortSince int64 // on the node's clock; reset by each round, and 0 while the disk has room
	startedAt  int64 // stands in for a disconnect that was not recorded, as after an import
}

type offlineSession struct {
	c            *Client
	since, bytes int64
	hasMessages  bool
}

// offlineSince returns when a session that may be ended went offline, or 0 for any other session.
// The caller must hold c.mu.
func (a *abandonedSessions) offlineSince(c *Client) int64 {
	if d := c.durable; d != nil && c.activeConn == nil && !c.hasFlag(dead) && !d.mayReattach() && c.sess.Limits().IsExpiryAuto {
		return cmp.Or(d.lastSeen.At, a.startedAt)
	}
	return 0
}

// check ends a round of abandoned sessions if one is due. While the disk is short, it returns the
// session with messages that has been offline longest, and the time until it may be ended.
func (a *abandonedSessions) check(b *Broker, disk diskShare, now int64) (oldest string, left time.Duration) {
	a.startedAt = cmp.Or(a.startedAt, now)
	if !disk.IsShort {
		a.shortSince = 0
		return "", 0
	}
	a.shortSince = cmp.Or(a.shortSince, now)
	list, total := a.listOffline(b)
	if now-a.shortSince >= shortDiskPatience.Milliseconds() {
		a.shortSince = now
		list = a.endOldest(b, list, total/roundDivisor, now)
	}
	i := slices.IndexFunc(list, func(o offlineSession) bool { return o.hasMessages })
	if i < 0 || total < minAbandonedBytes {
		return "", 0
	}
	at := max(list[i].since+abandonedAfter.Milliseconds(), a.shortSince+shortDiskPatience.Milliseconds())
	return list[i].c.id(), time.Duration(at-now) * time.Millisecond
}

// listOffline returns the sessions for which offlineSince is not 0, oldest first, and their size.
func (a *abandonedSessions) listOffline(b *Broker) (list []offlineSession, total int64) {
	b.clients.each(func(c *Client) {
		if !c.hasFlag(isDurable) || c.hasFlag(online) || b.isOwnClient(c.id()) {
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if since := a.offlineSince(c); since != 0 {
			_, bytes := c.sess.Backlog()
			o := offlineSession{c, since, int64(storedSessionBytes + c.sess.FilterBytes() + bytes), c.load() > 0}
			list, total = append(list, o), total+o.bytes
		}
	})
	slices.SortFunc(list, func(x, y offlineSession) int {
		return cmp.Or(cmp.Compare(x.since, y.since), cmp.Compare(x.c.id(), y.c.id()))
	})
	return list, total
}

// endOldest ends abandoned sessions from the front of list, until they add up to the given size. It
// returns the rest of list.
func (a *abandonedSessions) endOldest(b *Broker, list []offlineSession, bytes, now int64) []offlineSession {
	count, available := 0, int64(0)
	for ; count < len(list) && now-list[count].since >= abandonedAfter.Milliseconds(); count++ {
		available += list[count].bytes
	}
	if available < minAbandonedBytes {
		return list
	}
	ended := 0
	for ; ended < count && bytes > 0 && !b.closing.Load(); ended++ {
		a.end(b, list[ended])
		bytes -= list[ended].bytes
	}
	b.o.Log.Warn("disk space is short; ended the sessions that have been offline longest", "sessions", ended, "oldest", list[0].c.id())
	return list[ended:]
}

// end deletes a session, unless its client has connected meanwhile.
func (a *abandonedSessions) end(b *Broker, o offlineSession) {
	c := o.c
	b.poller.Turn(func(t *netpoll.Turn) {
		w := b.worker(t)
		c.mu.Lock()
		isAbandoned := a.offlineSince(c) == o.since
		if isAbandoned {
			c.sess.ForceExpiry(t.Awake())
			c.durable.ensurePending().isAbandoned = true
		}
		c.mu.Unlock()
		if isAbandoned {
			w.deleteOffline(c)
		}
	})
}
