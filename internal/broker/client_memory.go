package broker

import (
	"cmp"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/memory"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Clients that each stay within their own limits can together still exhaust the node's memory, so
// there is also a node-wide limit. That limit adds no accounting to the message path. The broker
// reads the heap size after each garbage collection, and measures individual clients only when the
// heap is too large.
const (
	// minReclaimBytes exempts small clients: memory is never reclaimed from a client that uses
	// fewer bytes than this.
	minReclaimBytes = 64 << 10
	// subscriptionBytes is the estimated memory use of a subscription, excluding its filter.
	subscriptionBytes = 200
	// maxLoggedReclaims is the number of clients that each reclaim pass names in the log.
	maxLoggedReclaims = 5
	// reclaimBackoff is the pause after a reclaim pass that found no client to reclaim memory from.
	reclaimBackoff = 10 * time.Second
	// sessionBytes is the estimated memory use of an idle session and its connection.
	sessionBytes = 1 << 10
	// minDeletedBytes is the least memory for which a session of the heaviest tenant is deleted.
	minDeletedBytes = 16 << 10
	// negligibleDivisor divides the memory limit. Tenants that use less than that together cannot
	// have caused memory pressure.
	negligibleDivisor = 8
)

// watchMemory checks the heap size after each garbage collection and reclaims memory from clients
// if the heap is too large. watchMemory returns when stop is closed.
func (b *Broker) watchMemory(stop <-chan struct{}) {
	collected := memory.Collections(stop)
	limit := b.o.MemoryLimit
	var next time.Time
	for wasCritical := false; ; {
		select {
		case <-stop:
			return
		case <-collected:
		}
		inUse := b.o.MemoryInUse()
		excess, isCritical := inUse-limit/4*3, inUse > limit/8*7
		b.memoryPressure.Store(excess > 0)
		b.burstMemory.Store(-excess / 2) // the other half is for the messages themselves
		// Retained messages stop growing before they would cause any drop.
		b.Tenants.retainedBudget.Store(b.Tenants.retainedMemory() - excess - limit/16)
		if excess <= -limit/16 {
			b.Tenants.heaviest.Store(nil)
		}
		if excess <= 0 || time.Now().Before(next) && isCritical == wasCritical {
			continue
		}
		if b.reclaim(excess+limit/16, isCritical) > 0 {
			runtime.GC() // a finished collection triggers the next heap check
			continue
		}
		next, wasCritical = time.Now().Add(reclaimBackoff), isCritical
		b.o.Log.Warn("memory usage is high, but no single client uses enough memory to be worth reclaiming", "in_use", inUse, "limit", limit)
	}
}

// maxUnauthenticatedBytes is the maximum input that an unauthenticated connection may buffer while
// the node is under memory pressure. It is enough for a typical CONNECT.
const maxUnauthenticatedBytes = 4 << 10

var errLowMemory = &mqtt.Error{Code: mqtt.ServerBusy, Reason: "the server is low on memory"}

// exceedsUnauthenticatedLimit reports whether the node is under memory pressure and an
// unauthenticated connection has buffered more than maxUnauthenticatedBytes. These connections need
// their own limit because Broker.reclaim only finds registered clients. The CONNECT timeout bounds
// how long they hold their memory.
func (c *Connection) exceedsUnauthenticatedLimit(bytes int) bool {
	return (c.state == connNew || c.state == connAuth) && bytes > maxUnauthenticatedBytes && c.b.memoryPressure.Load()
}

// memoryUse is the memory used by one client, in bytes.
type memoryUse struct {
	c     *Client
	parts [5]int // bytes per category, in the order of memoryUseNames
	total int
	// kept is memory that is freed only with the session: its will and, while the client is
	// offline, its subscriptions and in-flight messages.
	kept int
}

// queuedPart is the index of the queued messages in memoryUse.parts.
const queuedPart = 3

var memoryUseNames = [...]string{"outbound buffer", "partial inbound packet or topic aliases", "unacknowledged messages", "queued messages", "subscriptions"}

// tenantMemory is the memory used by one tenant, or by the clients outside all tenants.
type tenantMemory struct {
	tenant tenant.ID
	total  int64       // bytes, including retained messages, queues and idle sessions
	large  []memoryUse // clients with at least minReclaimBytes
	small  []memoryUse // the queued messages of a tenant's other clients
	bulky  []memoryUse // a tenant's sessions that keep at least minDeletedBytes
}

// measureMemory returns the memory use of the tenants, heaviest first. The result is never empty.
func (b *Broker) measureMemory() []*tenantMemory {
	all := map[tenant.ID]*tenantMemory{}
	of := func(t tenant.ID) *tenantMemory {
		if all[t] == nil {
			all[t] = &tenantMemory{tenant: t, total: memoryOf(b.Retained.store.UsageOf(t))}
		}
		return all[t]
	}
	of("")
	for t := range b.Retained.store.UsageByTenant() {
		of(t)
	}
	if b.queues != nil {
		for t, bytes := range b.queues.MemoryByTenant() {
			of(t).total += bytes
		}
	}
	b.clients.each(func(c *Client) {
		m, use := of(c.tenant()), memoryUseOf(c)
		m.total += int64(sessionBytes + use.total + use.kept)
		if use.kept >= minDeletedBytes && m.tenant != "" {
			m.bulky = append(m.bulky, use)
		}
		queued := use.parts[queuedPart]
		switch {
		case use.total >= minReclaimBytes:
			m.large = append(m.large, use)
		case queued > 0 && m.tenant != "":
			m.small = append(m.small, memoryUse{c: c, parts: [5]int{queuedPart: queued}, total: queued})
		}
	})
	return slices.SortedFunc(maps.Values(all), func(x, y *tenantMemory) int {
		return cmp.Or(cmp.Compare(y.total, x.total), cmp.Compare(x.tenant, y.tenant))
	})
}

// reclaim frees about excess bytes from the tenant that uses the most, and keeps that tenant from
// growing. If it has nothing to reclaim, the next tenant is affected only if isCritical is true.
// reclaim returns the number of clients affected.
func (b *Broker) reclaim(excess int64, isCritical bool) (paid int) {
	tenants := b.measureMemory()
	hasTenants := len(tenants) > 1
	tenants = b.dropNegligible(tenants)
	heaviest := tenants[0]
	if !b.Tenants.isHeaviest(heaviest.tenant) && heaviest.tenant != "" {
		b.o.Log.Warn("memory usage is high; refusing new sessions, subscriptions and retained messages of a tenant", "tenant", heaviest.tenant, "bytes", heaviest.total)
	}
	b.Tenants.heaviest.Store(new(heaviest.tenant))
	for _, m := range tenants {
		if hasTenants && m.total < b.o.MemoryLimit/negligibleDivisor && m.tenant == "" {
			continue // backends hold the messages of all tenants
		}
		if m.total >= b.o.MemoryLimit/16 { // many small queues can add up
			m.large = append(m.large, m.small...)
		}
		if len(m.large) > 0 || !isCritical {
			return b.reclaimFrom(m.large, excess)
		}
		if len(m.bulky) > 0 {
			return b.deleteBulkySessions(m, excess)
		}
	}
	return 0
}

// dropNegligible removes the lightest tenants from a result of measureMemory, as long as their sum
// is negligible. It keeps the clients outside all tenants.
func (b *Broker) dropNegligible(tenants []*tenantMemory) []*tenantMemory {
	sum := int64(0)
	for i, m := range slices.Backward(tenants) {
		sum += m.total
		if sum < b.o.MemoryLimit/negligibleDivisor && m.tenant != "" {
			tenants[i] = nil
		}
	}
	return slices.DeleteFunc(tenants, func(m *tenantMemory) bool { return m == nil })
}

// deleteBulkySessions frees about excess bytes by deleting a tenant's largest sessions, and
// returns their number.
func (b *Broker) deleteBulkySessions(m *tenantMemory, excess int64) (count int) {
	slices.SortFunc(m.bulky, func(x, y memoryUse) int { return cmp.Compare(y.kept, x.kept) })
	for ; count < len(m.bulky) && excess > 0; count++ {
		use := &m.bulky[count]
		if use.c.connection() != nil {
			b.evict(use.c, ReclaimedFilters)
		} else {
			b.disconnectOffline(use.c, true)
		}
		excess -= int64(use.kept)
	}
	b.o.Log.Warn("memory is almost exhausted; deleting the largest sessions of a tenant", "tenant", m.tenant, "sessions", count)
	return count
}

// reclaimFrom implements reclaim. It drops the queued messages of the clients that use the most, or
// disconnects those clients.
func (b *Broker) reclaimFrom(all []memoryUse, excess int64) (paid int) {
	slices.SortFunc(all, func(x, y memoryUse) int { return cmp.Compare(y.total, x.total) })
	paid = b.shedBursts(all, excess)
	if paid > 0 {
		return paid
	}
	for i := range all {
		if excess <= 0 {
			break
		}
		h := &all[i]
		limit := 0
		for k := range h.parts {
			if h.parts[k] > h.parts[limit] {
				limit = k
			}
		}
		if i < maxLoggedReclaims {
			b.o.Log.Warn("memory usage is high; reclaiming memory from client", "client", h.c.id(), "bytes", h.total, "for", memoryUseNames[limit])
		}
		if ReclaimedOutput+Counter(limit) == ReclaimedWaiting {
			// Drop only the older half of the queue; a later pass drops more if needed.
			h.parts[limit] /= 2
			b.shed(h.c, h.parts[limit])
		} else {
			b.evict(h.c, ReclaimedOutput+Counter(limit))
		}
		excess -= int64(h.parts[limit])
		paid++
	}
	return paid
}

// shedBursts frees memory by dropping messages from session queues that a burst of messages has
// pushed over their normal limit. The excess argument is the approximate number of bytes to free.
// shedBursts returns the number of clients affected. Broker.reclaim tries shedBursts first, so that
// sessions within their limits are affected last.
func (b *Broker) shedBursts(all []memoryUse, excess int64) (clients int) {
	for i := 0; i < len(all) && excess > 0; i++ {
		b.poller.Turn(func(t *netpoll.Turn) {
			w, c := b.worker(t), all[i].c
			c.mu.Lock()
			freed := c.sess.ShedBurst()
			c.mu.Unlock()
			if freed > 0 {
				clients, excess = clients+1, excess-int64(freed)
				w.MarkDirty()
				w.Count(ReclaimedWaiting, 1)
			}
		})
	}
	if clients > 0 {
		b.o.Log.Warn("memory usage is high; dropping messages from client queues that exceed limits.max_queued_messages", "clients", clients)
	}
	return clients
}

func memoryUseOf(c *Client) memoryUse {
	h := memoryUse{c: c}
	c.mu.Lock()
	defer c.mu.Unlock()
	waiting, inflight := c.sess.Footprint()
	filters := c.sess.FilterBytes() + c.sess.Subscriptions()*subscriptionBytes
	if connection := c.activeConn; connection != nil {
		h.parts = [5]int{connection.conn.Backlog() + c.rewindBytes(), connection.conn.InputBufferSize() + c.sess.AliasBytes(), inflight, waiting, filters}
	} else {
		h.parts[queuedPart] = waiting // nothing else can be reclaimed from an offline client
		h.kept = filters + inflight
	}
	if will := c.sess.Will(); will != nil {
		h.kept += len(will.Topic) + len(will.Payload) + len(will.Props)
	}
	for _, n := range h.parts {
		h.total += n
	}
	return h
}

// shed frees the given number of bytes by dropping the oldest messages in a client's session queue.
// The session reports each message as dropped.
func (b *Broker) shed(c *Client, bytes int) {
	b.poller.Turn(func(t *netpoll.Turn) {
		w := b.worker(t)
		c.mu.Lock()
		c.sess.Shed(bytes)
		c.mu.Unlock()
		w.MarkDirty()
		w.Count(ReclaimedWaiting, 1)
	})
}

// evict disconnects a client to free memory. If subscriptions are the client's largest use of
// memory, the session is deleted too.
func (b *Broker) evict(c *Client, why Counter) {
	if connection := c.connection(); connection != nil {
		connection.do(func(t *netpoll.Turn) { connection.evict(connection.b.worker(t), why) })
	}
}

// evict closes the connection with Quota exceeded (0x97) to free memory.
func (c *Connection) evict(w *Worker, why Counter) {
	if c.state != connLive {
		return
	}
	w.Count(why, 1)
	if why == ReclaimedFilters {
		c.end = session.Removed
	}
	c.Log(slog.LevelInfo, "connection closed to free memory")
	c.closeWithReason(w, mqtt.QuotaExceeded, "the server is low on memory", "")
	if c.conn.Backlog() > 0 {
		c.conn.Abort() // the client is not reading, so discard its buffered output
	}
	c.detach(w)
}

// windowIdleTime is how long a client must be quiet before its empty windows are freed.
const windowIdleTime = time.Second

// noteWindowUse makes the connection's timer fire soon, to free the session's windows.
func (c *Connection) noteWindowUse(w *Worker) {
	client := c.client
	if client.hasFlag(holdsWindows) {
		return
	}
	client.mu.Lock()
	client.setFlag(holdsWindows, true)
	client.mu.Unlock()
	c.resetTimer(w.turn, c.keepAliveTimeout())
}

func (c *Connection) releaseIdleWindows(t *netpoll.Turn) {
	client := c.client
	if !client.hasFlag(holdsWindows) || c.quietTime(t) < windowIdleTime.Milliseconds() {
		return
	}
	client.mu.Lock()
	defer client.mu.Unlock()
	client.sess.ReleaseIdleWindows()
	client.setFlag(holdsWindows, client.sess.Unanswered() > 0)
}
