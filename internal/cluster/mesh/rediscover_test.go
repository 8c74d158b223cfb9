package mesh

import (
	"net"
	"testing"
)

// Two nodes that have both moved find each other if either has a contact name that resolves to the
// other.
func TestMovedNodesRediscoverEachOther(t *testing.T) {
	for who, knocks := range map[string]func(a, b *testNode) (*testNode, *testNode){
		"the one that is dialled": func(a, b *testNode) (*testNode, *testNode) { return a, b },
		"the one that dials":      func(a, b *testNode) (*testNode, *testNode) { return b, a },
	} {
		t.Run(who, func(t *testing.T) {
			a, b := two(t, func(*Options) {})
			from, to := knocks(a, b)
			_, port, err := net.SplitHostPort(to.port.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			from.mesh.o.Contacts = []string{"localhost:" + port}
			farA, farB := *a, *b
			farA.o.Self.Address, farB.o.Self.Address = nowhere, nowhere
			a.start(&farB)
			b.start(&farA)
			a.await(t, "up 2")
			b.await(t, "up 1")
		})
	}
}

// A restarted node whose name does not resolve yet is dialed at the source address of its own
// connection.
func TestPeerIsDialedAtObservedAddress(t *testing.T) {
	a, b := two(t, func(o *Options) { o.ServeConn = func(uint64, net.Conn) {} })
	far := *a
	_, port, err := net.SplitHostPort(a.port.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	far.o.Self.Address = net.JoinHostPort("unknown.invalid", port)
	a.mesh.o.AdvertisedAddress = func() string { return far.o.Self.Address }
	b.start(&far)
	a.start(b)
	a.await(t, "up 2")
	b.await(t, "up 1")
	c, err := b.mesh.Connect(1) // dedicated connections use the observed address too
	if err != nil {
		t.Fatal(err)
	}
	_ = c.Close()
}
