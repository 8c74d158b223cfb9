package broker

import (
	"bytes"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

func TestPublishNeedsNoOwner(t *testing.T) {
	c := newProxiedClient(t)
	reader := c.edge.dial(t, mqtt.V5, "", nil)
	reader.subscribe("b", 0)
	c.moveSession(func() {
		c.edge.until("no socket is proxied", func() bool { return c.edge.forwarder.Proxied() == 0 })
		c.publish(mqtt.Publish{Topic: []byte("b"), QoS: 1, PacketID: 1})
		reader.next()
		c.quiet()
	})
	c.edge.until("the connection is reattached", func() bool { return c.edge.Count(Reattached) == 1 })
}

// The owner learns the aliases that the publisher has seen, and gets all messages after QoS 2.
func TestQoS2MovesPublishingToTheOwner(t *testing.T) {
	c := newProxiedClient(t)
	reader := c.owner.dial(t, mqtt.V5, "reader", nil)
	reader.subscribe("b", 0)
	p := mqtt.Publish{Topic: []byte("b"), Payload: []byte("first")}
	p.Properties.Has, p.Properties.TopicAlias = p.Properties.Has.With(mqtt.PropTopicAlias), 1
	c.write(p.Append(nil, mqtt.V5))
	p.Topic, p.QoS, p.PacketID, p.Payload = nil, 2, 1, []byte("second")
	c.write(p.Append(nil, mqtt.V5))
	p.QoS, p.PacketID, p.Payload = 0, 0, []byte("third")
	c.write(p.Append(nil, mqtt.V5))
	for _, want := range []string{"second", "third"} { // the rig routes nothing between its nodes
		if got := reader.next(); string(got.Payload) != want {
			t.Fatalf("the owner has routed %q, want %q", got.Payload, want)
		}
	}
}

func TestWillWaitsForThePublisher(t *testing.T) {
	c := newProxiedClient(t)
	device := c.edge.dial(t, mqtt.V5, "camera", func(c *mqtt.Connect) {
		keep(c)
		c.HasWill, c.Will = true, mqtt.Will{Topic: []byte("status")}
	})
	buffers := &c.edge.peers.(*downPeers).buffers
	buffers.Store(true)
	device.publish(mqtt.Publish{Topic: []byte("b"), QoS: 1, PacketID: 1})
	device.c.Close()
	c.edge.until("the socket is closed", func() bool { return c.edge.forwarder.Proxied() == 0 })
	c.owner.dial(t, mqtt.V5, "bystander", nil)
	if c.owner.Count(WillsPublished) != 0 {
		t.Fatal("the will can overtake a buffered message")
	}
	buffers.Store(false)
	c.owner.until("the will is published", func() bool { return c.owner.Count(WillsPublished) == 1 })
}

func TestOwnerLearnsOfAKeepAliveTimeout(t *testing.T) {
	c := newProxiedClient(t)
	device := c.edge.dial(t, mqtt.V5, "camera", func(c *mqtt.Connect) {
		keep(c)
		c.KeepAlive = 1
	})
	if last, _ := device.closed(); last.Type != mqtt.DISCONNECT {
		t.Errorf("the last packet is %v", last.Type)
	}
	c.owner.until("it counts the cause", func() bool { return c.owner.Count(Disconnects+Counter(session.KeepAliveExpired)) == 1 })
}

// A SUBSCRIBE that follows the CONNECT at once is read before the owner has attached the session.
func TestEarlySubscribeKeepsThePublisher(t *testing.T) {
	c := newProxiedClient(t)
	device := c.edge.rig.open(t, mqtt.V5)
	connect := mqtt.Connect{Version: mqtt.V5, ClientID: []byte("camera")}
	keep(&connect)
	subscribe := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte("c")}}}
	device.write(subscribe.Append(connect.Append(nil, mqtt.V5), mqtt.V5))
	device.read(mqtt.CONNACK, device.ack.Decode)
	device.read(mqtt.SUBACK, new(mqtt.Suback).Decode)
	reader := c.edge.dial(t, mqtt.V5, "", nil)
	reader.subscribe("b", 0)
	device.publish(mqtt.Publish{Topic: []byte("b"), QoS: 1, PacketID: 1})
	reader.next() // the rig routes nothing between its nodes
}

