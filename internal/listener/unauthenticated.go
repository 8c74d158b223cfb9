package listener

import (
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/fairshare"
)

// UnauthenticatedConns bounds the connections of a port that have not authenticated yet, as
// MaxStartups does for sshd. Whoever comes finds a place: where there is none, the address that has
// most loses its oldest connection. So silent ones, however many, keep nobody out, and take neither
// memory nor descriptors from others. Its methods may be called by any goroutine.
type UnauthenticatedConns struct {
	most    int // of them
	reserve int // of those who are known; beyond, they count as new

	mu    sync.Mutex
	list  []unauthenticatedConn // guarded by mu; the oldest first
	known map[net.Conn]struct{} // guarded by mu
}

type unauthenticatedConn struct {
	conn net.Conn
	from netip.Addr
}

// NewUnauthenticatedConns makes one for a port that has reserve places for those who are known.
func NewUnauthenticatedConns(most, reserve int) *UnauthenticatedConns {
	return &UnauthenticatedConns{most: most, reserve: reserve, known: make(map[net.Conn]struct{})}
}

// Enter takes a connection that was just accepted. It may be closed until Know.
func (n *UnauthenticatedConns) Enter(c net.Conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.list = append(n.list, unauthenticatedConn{c, fairshare.Origin(c.RemoteAddr())})
	if len(n.list) <= n.most {
		return
	}
	i := fairshare.MakeWay(n.list, func(o unauthenticatedConn) netip.Addr { return o.from })[0]
	_ = n.list[i].conn.Close()
	n.list = slices.Delete(n.list, i, i+1)
}

// Know says that the other side of a connection may come in.
func (n *UnauthenticatedConns) Know(c net.Conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.known) < n.reserve && n.remove(c) {
		n.known[c] = struct{}{}
	}
}

// Leave forgets a connection that has ended.
func (n *UnauthenticatedConns) Leave(c net.Conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.remove(c)
	delete(n.known, c)
}

// remove takes out a newcomer, and tells whether it was one. The caller holds mu.
func (n *UnauthenticatedConns) remove(c net.Conn) bool {
	for i, o := range n.list {
		if o.conn == c {
			n.list = append(n.list[:i], n.list[i+1:]...)
			return true
		}
	}
	return false
}
