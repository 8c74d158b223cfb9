package broker

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// unresponsiveOwners is a SessionOwners that points to an owner that never accepts or refuses a
// client, until the test sets a new owner. The unresponsive owner is this node itself.
type unresponsiveOwners struct {
	noRemoteOwners
	b    *Broker
	next atomic.Bool // if set, this node serves the shard
}

func (o *unresponsiveOwners) Owner(_ int, done func(uint64)) {
	if o.next.Load() {
		done(0)
	} else {
		done(1)
	}
}

func (o *unresponsiveOwners) Connect(uint64) (net.Conn, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer ln.Close()
	near, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		return nil, err
	}
	far, err := ln.Accept()
	if err != nil {
		return nil, err
	}
	return near, o.b.ServeMux(1, far)
}

// A CONNECT forwarded to a hung owner goes to the next owner as soon as there is one, or is retried
// when the link between the nodes is lost.
func TestForwardedConnectGoesToNextOwner(t *testing.T) {
	for name, change := range map[string]func(h *sessionOwner, shard int){
		"moved":    func(h *sessionOwner, shard int) { h.Moved(shard, 2) },
		"unlinked": func(h *sessionOwner, _ int) { h.Unlinked(1) },
	} {
		t.Run(name, func(t *testing.T) {
			h := newOwnerWith(t, func(b *Broker) SessionOwners { return &unresponsiveOwners{b: b} })
			h.dial(t, mqtt.V5, "camera", keep)
			shard := h.shut("camera")
			go func() {
				for h.connections.Load() < 2 { // wait until the client has connected
					time.Sleep(time.Millisecond)
				}
				h.open(shard)
				h.Shards.owners.(*unresponsiveOwners).next.Store(true)
				change(h, shard)
			}()
			h.resume("camera")
		})
	}
}

// alwaysServingOwners is a SessionOwners that reports every shard as served, even while the node is
// stopping.
type alwaysServingOwners struct {
	noRemoteOwners
	asked func()
}

func (s alwaysServingOwners) Serves(_ int, done func(bool)) {
	s.asked()
	done(true)
}

// A stopping node accepts no proxied clients, because its shards are moving to other nodes and
// would not store the client's will. The client waits for the next owner.
func TestStoppingNodeAcceptsNoProxiedClient(t *testing.T) {
	var asked atomic.Int32
	way := new(unresponsiveOwners)
	h := newOwnerWith(t, func(*Broker) SessionOwners { return way })
	old := newOwnerWith(t, func(*Broker) SessionOwners {
		return alwaysServingOwners{asked: func() { way.next.Store(asked.Add(1) > 1) }}
	})
	way.b = old.Broker
	old.closing.Store(true)
	h.dial(t, mqtt.V5, "camera", keep)
	shard := h.shut("camera")
	opened := make(chan struct{})
	go func() {
		defer close(opened)
		for began := time.Now(); asked.Load() == 0 && time.Since(began) < testTimeout; {
			time.Sleep(time.Millisecond)
		}
		h.open(shard)
	}()
	defer func() { <-opened }()
	h.resume("camera")
	if old.find("camera") != nil {
		t.Error("the node that stops has begun a session")
	}
}

// delayed simulates a path to an owner that loses the owner's first response and then breaks.
type delayed struct {
	unresponsiveOwners
	cut atomic.Bool
}

func (d *delayed) Connect(node uint64) (net.Conn, error) {
	c, err := d.unresponsiveOwners.Connect(node)
	if err != nil || d.cut.Swap(true) {
		return c, err
	}
	near, far := net.Pipe()
	go io.Copy(c, far) // exits when far is closed
	go func() {        // exits when the owner sends its first byte
		defer far.Close()
		defer c.Close()
		c.Read(make([]byte, 1))
	}()
	return near, nil
}

// A CONNECT that reaches the owner twice because of a broken link counts as one connection. A
// second connection would trigger the will of the first.
func TestForwardedConnectCountsOnce(t *testing.T) {
	way := new(delayed)
	edge := newOwnerWith(t, func(*Broker) SessionOwners { return way })
	owner := newOwnerWith(t, func(*Broker) SessionOwners { return alwaysServingOwners{asked: func() {}} })
	way.b = owner.Broker
	edge.dial(t, mqtt.V5, "camera", keep)
	edge.shut("camera")
	sub := owner.dial(t, mqtt.V5, "sub", nil)
	sub.subscribe("will", 0)
	camera := edge.dial(t, mqtt.V5, "camera", func(c *mqtt.Connect) {
		keep(c)
		c.HasWill, c.Will.Topic, c.Will.Payload = true, []byte("will"), []byte("gone")
	})
	camera.publish(mqtt.Publish{Topic: []byte("will"), QoS: 2, PacketID: 1, Payload: []byte("here")})
	if m := sub.next(); string(m.Payload) != "here" {
		t.Errorf("the client lives, and its will has come: %q", m.Payload)
	}
}

// Shutdown does not wait for a local client whose CONNECT is pending at the owner.
func TestStopEndsForwardedConnect(t *testing.T) {
	way := new(unresponsiveOwners)
	edge := newOwnerWith(t, func(*Broker) SessionOwners { return way })
	owner := newOwnerWith(t, func(*Broker) SessionOwners { return alwaysServingOwners{asked: func() {}} })
	way.b = owner.Broker
	edge.dial(t, mqtt.V5, "camera", keep)
	log := &owner.logs[edge.shut("camera")]
	owner.dial(t, mqtt.V5, "camera", keep)
	log.mu.Lock()
	log.held = make(chan struct{}) // delay the session's deletion, which the next CONNECT waits for
	log.mu.Unlock()
	defer close(log.held)
	camera := edge.knock("camera", false)
	edge.until("the owner has the CONNECT", func() bool { return owner.relayed.Load() == 1 })
	edge.closing.Store(true)
	defer edge.closing.Store(false)
	edge.forwarder.AnnounceStop(edge.o.ServerReference)
	camera.closed()
}

// A CONNECT larger than a mux frame is not forwarded, because it would corrupt the mux for all its
// clients.
func TestLongConnectIsNotForwarded(t *testing.T) {
	r := newRig(t, nil)
	for size, want := range map[int]error{1 << 20: nil, 16 << 20: errLongConnect} {
		j := forwardedConnect{connection: &Connection{ListenerInfo: r.Listener("test")}, connect: &handshake{packet: &mqtt.Connect{}, body: make([]byte, size)}}
		if _, err := j.encodeHeader(false); err != want {
			t.Errorf("%d bytes: %v, want %v", size, err, want)
		}
	}
}

// If the owner never responds to a forwarded CONNECT, neither node leaks state.
func TestUnansweredForwardedConnectsDoNotLeak(t *testing.T) {
	tier.SkipInGate(t, "opens many thousands of connections")
	t.Parallel()
	h := newOwnerWith(t, func(b *Broker) SessionOwners { return &unresponsiveOwners{b: b} })
	h.dial(t, mqtt.V5, "camera", keep)
	h.shut("camera")
	c, err := net.Dial("tcp", h.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	hello := mqtt.Connect{Version: mqtt.V5, ClientID: []byte("camera"), KeepAlive: 60}
	keep(&hello)
	if _, err := c.Write(hello.Append(nil, mqtt.V5)); err != nil {
		t.Fatal(err)
	}
	busy := false
	for began := time.Now(); !busy || h.connections.Load() > 0; time.Sleep(time.Millisecond) {
		busy = busy || h.connections.Load() == 2
		if time.Since(began) > testTimeout {
			t.Fatalf("%d connections are left", h.connections.Load())
		}
	}
}
