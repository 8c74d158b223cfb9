package admin

import (
	"crypto/tls"
	"net"
	"net/netip"
	"sync"
	"syscall"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/listener"
)

// The connections that the listener always accepts. They use file descriptors from the reserve for
// storage, so an operator gets in even if MQTT clients have used up theirs.
const (
	maxUnauthenticatedConns = 64 // connections without an authenticated request
	maxAuthenticatedConns   = 64 // connections with an authenticated request
)

const (
	// maxWaitingRequests limits both the requests that wait for a device, and the extra
	// connections.
	maxWaitingRequests = 20_000
	// memoryPerWaiting is the part of the node's memory limit that allows one of each. They use
	// about a quarter of it.
	memoryPerWaiting = 192 << 10
	maxKnownOrigins  = 1024
)

// connLimits limits the connections of the admin listener, and the requests that wait on them. It
// is safe for concurrent use.
//
// A back end opens a connection for each waiting request, often thousands at once, and before it
// writes to any. Beyond the base limits, the listener therefore accepts extra connections that have
// authenticated, or that come from an address that has. They share the descriptors of MQTT clients.
type connLimits struct {
	base          *listener.UnauthenticatedConns
	capacity      int
	maxDescriptor int // see vfs.ConnectionDescriptors

	mu      sync.Mutex
	origins map[netip.Addr]bool
	extra   map[net.Conn]extraConn
	held    shares // of the extra connections that have authenticated
	waiting shares
}

type extraConn struct {
	isHeld bool // it has authenticated
	tenant tenant.ID
}

// shares counts the uses of a resource by tenant. The tenants together get at most half of it, and
// each a twentieth.
type shares struct {
	total    int
	byTenant map[tenant.ID]int // "" counts the callers without a tenant
}

func (s *shares) take(t tenant.ID, capacity int) bool {
	if s.total >= capacity || t != "" && (s.byTenant[t] >= capacity/20 || s.total-s.byTenant[""] >= capacity/2) {
		return false
	}
	s.total++
	s.byTenant[t]++
	return true
}

func (s *shares) give(t tenant.ID) {
	s.total--
	if s.byTenant[t]--; s.byTenant[t] == 0 {
		delete(s.byTenant, t)
	}
}

// newConnLimits returns the limits for a node's memory limit in bytes, where 0 means none.
func newConnLimits(memoryLimit int64) *connLimits {
	l := &connLimits{
		base: listener.NewUnauthenticatedConns(maxUnauthenticatedConns, maxAuthenticatedConns), capacity: maxWaitingRequests,
		maxDescriptor: vfs.ConnectionDescriptors(), origins: map[netip.Addr]bool{}, extra: map[net.Conn]extraConn{},
		held: shares{byTenant: map[tenant.ID]int{}}, waiting: shares{byTenant: map[tenant.ID]int{}},
	}
	if memoryLimit > 0 {
		l.capacity = int(min(maxWaitingRequests, memoryLimit/memoryPerWaiting))
	}
	return l
}

// add registers a new connection. It may close an older one that has not authenticated.
func (l *connLimits) add(c net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.origins[fairshare.Origin(c.RemoteAddr())] && l.hasRoomFor(c) {
		l.extra[c] = extraConn{}
	} else {
		l.base.Add(c)
	}
}

// markIdle records that a connection has completed a request. If that had no valid token, the
// connection is like one from an unknown address.
func (l *connLimits) markIdle(c net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if known, isExtra := l.extra[c]; isExtra && !known.isHeld {
		delete(l.extra, c)
		l.base.Add(c)
	}
}

// markAuthenticated records that a connection has carried a request of who. It returns false if the
// connection may still be closed to make room for a new one.
func (l *connLimits) markAuthenticated(c net.Conn, who *caller) (isProtected bool) {
	t := who.anyTenant()
	l.mu.Lock()
	defer l.mu.Unlock()
	known, isExtra := l.extra[c]
	if known.isHeld || isExtra && l.hold(c, t) {
		return true
	}
	if isExtra { // the tenant has used its share
		delete(l.extra, c)
		l.base.Add(c)
	}
	if len(l.origins) >= maxKnownOrigins {
		clear(l.origins)
	}
	if t == "" {
		l.origins[fairshare.Origin(c.RemoteAddr())] = true
	}
	if t == "" && l.base.MarkAuthenticated(c) || t != "" && l.base.MarkLowPriority(c) {
		return true
	}
	if isProtected = l.hasRoomFor(c) && l.hold(c, t); isProtected {
		l.base.Remove(c)
	}
	return isProtected
}

// hold counts c as an extra connection of t, unless t has used its share. The caller must hold mu.
func (l *connLimits) hold(c net.Conn, t tenant.ID) bool {
	ok := l.held.take(t, l.capacity)
	if ok {
		l.extra[c] = extraConn{isHeld: true, tenant: t}
	}
	return ok
}

// hasRoomFor reports whether c may be an extra connection. The caller must hold mu.
func (l *connLimits) hasRoomFor(c net.Conn) (ok bool) {
	if secure, isTLS := c.(*tls.Conn); isTLS {
		c = secure.NetConn()
	}
	ok = len(l.extra) < l.capacity
	if socket, isSocket := c.(syscall.Conn); isSocket && ok && l.maxDescriptor > 0 {
		raw, err := socket.SyscallConn()
		// The system assigns the lowest free descriptor, so its number shows how many are in use.
		return err == nil && raw.Control(func(fd uintptr) { ok = int(fd) < l.maxDescriptor }) == nil && ok
	}
	return ok
}

// remove unregisters a connection that has closed.
func (l *connLimits) remove(c net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if known := l.extra[c]; known.isHeld {
		l.held.give(known.tenant)
	}
	delete(l.extra, c)
	l.base.Remove(c)
}

// beginWait reports whether another request of who may wait. If so, the caller must call endWait.
func (l *connLimits) beginWait(who *caller) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return who.isConnProtected && l.waiting.take(who.anyTenant(), l.capacity)
}

func (l *connLimits) endWait(who *caller) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting.give(who.anyTenant())
}
