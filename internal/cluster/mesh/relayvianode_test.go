package mesh

import (
	"context"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// nowhere is an address with no listener.
const nowhere = "127.0.0.1:1"

// partitionedNodes returns three nodes, of which the first two have wrong addresses for each other.
// Their ServeConn callback responds with two bytes.
func partitionedNodes(t *testing.T, change func(*Options)) (a, b, c *testNode) {
	t.Helper()
	make := func(number uint64) *testNode {
		o := Options{Cluster: "c", Self: Node{Number: number, Folder: fmt.Sprint("f", number)}, ServeConn: func(_ uint64, c net.Conn) { _, _ = c.Write([]byte("ok")) }}
		change(&o)
		return startNode(t, o, "127.0.0.1:0")
	}
	a, b, c = make(1), make(2), make(3)
	lost := func(n *testNode) *testNode {
		n.mesh.o.AdvertisedAddress = func() string { return "" } // advertise no address
		far := *n
		far.o.Self.Address = nowhere
		return &far
	}
	farA, farB := lost(a), lost(b)
	a.start(farB, c)
	b.start(farA, c)
	c.start(a, b)
	return a, b, c
}

// Two nodes that cannot reach each other relay all kinds of traffic through a third node, until a
// direct connection is possible.
func TestTrafficIsRelayedUntilDirectRouteWorks(t *testing.T) {
	dir := t.TempDir()
	if err := MakeCertificates(dir, time.Now()); err != nil {
		t.Fatal(err)
	}
	conf, err := (&TLSFiles{Cert: dir + "/" + FileCert, Key: dir + "/" + FileKey, CA: dir + "/" + FileCA}).TLS()
	if err != nil {
		t.Fatal(err)
	}
	a, b, _ := partitionedNodes(t, func(o *Options) { o.TLS, o.Token = conf, "secret" })
	ends := map[*testNode]*testNode{a: b, b: a}
	for n, other := range ends {
		to := other.o.Self.Number
		n.await(t, fmt.Sprint("up ", to))
		if over := n.mesh.peer(to).link.Load().via; over != 3 {
			t.Fatalf("the link of node %d goes over %d", n.o.Self.Number, over)
		}
	}
	for n, other := range ends {
		to := other.o.Self.Number
		n.mesh.Post(to, []byte("hello"))
		other.await(t, fmt.Sprint("letter hello from ", n.o.Self.Number))
		n.mesh.Send(to, 10, &raftpb.Message{Type: raftpb.MsgSnap.Enum(), To: new(uint64(3)), Index: new(uint64(1)), Snapshot: &raftpb.Snapshot{}})
		other.await(t, "contents of 10: whole true")
		c, err := n.mesh.Connect(to)
		if err != nil {
			t.Fatal(err)
		}
		if output, err := io.ReadAll(c); string(output) != "ok" {
			t.Errorf("%q, %v", output, err)
		}
		_ = c.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		if twice, err := Call[int](ctx, n.mesh.RPCClientFor(to), "", "Double", new(21)); err != nil || *twice != 42 {
			t.Error(err)
		}
		cancel()
	}
	b.mesh.peer(1).setAddress(a.port.Addr().String())
	b.await(t, "up 1")
	if !b.mesh.peer(1).hasDirectLink() {
		t.Error("another detour was taken")
	}
}
