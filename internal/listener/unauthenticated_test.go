package listener

import (
	"net"
	"slices"
	"testing"
)

// fake is a connection from somewhere.
type fake struct {
	net.Conn
	from   *net.TCPAddr
	closed bool
}

func (c *fake) RemoteAddr() net.Addr { return c.from }
func (c *fake) Close() error         { c.closed = true; return nil }

// Silent connections keep out nobody: whoever comes finds a place, and who is known keeps his.
func TestNewcomers(t *testing.T) {
	const most, reserve = 10, 3
	n := NewUnauthenticatedConns(most, reserve)
	come := func(host byte) *fake {
		c := &fake{from: &net.TCPAddr{IP: net.IPv4(10, 0, 0, host)}}
		n.Enter(c)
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
	n.Know(known)
	var flood []*fake
	for range 5 * most {
		flood = append(flood, come(3))
	}
	if known.closed || slow.closed || open(flood) != most-1 || slices.ContainsFunc(flood[len(flood)-most+1:], func(c *fake) bool { return c.closed }) {
		t.Errorf("known closed: %t, slow closed: %t, %d of the flood are open", known.closed, slow.closed, open(flood))
	}
	if c := come(4); c.closed {
		t.Error("who comes finds no place")
	}
	// many who are known are no reason to have more
	n = NewUnauthenticatedConns(most, reserve)
	var users []*fake
	for range 5 * most {
		users = append(users, come(5))
		n.Know(users[len(users)-1])
	}
	if got := open(users); got != most+reserve {
		t.Errorf("%d connections are open", got)
	}
	for _, c := range users {
		n.Leave(c)
	}
	if len(n.list)+len(n.known) != 0 {
		t.Errorf("left over: %d and %d", len(n.list), len(n.known))
	}
}
