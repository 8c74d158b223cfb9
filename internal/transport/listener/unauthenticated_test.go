package listener

import (
	"net"
	"slices"
	"testing"
)

// fake is a net.Conn stub with a fixed remote address.
type fake struct {
	net.Conn
	from   *net.TCPAddr
	closed bool
}

func (f *fake) RemoteAddr() net.Addr { return f.from }
func (f *fake) Close() error         { f.closed = true; return nil }

// Idle connections cannot lock clients out: a new connection is always admitted, and authenticated
// connections are not evicted.
func TestUnauthenticatedConnsAreEvictedAtLimit(t *testing.T) {
	const limit, reserve = 10, 3
	n := NewUnauthenticatedConns(limit, reserve)
	come := func(host byte) *fake {
		c := &fake{from: &net.TCPAddr{IP: net.IPv4(10, 0, 0, host)}}
		n.Add(c)
		return c
	}
	open := func(all []*fake) (n int) {
		for _, c := range all {
			if !c.closed {
				n++
			}
		}
		return n
	}
	known, slow := come(1), come(2)
	n.MarkAuthenticated(known)
	var flood []*fake
	for range 5 * limit {
		flood = append(flood, come(3))
	}
	if known.closed || slow.closed || open(flood) != limit-1 || slices.ContainsFunc(flood[len(flood)-limit+1:], func(c *fake) bool { return c.closed }) {
		t.Errorf("known closed: %t, slow closed: %t, %d of the flood are open", known.closed, slow.closed, open(flood))
	}
	if c := come(4); c.closed {
		t.Error("who comes finds no place")
	}
	// Authenticated connections cannot raise the total above the limit plus the reserve.
	n = NewUnauthenticatedConns(limit, reserve)
	var users []*fake
	for range 5 * limit {
		users = append(users, come(5))
		n.MarkAuthenticated(users[len(users)-1])
	}
	if got := open(users); got != limit+reserve {
		t.Errorf("%d connections are open", got)
	}
	for _, c := range users {
		n.Remove(c)
	}
	if len(n.list)+len(n.authenticated) != 0 {
		t.Errorf("left over: %d and %d", len(n.list), len(n.authenticated))
	}
}
