package broker

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// TestIdleClientBytes measures the broker's heap use per idle client: socket, Connection, Client,
// session and registry entry. The target is 330 bytes of resident memory, or 500 with a
// subscription. The test fails if one of the objects grows into the next size class.
func TestIdleClientBytes(t *testing.T) {
	tier.SkipInGate(t, "opens many thousands of connections")
	const clients = 8000
	dialed := dialedBytes(t)
	for _, c := range []struct {
		name  string
		topic bool
		limit int
	}{{"idle", false, 324}, {"subscribed", true, 495}} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, nil)
			conns := make([]net.Conn, 0, clients)
			for i := range 32 { // warm up, so that both event loops have allocated their arenas
				r.dial(t, mqtt.V311, fmt.Sprint("warm-up-", i), nil).subscribe("warm/up", 0)
			}
			before := liveHeap()
			var ours int
			for i := range clients {
				conn, err := net.Dial("tcp", r.addr)
				if err != nil {
					t.Fatal(err)
				}
				conns = append(conns, conn)
				p := &peer{tb: t, c: conn, v: mqtt.V311}
				packet := mqtt.Connect{Version: mqtt.V311, CleanStart: true, KeepAlive: 60, ClientID: fmt.Appendf(nil, "client-%08d", i)}
				out := packet.Append(nil, mqtt.V311)
				if c.topic {
					s := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: fmt.Appendf(nil, "device/%08d/cmd", i)}}}
					out = s.Append(out, mqtt.V311)
				}
				p.write(out)
				var answer [16]byte
				want := 4
				if c.topic {
					want = 9
				}
				for n := 0; n < want; {
					k, err := conn.Read(answer[n:])
					if err != nil {
						t.Fatal(err)
					}
					n += k
				}
			}
			total := liveHeap() - before
			for _, conn := range conns {
				conn.Close()
			}
			ours = int(total) - clients*dialed
			per := ours / clients // negative if an earlier test has just freed much memory
			t.Logf("%d bytes of heap per %s client", per, c.name)
			if per > c.limit {
				t.Errorf("%d bytes of heap per %s client, at most %d wanted", per, c.name, c.limit)
			}
		})
	}
}

// dialedBytes returns the heap cost of the test's own end of a connection. Memory freed by earlier
// tests can lower a measurement, so it returns the maximum of several.
func dialedBytes(t *testing.T) (limit int) {
	const n = 500
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	for range 5 {
		conns := make([]net.Conn, 0, n)
		before := liveHeap()
		for range n {
			c, err := net.Dial("tcp", ln.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			conns = append(conns, c)
		}
		limit = max(limit, (int(liveHeap())-int(before))/n)
		for _, c := range conns {
			c.Close()
		}
	}
	return limit
}

func liveHeap() uint64 {
	var m runtime.MemStats
	for range 2 {
		runtime.GC()
	}
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// Garbage from connecting stays in memory until the heap has doubled, so an anonymous client whose
// connect event has no subscribers must produce almost none.
func TestConnectProducesLittleGarbage(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SysInterval = time.Hour })
	r.dial(t, mqtt.V311, "c", nil)
	done := make(chan struct{})
	r.clients.each(func(c *Client) {
		c.mu.Lock()
		connection := c.activeConn
		c.mu.Unlock()
		connection.Post(mailFunc(func(turn *netpoll.Turn) {
			defer close(done)
			w := r.worker(turn)
			pending := &handshake{c: connection, assigned: "c", cachedLogin: true}
			left := testing.AllocsPerRun(5000, func() {
				pending.prepareIdentity(w)
				pending.finalizeIdentity(w)
				w.b.Events.announceConnect(w, connection, c, 0, false, false)
			})
			if left > 0 {
				t.Errorf("%g objects of garbage", left)
			}
		}))
	})
	<-done
}

// allowAllAccess is an Access that allows everything without blocking.
type allowAllAccess struct{}

func (allowAllAccess) Connect(context.Context, *ClientIdentity, []byte) (Rights, error) {
	return nil, nil
}
func (allowAllAccess) Recall(*ClientIdentity, []byte) (Rights, bool, error) { return nil, true, nil }

// Connecting and disconnecting allocates only the client's long-lived objects. The test reuses one
// connection.
func TestConnectDisconnectAllocations(t *testing.T) {
	const (
		connecting  = 2 // the Client and its identifier
		subscribing = 3 // the subscription, its filter and its router node
		leaving     = 1 // when the session ends
	)
	r := newRig(t, func(o *Options) { o.Access, o.SysInterval = allowAllAccess{}, time.Hour })
	r.Overload.pacer.Stop() // all connections are made in one turn, so none may wait
	r.dial(t, mqtt.V311, "host", nil)
	packets := (&mqtt.Connect{Version: mqtt.V311, CleanStart: true, KeepAlive: 60, ClientID: []byte("visitor")}).Append(nil, mqtt.V311)
	packets = (&mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte("a/b")}}}).Append(packets, mqtt.V311)
	r.onLoop("host", func(connection *Connection, turn *netpoll.Turn) {
		// Use many runs, so that allocations by other goroutines average out.
		got := testing.AllocsPerRun(5000, func() {
			connection.detach(r.worker(turn))
			connection.state = connNew
			if n, err := connection.Data(turn, packets); n != len(packets) || err != nil || !connection.Live() {
				t.Errorf("%d bytes were taken: %v", n, err)
			}
		})
		if want := connecting + subscribing + leaving; int(got) > want {
			t.Errorf("%g allocations, at most %d wanted", got, want)
		}
	})
}

// An occasional message leaves nothing behind that a timer would have to free.
func TestAcknowledgedPublishHoldsNoWindow(t *testing.T) {
	h := newOwner(t)
	device := h.dial(t, mqtt.V5, "camera", keep)
	device.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1})
	device.quiet()
	if h.find("camera").hasFlag(holdsWindows) {
		t.Error("the connection has a timer for its inbound window")
	}
}

// The same holds for a message whose acknowledgement waits for the disk.
func TestStoredPublishHoldsNoWindow(t *testing.T) {
	h := newOwner(t)
	h.dial(t, mqtt.V5, "reader", keep).subscribe("a", 1)
	device := h.dial(t, mqtt.V5, "camera", keep)
	device.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1})
	device.quiet()
	if h.find("camera").hasFlag(holdsWindows) {
		t.Error("the connection has a timer for its inbound window")
	}
}