// A session that arrives on the socket's node has the same routes as the publisher, so its messages
// need not wait for a peer that is down.
func TestLocalReattachDoesNotWaitForAPeer(t *testing.T) {
	h := newOwnerWith(t, func(*Broker) SessionOwners { return new(localOwners) })
	device := h.dial(t, mqtt.V5, "camera", keep)
	h.peers.(*downPeers).buffers.Store(true)
	h.open(h.shut("camera"))
	h.until("the connection is reattached", func() bool { return h.Count(Reattached) == 1 })
	device.publish(mqtt.Publish{Topic: []byte("b"), QoS: 1, PacketID: 1})
}

// The next connection publishes from another node, so it starts when the peers have the will.
func TestReconnectWaitsUntilThePeersHaveTheWill(t *testing.T) {
	c := newProxiedClient(t)
	device := c.edge.dial(t, mqtt.V5, "camera", func(c *mqtt.Connect) { keep(c); withWill("status", "offline")(c) })
	receipts := make(chan func(), 16)
	c.owner.peers.(*downPeers).receipts.Store(&receipts)
	device.c.Close()
	c.owner.until("the will is published", func() bool { return c.owner.Count(WillsPublished) == 1 })
	c.owner.until("a receipt is requested", func() bool { return len(receipts) > 0 })
	accepted := c.owner.Count(ConnectsAccepted)
	next, connect := c.edge.rig.open(t, mqtt.V5), mqtt.Connect{Version: mqtt.V5, ClientID: []byte("camera")}
	keep(&connect)
	next.write(connect.Append(nil, mqtt.V5))
	wills := &c.owner.Wills.inFlight
	c.owner.until("the CONNECT waits", func() bool {
		wills.mu.Lock()
		defer wills.mu.Unlock()
		e := wills.bySender[session.SenderOf("camera")]
		return e != nil && len(e.waiters) > 0
	})
	if c.owner.Count(ConnectsAccepted) != accepted {
		t.Fatal("the connection can overtake the will")
	}
	(<-receipts)()
	next.read(mqtt.CONNACK, next.ack.Decode)
}

// The will of a kicked client follows the last message of its publisher.
func TestKickWaitsForThePublisher(t *testing.T) {
	c := newProxiedClient(t)
	device := c.edge.dial(t, mqtt.V5, "camera", func(c *mqtt.Connect) { keep(c); withWill("status", "offline")(c) })
	buffers := &c.edge.peers.(*downPeers).buffers
	buffers.Store(true)
	device.publish(mqtt.Publish{Topic: []byte("status"), QoS: 1, PacketID: 1})
	kicked := make(chan error, 1)
	go func() { // exits when the client is disconnected
		_, err := c.owner.Disconnect(t.Context(), "camera", false)
		kicked <- err
	}()
	c.edge.until("the publisher is stopped, or the will is published", func() bool {
		k, isStopped := c.edge.sockets.findReplaced("camera", ""), make(chan bool, 1)
		if k == nil {
			return true
		}
		k.socket.Loop().Do(func(*netpoll.Turn) { isStopped <- k.ViaOwner })
		return <-isStopped || c.owner.Count(WillsPublished) > 0
	})
	if c.owner.Count(WillsPublished) != 0 {
		t.Fatal("the will can overtake a buffered message")
	}
	buffers.Store(false)
	if err := <-kicked; err != nil || c.owner.Count(WillsPublished) != 1 {
		t.Errorf("%d wills, %v", c.owner.Count(WillsPublished), err)
	}
}

