package broker

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// undecided lead to an owner that never says whether it takes a client, which is this node itself,
// until they are told another one.
type undecided struct {
	nowhere
	b    *Broker
	next atomic.Bool // the shard is served here
}

func (h *undecided) Owner(_ int, then func(uint64)) {
	if h.next.Load() {
		then(0)
	} else {
		then(1)
	}
}

func (h *undecided) Connect(uint64) (net.Conn, int, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, 0, err
	}
	defer ln.Close()
	near, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		return nil, 0, err
	}
	far, err := ln.Accept()
	if err != nil {
		return nil, 0, err
	}
	return near, plainHellos, h.b.ServeMux(far)
}

// A client on its way to an owner that stands still goes to the next one as soon as there is one,
// or begins anew when the nodes have lost each other.
func TestForwardedConnectGoesToNextOwner(t *testing.T) {
	for name, change := range map[string]func(h *sessionOwner, shard int){
		"moved":    func(h *sessionOwner, shard int) { h.Moved(shard, 2) },
		"unlinked": func(h *sessionOwner, _ int) { h.Unlinked(1) },
	} {
		t.Run(name, func(t *testing.T) {
			h := newOwnerWith(t, func(b *Broker) SessionOwners { return &undecided{b: b} })
			h.dial(t, mqtt.V5, "camera", keep)
			shard := h.shut("camera")
			go func() {
				for h.links.Load() < 2 { // until the client has come there
					time.Sleep(time.Millisecond)
				}
				h.open(shard)
				h.owners.(*undecided).next.Store(true)
				change(h, shard)
			}()
			h.resume("camera")
		})
	}
}

// serving is an owner that says that it serves every shard, also while its node stops.
type serving struct {
	nowhere
	asked func()
}

func (s serving) Serves(_ int, then func(bool)) {
	s.asked()
	then(true)
}

// A node that stops takes no client of another node: its logs go to others, and would not get the
// client's will. The client waits for the next owner.
func TestStoppingNodeTakesNoClient(t *testing.T) {
	var asked atomic.Int32
	way := new(undecided)
	h := newOwnerWith(t, func(*Broker) SessionOwners { return way })
	old := newOwnerWith(t, func(*Broker) SessionOwners {
		return serving{asked: func() { way.next.Store(asked.Add(1) > 1) }}
	})
	way.b = old.Broker
	old.closing.Store(true)
	h.dial(t, mqtt.V5, "camera", keep)
	shard := h.shut("camera")
	opened := make(chan struct{})
	go func() {
		defer close(opened)
		for began := time.Now(); asked.Load() == 0 && time.Since(began) < patience; {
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

// delayed is a way to an owner that loses what the owner says first, and the way with it.
type delayed struct {
	undecided
	cut atomic.Bool
}

func (d *delayed) Connect(node uint64) (net.Conn, int, error) {
	c, version, err := d.undecided.Connect(node)
	if err != nil || d.cut.Swap(true) {
		return c, version, err
	}
	near, far := net.Pipe()
	go io.Copy(c, far) // ends with far
	go func() {        // ends when the owner says something
		defer far.Close()
		defer c.Close()
		c.Read(make([]byte, 1))
	}()
	return near, version, nil
}

// A CONNECT that comes to the owner twice, as a link was cut, is one connection: a second one would
// have the will of the first published.
func TestForwardedConnectCountsOnce(t *testing.T) {
	way := new(delayed)
	edge := newOwnerWith(t, func(*Broker) SessionOwners { return way })
	owner := newOwnerWith(t, func(*Broker) SessionOwners { return serving{asked: func() {}} })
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

// A node that stops does not wait for a client of its own whose CONNECT waits at the owner.
func TestStopEndsForwardedConnect(t *testing.T) {
	way := new(undecided)
	edge := newOwnerWith(t, func(*Broker) SessionOwners { return way })
	owner := newOwnerWith(t, func(*Broker) SessionOwners { return serving{asked: func() {}} })
	way.b = owner.Broker
	edge.dial(t, mqtt.V5, "camera", keep)
	log := &owner.logs[edge.shut("camera")]
	owner.dial(t, mqtt.V5, "camera", keep)
	log.mu.Lock()
	log.held = make(chan struct{}) // the end of that session, which the next CONNECT waits for
	log.mu.Unlock()
	defer close(log.held)
	camera := edge.knock("camera", false)
	edge.until("the owner has the CONNECT", func() bool { return edge.proxied.Load() == 1 })
	for _, l := range edge.loops {
		l.Do(edge.announceStop)
	}
	camera.closed()
}

// A CONNECT that no frame of a mux holds would garble the mux for all its clients.
func TestLongConnectIsNotForwarded(t *testing.T) {
	for size, want := range map[int]error{1 << 20: nil, 16 << 20: errLongConnect} {
		j := forwardedConnect{l: &Connection{ListenerInfo: new(Broker).Listener("test")}, connect: &pendingConnect{packet: &mqtt.Connect{}, body: make([]byte, size)}}
		if _, err := j.tell(plainHellos); err != want {
			t.Errorf("%d bytes: %v, want %v", size, err, want)
		}
	}
}

// Nothing is left of a client whose owner never says whether it takes it, at either node.
func TestNothingIsLeftOfForwardedConnects(t *testing.T) {
	t.Parallel()
	h := newOwnerWith(t, func(b *Broker) SessionOwners { return &undecided{b: b} })
	h.dial(t, mqtt.V5, "camera", keep)
	h.shut("camera")
	c, err := net.Dial("tcp", h.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	hello := mqtt.Connect{Version: mqtt.V5, ClientID: []byte("camera"), KeepAlive: 60}
	if _, err := c.Write(hello.Append(nil, mqtt.V5)); err != nil {
		t.Fatal(err)
	}
	busy := false
	for began := time.Now(); !busy || h.links.Load() > 0; time.Sleep(time.Millisecond) {
		busy = busy || h.links.Load() == 2
		if time.Since(began) > patience {
			t.Fatalf("%d connections are left", h.links.Load())
		}
	}
}
