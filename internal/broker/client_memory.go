package broker

import (
	"cmp"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/memory"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Clients that each stay within their own limits can together still exhaust the node's memory. The
// broker reads the heap size after each garbage collection, so the message path does no accounting.
//
// Under memory pressure, the node pages out messages, and closes connections with large buffers.
// Close to the limit, it refuses new work for persistent sessions. It never drops the messages of a
// persistent session, or ends such a session, to free memory.

const (
	// minReclaimBytes exempts small connections: none is closed to free less than this.
	minReclaimBytes = 64 << 10
	// maxOrdinaryInput is the largest input buffer that backpressure can leave with a well-behaved
	// publisher: one read, in a buffer that has doubled.
	maxOrdinaryInput = 2 * netpoll.MaxRead
	// subscriptionBytes is the estimated memory use of a subscription, excluding its filter.
	subscriptionBytes = 200
	// maxLoggedReclaims is the number of clients that each reclaim pass names in the log.
	maxLoggedReclaims = 5
	// reclaimBackoff is the pause after a reclaim pass that could not free enough.
	reclaimBackoff = 10 * time.Second
	// sessionBytes is the estimated memory use of an idle session and its connection.
	sessionBytes = 1 << 10
)

// watchMemory checks the heap size after each garbage collection, and reclaims memory if the heap
// is too large. watchMemory returns when stop is closed.
func (b *Broker) watchMemory(stop <-chan struct{}) {
	collected := memory.Collections(stop)
	limit := b.o.MemoryLimit
	var next time.Time
	for {
		// A node that refuses work allocates little, so the next garbage collection may be far off.
		// Force one periodically, to notice when memory has been freed.
		var recheck <-chan time.Time
		if b.isMemoryFull.Load() {
			recheck = time.After(reclaimBackoff)
		}
		select {
		case <-stop:
			return
		case <-recheck:
			runtime.GC()
			continue
		case <-collected:
		}
		inUse := b.o.MemoryInUse()
		excess, isFull := inUse-limit/4*3, inUse > limit/8*7
		b.setMemoryPressure(excess)
		if excess > 0 && (time.Now().After(next) || isFull && !b.isMemoryFull.Load()) {
			if b.reclaim(excess+limit/16, isFull) {
				runtime.GC() // a finished collection triggers the next heap check
				continue
			}
			next = time.Now().Add(reclaimBackoff)
			b.o.Log.Warn("memory usage is high, and no cache or buffer is left to free", "in_use", inUse, "limit", limit, "refusing", isFull)
		}
		b.isMemoryFull.Store(isFull)
	}
}

// setMemoryPressure limits optional uses of memory. excess is the use above the threshold of memory
// pressure in bytes, and is negative below it.
func (b *Broker) setMemoryPressure(excess int64) {
	margin := b.o.MemoryLimit / 16
	b.memoryPressure.Store(excess > 0)
	// Bursts may use half of the memory that is left below the threshold. The other half is for the
	// messages themselves.
	b.burstMemory.Store(-excess / 2)
	b.Tenants.retainedBudget.Store(b.Tenants.retainedMemory() - excess - margin)
	if excess > 0 {
		b.readAhead.Store(min(b.o.ReadAhead, lowMemoryReadAhead))
	} else if excess <= -margin {
		b.readAhead.Store(b.o.ReadAhead)
		b.Tenants.heaviest.Store(nil)
	}
}

// MemoryRefusal says which messages a node refuses for its persistent sessions, for lack of memory.
type MemoryRefusal struct {
	IsFull bool      // messages of all tenants are refused
	Tenant tenant.ID // if not "", this tenant's messages are refused
}

// Includes reports whether messages on a global topic name are refused. r may be nil.
func (r *MemoryRefusal) Includes(name []byte) bool {
	return r != nil && (r.IsFull || r.Tenant != "" && r.Tenant.OwnsBytes(name))
}

// MemoryRefusal returns nil if the node refuses no message. It is safe for concurrent use.
func (b *Broker) MemoryRefusal() *MemoryRefusal {
	if b.isMemoryFull.Load() {
		return &MemoryRefusal{IsFull: true}
	}
	if t := b.Tenants.heaviest.Load(); t != nil && *t != "" {
		return &MemoryRefusal{Tenant: *t}
	}
	return nil
}

// ErrMemoryFull rejects a message, a persistent session or a subscription while a node's memory is
// full. Nothing was stored.
var ErrMemoryFull = &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: "the server is out of memory for persistent sessions; raise node.memory_limit"}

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

