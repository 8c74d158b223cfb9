package listener

import (
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// UnauthenticatedConns limits the number of connections on a port that have not authenticated yet,
// like MaxStartups in sshd. A new connection is always admitted. At the limit, UnauthenticatedConns
// makes room by finding the source address with the most connections and closing its oldest one. A
// flood of idle connections therefore cannot lock clients out or exhaust memory and descriptors. It
// is safe for concurrent use.
type UnauthenticatedConns struct {
	limit   int // maximum number of unauthenticated connections
	reserve int // maximum number of authenticated connections exempt from eviction

	mu            sync.Mutex
	list          []unauthenticatedConn // guarded by mu; oldest first
	authenticated map[net.Conn]struct{} // guarded by mu
}

type unauthenticatedConn struct {
	conn net.Conn
	from netip.Addr
}

// NewUnauthenticatedConns returns a limiter. The parameter maximum is the maximum number of
// unauthenticated connections. The parameter reserve is the maximum number of authenticated
// connections that are exempt from that limit. Any further authenticated connections are treated as
// unauthenticated.
func NewUnauthenticatedConns(maximum, reserve int) *UnauthenticatedConns {
	return &UnauthenticatedConns{limit: maximum, reserve: reserve, authenticated: make(map[net.Conn]struct{})}
}

// Add registers a newly accepted connection. Until MarkAuthenticated is called for it, it may be
// closed to admit a newer one.
func (u *UnauthenticatedConns) Add(c net.Conn) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.list = append(u.list, unauthenticatedConn{c, fairshare.Origin(c.RemoteAddr())})
	if len(u.list) <= u.limit {
		return
	}
	i := fairshare.EvictionOrder(u.list, func(o unauthenticatedConn) netip.Addr { return o.from })[0]
	_ = u.list[i].conn.Close()
	u.list = slices.Delete(u.list, i, i+1)
}

// MarkAuthenticated exempts a connection from eviction, unless the maximum number of connections is
// already exempt. It reports whether the connection is exempt.
func (u *UnauthenticatedConns) MarkAuthenticated(c net.Conn) bool { return u.exempt(c, u.reserve) }

// MarkLowPriority is like MarkAuthenticated, but leaves half of the reserve to other connections.
func (u *UnauthenticatedConns) MarkLowPriority(c net.Conn) bool { return u.exempt(c, u.reserve/2) }

func (u *UnauthenticatedConns) exempt(c net.Conn, reserve int) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.authenticated) < reserve && u.removeUnauthenticated(c) {
		u.authenticated[c] = struct{}{}
	}
	_, isExempt := u.authenticated[c]
	return isExempt
}

// Remove unregisters a connection that has closed.
func (u *UnauthenticatedConns) Remove(c net.Conn) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.removeUnauthenticated(c)
	delete(u.authenticated, c)
}

// removeUnauthenticated removes c from the unauthenticated list and reports whether it was there.
// The caller must hold mu.
func (u *UnauthenticatedConns) removeUnauthenticated(c net.Conn) bool {
	for i, o := range u.list {
		if o.conn == c {
			u.list = append(u.list[:i], u.list[i+1:]...)
			return true
		}
	}
	return false
}