func TestRepeatedRefusalsOfAPublisherAreDelayed(t *testing.T) {
	const delay = 50 * time.Millisecond
	c := newProxiedClient(t)
	c.edge.refusals.SetMaxDelay(delay)
	var took time.Duration
	for range 100 {
		device := c.edge.dial(t, mqtt.V5, "camera", keep)
		device.subscribe("a", 0) // the owner has attached it
		began := time.Now()
		device.write((&mqtt.Publish{Topic: []byte("a/+")}).Append(nil, mqtt.V5))
		if last, _ := device.closed(); last.Type != mqtt.DISCONNECT {
			t.Fatalf("the last packet is %v", last.Type)
		}
		took = time.Since(began)
	}
	if took < delay {
		t.Errorf("the last refusal took %v", took)
	}
}

// A retained message with an old connection number would rank before the reattachment.
func TestPublisherLearnsItsNewConnectionNumber(t *testing.T) {
	c := newProxiedClient(t)
	retain := func(id uint16) uint64 {
		c.publish(mqtt.Publish{Topic: []byte("b"), Payload: []byte("x"), QoS: 1, PacketID: id, Retain: true})
		return c.edge.peers.(*downPeers).retainedBy.Load()
	}
	before := retain(1)
	c.moveSession(func() {})
	c.edge.until("the connection is reattached", func() bool { return c.edge.Count(Reattached) == 1 })
	if after := retain(2); after <= before {
		t.Errorf("the connection number is %d after the reattachment, and was %d", after, before)
	}
}

// A kick must stop the publisher explicitly, because the owner's closing of the stream does not
// reach a client that has stopped reading.
func TestKickStopsAPublisherWithoutAWill(t *testing.T) {
	c := newProxiedClient(t)
	k := c.edge.sockets.findReplaced("camera", "")
	if _, err := c.owner.Disconnect(t.Context(), "camera", false); err != nil {
		t.Fatal(err)
	}
	isStopped := make(chan bool, 1)
	k.socket.Loop().Do(func(*netpoll.Turn) { isStopped <- k.ViaOwner })
	if !<-isStopped {
		t.Error("the client can still publish")
	}
}

// The node with the socket reclaims a publisher's memory, which the session's owner never sees.
func TestMemoryIsReclaimedFromAPublisher(t *testing.T) {
	for name, hoard := range map[string]func(c *proxiedClient){
		"incomplete packet": func(c *proxiedClient) {
			packet := (&mqtt.Publish{Topic: []byte("x"), Payload: make([]byte, 1<<19)}).Append(nil, mqtt.V5)
			c.write(packet[:len(packet)-1])
		},
		"topic aliases": func(c *proxiedClient) {
			for alias := range uint16(2) {
				p := mqtt.Publish{Topic: bytes.Repeat([]byte("x"), 60_000)}
				p.Properties.Has, p.Properties.TopicAlias = p.Properties.Has.With(mqtt.PropTopicAlias), alias+1
				c.write(p.Append(nil, mqtt.V5))
				c.quiet()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newProxiedClient(t)
			c.edge.o.MemoryLimit = 1 << 30
			hoard(c)
			c.edge.until("the connection is closed", func() bool {
				c.edge.reclaim(1, false)
				return c.edge.Count(ReclaimedInput) == 1
			})
			if last, _ := c.closed(); last.Type != mqtt.DISCONNECT {
				t.Errorf("the last packet is %v", last.Type)
			}
		})
	}
}

// The response to a takeover request is not ordered with the proxy stream. If it arrived before the
// DISCONNECT, the owner would publish the will.
func TestReleaseWaitsUntilTheOwnerHasTheDisconnect(t *testing.T) {
	c := newProxiedClient(t)
	loop := c.edge.sockets.findReplaced("camera", "").socket.Loop()
	frozen, thaw := make(chan bool), make(chan bool)
	c.owner.link("camera").do(func(*netpoll.Turn) { close(frozen); <-thaw })
	<-frozen
	c.write((&mqtt.Disconnect{}).Append(nil, mqtt.V5))
	released, isEarly := make(chan bool, 1), make(chan bool)
	c.edge.sockets.release("camera", "", func() { released <- true })
	loop.Do(func(*netpoll.Turn) { isEarly <- len(released) > 0 })
	if <-isEarly {
		t.Error("the takeover can overtake the DISCONNECT")
	}
	close(thaw)
	<-released
}