// connectionMemory is the memory that closing one connection frees, in bytes.
type connectionMemory struct {
	clientID string
	// If total is not 0, either connection or tracker is set.
	connection *Connection
	tracker    *connectionTracker // a socket whose session is not on this node
	parts      [5]int             // per category, in the order of memoryUseNames
	total      int
	input      int // size of the input buffer, which is part of total
}

// isWorthClosing reports whether the connection uses enough memory to be closed for it. An ordinary
// input buffer counts only if memory is full, because publishers that wait stay connected.
func (m *connectionMemory) isWorthClosing(isFull bool) bool {
	if !isFull && m.input <= maxOrdinaryInput {
		return m.total-m.input >= minReclaimBytes
	}
	return m.total >= minReclaimBytes
}

var memoryUseNames = [...]string{"outbound buffer", "partial inbound packet or topic aliases", "unacknowledged messages", "queued messages", "subscriptions"}

// reclaim tries to free excess bytes, and keeps the tenant that uses the most from growing. It
// reports whether it has freed enough for another measurement to be worthwhile.
func (b *Broker) reclaim(excess int64, isFull bool) bool {
	var pagedOut int64
	var large []connectionMemory
	tenants := map[tenant.ID]int64{}
	b.clients.each(func(c *Client) {
		c.mu.Lock()
		defer c.mu.Unlock()
		pagedOut += int64(c.sess.PageOut())
		use, kept := c.measureMemory()
		tenants[c.tenant()] += int64(sessionBytes + use.total + kept)
		if use.isWorthClosing(isFull) {
			large = append(large, use)
		}
	})
	b.sockets.each(func(k *connectionTracker) {
		use := k.measureMemory()
		t, _ := tenant.Split(k.clientID)
		tenants[t] += int64(use.total)
		if use.isWorthClosing(isFull) {
			large = append(large, use)
		}
	})
	b.findHeaviestTenant(tenants)
	if pagedOut >= b.o.MemoryLimit/64 {
		return true
	}
	slices.SortFunc(large, func(x, y connectionMemory) int { return cmp.Compare(y.total, x.total) })
	for i := 0; i < len(large) && excess > 0; i++ {
		use := &large[i]
		largest := slices.Index(use.parts[:], slices.Max(use.parts[:]))
		if i < maxLoggedReclaims {
			b.o.Log.Warn("memory usage is high; closing a connection", "client", use.clientID, "bytes", use.total, "for", memoryUseNames[largest])
		}
		why := ReclaimedOutput + Counter(largest)
		if c := use.connection; c != nil {
			c.do(func(t *netpoll.Turn) { c.evict(b.worker(t), why) })
		} else {
			use.tracker.socket.Loop().Do(func(t *netpoll.Turn) { use.tracker.evict(b.worker(t), why) })
		}
		excess -= int64(use.total)
	}
	return len(large) > 0
}

