package broker

import (
	"cmp"
	"log/slog"
	"runtime"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/memory"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Every client stays within its own limits, and many of them together may still hold more than
// there is. So there is a budget for all. Nothing is counted while messages pass: the garbage
// collector knows what is in use, and only when that is too much are the clients looked at, one by
// one.
const (
	// greedyFrom is the number of bytes below which a client never pays for others.
	greedyFrom = 64 << 10
	// subscriptionBytes is what a subscription takes beside its filter.
	subscriptionBytes = 200
	// named is how many clients the log names each time.
	named = 5
	// unavailing is the pause after a look that found nobody to blame.
	unavailing = 10 * time.Second
)

// watchMemory looks at the memory in use whenever that was counted. stop ends it.
func (b *Broker) watchMemory(stop <-chan struct{}) {
	collected := memory.Collections(stop)
	var next time.Time
	for {
		select {
		case <-stop:
			return
		case <-collected:
		}
		excess := b.o.MemoryInUse() - b.o.MemoryLimit/4*3
		b.short.Store(excess > 0)
		if excess <= 0 || time.Now().Before(next) {
			continue
		}
		if b.reclaim(excess+b.o.MemoryLimit/16) > 0 {
			runtime.GC() // and look again
			continue
		}
		next = time.Now().Add(unavailing)
		b.o.Log.Warn("memory is short, and no client holds much of it", "in_use", b.o.MemoryInUse(), "limit", b.o.MemoryLimit)
	}
}

// strangerBytes is what a connection that is nobody's yet may hold while memory is short: a CONNECT
// that is not out of the ordinary.
const strangerBytes = 4 << 10

var errShort = &mqtt.Error{Code: mqtt.ServerBusy, Reason: "the server is short of memory"}

// holdsTooMuch tells whether a link holds more of an unfinished packet than there is room for. Only
// clients are looked at one by one when memory is short; who is none yet is not let grow then, and
// ends after the time for CONNECT anyway.
func (c *Connection) holdsTooMuch(bytes int) bool {
	return (c.state == linkNew || c.state == linkAuth) && bytes > strangerBytes && c.b.short.Load()
}

// memoryUse is what a client has in memory, in bytes.
type memoryUse struct {
	c     *Client
	parts [5]int // by what pays for it, as the counts from ReclaimedOutput on
	total int
}

var memoryUseNames = [...]string{"unread output", "an unfinished packet", "unacknowledged messages", "waiting messages", "subscriptions"}

// reclaim takes about excess bytes from the clients that hold most, and gives the number of those
// who paid.
func (b *Broker) reclaim(excess int64) (paid int) {
	var all []memoryUse
	b.clients.each(func(c *Client) {
		if h := memoryUseOf(c); h.total >= greedyFrom {
			all = append(all, h)
		}
	})
	slices.SortFunc(all, func(x, y memoryUse) int { return cmp.Compare(y.total, x.total) })
	for i := range all {
		if excess <= 0 {
			break
		}
		h := &all[i]
		most := 0
		for k := range h.parts {
			if h.parts[k] > h.parts[most] {
				most = k
			}
		}
		if i < named {
			b.o.Log.Warn("memory is short: the client that holds most of it pays", "client", h.c.id(), "bytes", h.total, "for", memoryUseNames[most])
		}
		if ReclaimedOutput+Counter(most) == ReclaimedWaiting {
			h.parts[most] /= 2 // what came later stays, unless this is not enough
			b.shed(h.c, h.parts[most])
		} else {
			b.evict(h.c, ReclaimedOutput+Counter(most))
		}
		excess -= int64(h.parts[most])
		paid++
	}
	return paid
}

func memoryUseOf(c *Client) memoryUse {
	h := memoryUse{c: c}
	c.mu.Lock()
	defer c.mu.Unlock()
	waiting, inflight := c.sess.Footprint()
	if l := c.link; l != nil {
		filters := c.sess.FilterBytes() + c.sess.Subscriptions()*subscriptionBytes
		h.parts = [5]int{l.conn.Backlog() + c.rewindBytes(), l.conn.Unused(), inflight, waiting, filters}
	} else {
		h.parts[3] = waiting // the rest must stay while the client is away
	}
	for _, n := range h.parts {
		h.total += n
	}
	return h
}

// shed drops messages that wait for a client.
func (b *Broker) shed(c *Client, bytes int) {
	b.poller.Turn(func(t *netpoll.Turn) {
		w := b.worker(t)
		c.mu.Lock()
		n := c.sess.Shed(bytes)
		if n > 0 {
			w.lost(c, nil, session.NoRoom, n)
		}
		c.mu.Unlock()
		w.MarkDirty()
		w.Count(ReclaimedWaiting, 1)
		w.Count(DroppedQueueFull, n)
	})
}

// evict ends the connection of a client. Its session stays, unless it is for its subscriptions.
func (b *Broker) evict(c *Client, why Counter) {
	if l := c.connection(); l != nil {
		l.do(func(t *netpoll.Turn) { l.evict(l.b.worker(t), why) })
	}
}

// evict ends the connection, as memory is short.
func (c *Connection) evict(w *Worker, why Counter) {
	if c.state != linkLive {
		return
	}
	w.Count(why, 1)
	if why == ReclaimedFilters {
		c.end = session.Removed
	}
	c.Log(slog.LevelInfo, "connection closed, as memory is short")
	c.quit(w, mqtt.QuotaExceeded, "the server is short of memory", "")
	if c.conn.Backlog() > 0 {
		c.conn.Abort() // it does not read
	}
	c.detach(w)
}