// findHeaviestTenant sets Tenants.heaviest. use holds the memory of each tenant's sessions, to
// which it adds retained messages and queues.
func (b *Broker) findHeaviestTenant(use map[tenant.ID]int64) {
	use[""] += memoryOf(b.Retained.store.UsageOf(""))
	for t, retained := range b.Retained.store.UsageByTenant() {
		if t != "" {
			use[t] += memoryOf(retained)
		}
	}
	if b.queues != nil {
		for t, bytes := range b.queues.MemoryByTenant() {
			use[t] += bytes
		}
	}
	heaviest := slices.MaxFunc(slices.Sorted(maps.Keys(use)), func(x, y tenant.ID) int { return cmp.Compare(use[x], use[y]) })
	if use[heaviest] < b.o.MemoryLimit/8 { // too little to have caused the pressure
		heaviest = ""
	}
	if heaviest != "" && !b.Tenants.isHeaviest(heaviest) {
		b.o.Log.Warn("memory usage is high; refusing new sessions, subscriptions and stored messages of a tenant", "tenant", heaviest, "bytes", use[heaviest])
	}
	b.Tenants.heaviest.Store(&heaviest)
}

// measureMemory returns the memory that closing the client's connection would free, and the number
// of bytes that the session would still use afterwards. The caller must hold c.mu.
func (c *Client) measureMemory() (use connectionMemory, kept int) {
	use.clientID, use.connection = c.id(), c.activeConn
	waiting, inflight := c.sess.Footprint()
	filters := c.sess.FilterBytes() + c.sess.Subscriptions()*subscriptionBytes
	connection := c.activeConn
	if connection != nil {
		use.input = connection.conn.InputBufferSize()
		use.parts = [5]int{connection.conn.Buffered() + c.rewindBytes(), use.input + c.sess.AliasBytes()}
	}
	if connection != nil && c.sess.ExpiryInterval() == 0 {
		use.parts[2], use.parts[3], use.parts[4] = inflight, waiting, filters
	} else {
		kept = inflight + waiting + filters
	}
	if will := c.sess.Will(); will != nil {
		kept += len(will.Topic) + len(will.Payload) + len(will.Props)
	}
	for _, n := range use.parts {
		use.total += n
	}
	return use, kept
}

// measureMemory returns the memory that closing the socket would free. The result is empty if the
// socket is attached to a session on this node, because Client.measureMemory counts it then. It is
// safe for concurrent use.
func (k *connectionTracker) measureMemory() connectionMemory {
	output, input, held := k.socket.Buffered(), k.socket.InputBufferSize(), int(k.heldBytes.Load())
	total := output + input + held
	if total == 0 || k.isAttachedHere() {
		return connectionMemory{}
	}
	return connectionMemory{clientID: k.clientID, tracker: k, parts: [5]int{output, input + held}, total: total, input: input}
}

func (k *connectionTracker) isAttachedHere() bool {
	if client := k.b.clients.find(k.clientID); client != nil {
		c := client.connection()
		return c != nil && c.conn == k.socket
	}
	return false
}

// evict is like Connection.evict for a socket whose session is not on this node.
func (k *connectionTracker) evict(w *Worker, why Counter) {
	if k.socket.Handler() != nil && !k.IsLeaving() && !k.isAttachedHere() {
		k.ensurePublisher(w).evict(w, why)
	}
}

// evict closes the connection with Quota exceeded (0x97) to free memory.
func (c *Connection) evict(w *Worker, why Counter) {
	if c.state != connLive {
		return
	}
	w.Count(why, 1)
	c.Log(slog.LevelInfo, "connection closed to free memory")
	c.closeWithReason(w, mqtt.QuotaExceeded, "the server is low on memory", "")
	if c.conn.Buffered() > 0 {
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

// releaseInboundWindow frees the session's inbound window right after a read, if the window is
// small and empty. If acknowledgements are pending, the last of them frees it. A client that
// publishes only occasionally thus needs no timer, and the next client reuses the window while it
// is still in the CPU cache. All other windows are left to the connection's timer.
func (c *Connection) releaseInboundWindow(w *Worker) {
	if c.state != connLive {
		return
	}
	c.client.mu.Lock()
	needsTimer := !c.client.sess.ReleaseSmallInboundWindow()
	c.client.mu.Unlock()
	if needsTimer {
		c.noteWindowUse(w)
	}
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
