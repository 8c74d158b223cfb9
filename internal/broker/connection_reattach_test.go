package broker

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access/ban"
	"github.com/millrace-mq/millrace/internal/broker/proxy"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// gatedOwners is a SessionOwners that accepts no proxied client while it is closed.
type gatedOwners struct {
	noRemoteOwners
	closed   atomic.Bool
	attempts atomic.Int32
}

func (o *gatedOwners) Serves(_ int, done func(bool)) {
	o.attempts.Add(1)
	done(!o.closed.Load())
}

// proxiedClient is a client of the node edge whose session is on the node owner.
type proxiedClient struct {
	*peer
	edge, owner *sessionOwner
	gate        gatedOwners
}

func newProxiedClient(t *testing.T) *proxiedClient {
	c, way := new(proxiedClient), new(unresponsiveOwners)
	c.owner = newOwnerWith(t, func(*Broker) SessionOwners { return &c.gate })
	way.b = c.owner.Broker
	c.edge = newOwnerWith(t, func(*Broker) SessionOwners { return way })
	shard := sessionstore.ShardOf("camera")
	c.edge.logs[shard].set(lost)
	c.edge.Shards.Close([]*sessionstore.Shard{c.edge.sessions.Shard(shard)}, nil)
	c.peer = c.edge.dial(t, mqtt.V5, "camera", keep)
	c.subscribe("a", 0)
	return c
}

// moveSession reloads the session from its shard, and calls meanwhile before the reattachment.
func (c *proxiedClient) moveSession(meanwhile func()) {
	c.gate.closed.Store(true)
	c.owner.open(c.owner.shut("camera"))
	meanwhile()
	c.gate.closed.Store(false)
}

// The next owner receives the whole packet, and its delivery is streamed to the client.
func TestReattachInTheMiddleOfALargePacket(t *testing.T) {
	c := newProxiedClient(t)
	p := mqtt.Publish{Topic: []byte("a"), QoS: 2, PacketID: 1, Payload: bytes.Repeat([]byte{proxy.FrameMoved}, 3*proxy.StreamFrom)}
	packet := p.Append(nil, mqtt.V5)
	c.write(packet[:1000])
	c.owner.until("the owner has a part", func() bool { return c.owner.link("camera").conn.InputBufferSize() > 0 })
	c.moveSession(func() {})
	c.edge.until("the connection is reattached", func() bool { return c.edge.Count(Reattached) == 1 })
	c.write(packet[1000:])
	if got := c.next().Payload; !bytes.Equal(got, p.Payload) {
		t.Errorf("received %d bytes that differ from the payload", len(got))
	}
	c.read(mqtt.PUBREC, (&mqtt.Ack{Type: mqtt.PUBREC}).Decode)
	c.quiet()
}

// A connection is not attached to an owner that lacks the change of access by which the previous
// owner has denied it an operation.
func TestReattachWaitsForAccessVersion(t *testing.T) {
	c := newProxiedClient(t)
	apply := func(version uint64) { _ = c.owner.Access.ApplyAccessVersion(version, func() error { return nil }) }
	apply(2)
	c.write((&mqtt.Publish{Topic: []byte("$SYS/denied"), QoS: 2, PacketID: 1}).Append(nil, mqtt.V5))
	c.read(mqtt.PUBREC, (&mqtt.Ack{Type: mqtt.PUBREC}).Decode)
	c.moveSession(func() { c.owner.Access.versions.applied.Store(1) })
	c.gate.attempts.Store(0)
	c.edge.until("the proxy has retried", func() bool { return c.gate.attempts.Load() >= 2 || c.edge.Count(Reattached) > 0 })
	if c.edge.Count(Reattached) > 0 {
		t.Fatal("the connection is attached to an owner with older users and ACL rules")
	}
	apply(2)
	c.edge.until("the connection is reattached", func() bool { return c.edge.Count(Reattached) == 1 })
}

func TestUnsafeReattachClosesAndIsCounted(t *testing.T) {
	for name, change := range map[string]func(owner *sessionOwner){
		"another connection is open": func(owner *sessionOwner) { owner.resume("camera") },
		"another connection has ended": func(owner *sessionOwner) {
			other := owner.resume("camera")
			other.write(new(mqtt.Disconnect).Append(nil, mqtt.V5))
			other.closed()
		},
		"the limits have changed": func(owner *sessionOwner) {
			limits := *owner.limits.Load()
			limits.Session.ReceiveMaximum = 3
			owner.SetLimits(&limits)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newProxiedClient(t)
			c.moveSession(func() { change(c.owner) })
			if last, _ := c.closed(); last.Type != 0 {
				t.Errorf("the client was sent %v", last.Type)
			}
			c.edge.until("the failure is counted", func() bool { return c.edge.Count(ReattachFailures) == 1 })
			if n := c.owner.Count(Disconnects + Counter(session.TakenOver)); n != 0 {
				t.Error("the old connection has displaced a newer one")
			}
		})
	}
}

// A publisher follows its session only if no message that it has published could be overtaken.
func TestBufferedMessagesPreventReattach(t *testing.T) {
	for stillBuffered, want := range map[bool]Counter{true: ReattachFailures, false: Reattached} {
		c := newProxiedClient(t)
		buffers := &c.owner.peers.(*downPeers).buffers
		buffers.Store(true)
		c.write((&mqtt.Publish{Topic: []byte("b"), QoS: 2, PacketID: 1}).Append(nil, mqtt.V5))
		c.read(mqtt.PUBREC, (&mqtt.Ack{Type: mqtt.PUBREC}).Decode)
		buffers.Store(stillBuffered)
		if c.owner.Shards.IsRecovering() != stillBuffered {
			t.Error("a planned move must wait exactly while it would close publishers")
		}
		c.moveSession(func() {})
		c.edge.until("the outcome is counted", func() bool { return c.edge.Count(want) == 1 })
	}
}

// The socket outlives the client's close, because its DISCONNECT may have to reach another owner.
func TestDisconnectOfClosedSocketReachesNextOwner(t *testing.T) {
	c := newProxiedClient(t)
	c.owner.link("camera").conn.Pause()
	c.write(new(mqtt.Disconnect).Append(nil, mqtt.V5))
	c.c.Close()
	time.Sleep(100 * time.Millisecond) // a shorter wait can only hide a failure
	c.moveSession(func() {})
	c.edge.until("the connection is reattached", func() bool { return c.edge.Count(Reattached) == 1 })
	c.edge.until("the socket is closed", func() bool { return c.edge.forwarder.Proxied() == 0 })
}

// localOwners is a SessionOwners for which this node owns every shard.
type localOwners struct{ gatedOwners }

func (*localOwners) Owner(_ int, done func(uint64)) { done(0) }

// forEachSocketLocation runs test with a client whose socket is on the owner of its session, and
// with one whose socket is on another node.
func forEachSocketLocation(t *testing.T, test func(t *testing.T, edge, owner *sessionOwner)) {
	t.Run("local", func(t *testing.T) {
		owner := newOwnerWith(t, func(*Broker) SessionOwners { return new(localOwners) })
		owner.dial(t, mqtt.V5, "camera", keep)
		test(t, owner, owner)
	})
	t.Run("proxied", func(t *testing.T) {
		c := newProxiedClient(t)
		test(t, c.edge, c.owner)
	})
}

func (o *sessionOwner) pauseShardOf(id string) {
	o.Shards.Pause([]*sessionstore.Shard{o.sessions.Shard(sessionstore.ShardOf(id))})
}

// beginMoveWithWill connects the client "camera" with a will, and begins a planned move of its
// session. Afterward, the old owner cannot commit any change to the session.
func beginMoveWithWill(t *testing.T, edge, owner *sessionOwner) *peer {
	c := edge.dial(t, mqtt.V5, "camera", func(c *mqtt.Connect) {
		keep(c)
		c.HasWill, c.Will = true, mqtt.Will{Topic: []byte("status"), Payload: []byte("off")}
	})
	owner.pauseShardOf("camera")
	owner.logs[sessionstore.ShardOf("camera")].set(lost)
	return c
}

// The client, not the broker, ends the connection, so its will has no grace period.
func TestWillOfClientThatClosesDuringPlannedMoveIsPublished(t *testing.T) {
	forEachSocketLocation(t, func(t *testing.T, edge, owner *sessionOwner) {
		c := beginMoveWithWill(t, edge, owner)
		c.c.Close()
		time.Sleep(100 * time.Millisecond) // a shorter wait can only hide a failure
		if n := owner.Count(WillsPublished); n != 0 {
			t.Fatal("the old owner handled the close")
		}
		owner.open(owner.shut("camera"))
		edge.until("the connection is reattached", func() bool { return edge.Count(Reattached) == 1 })
		owner.until("the will is published", func() bool { return owner.Count(WillsPublished) == 1 })
	})
}

func TestWillOfClientRevokedDuringPlannedMoveIsWithheld(t *testing.T) {
	forEachSocketLocation(t, func(t *testing.T, edge, owner *sessionOwner) {
		c := beginMoveWithWill(t, edge, owner)
		edge.Access.SetBans([]ban.Ban{{Client: "camera"}})
		time.Sleep(100 * time.Millisecond) // a shorter wait can only hide a failure
		owner.open(owner.shut("camera"))
		if last, _ := c.closed(); last.Type != mqtt.DISCONNECT {
			t.Errorf("the last packet is %v, want DISCONNECT", last.Type)
		}
		client := owner.find("camera")
		client.mu.Lock()
		defer client.mu.Unlock()
		if client.sess.Will() != nil || owner.Count(WillsPublished) != 0 {
			t.Error("the next owner has not withheld the will")
		}
	})
}

func TestConnectDuringPlannedMoveWaitsForNextOwner(t *testing.T) {
	forEachSocketLocation(t, func(t *testing.T, edge, owner *sessionOwner) {
		owner.pauseShardOf("camera")
		owner.logs[sessionstore.ShardOf("camera")].set(lost)
		c, connect := edge.rig.open(t, mqtt.V5), mqtt.Connect{Version: mqtt.V5, ClientID: []byte("camera")}
		keep(&connect)
		c.write(connect.Append(nil, mqtt.V5))
		time.Sleep(100 * time.Millisecond) // a shorter wait can only hide a failure
		owner.open(owner.shut("camera"))
		if c.read(mqtt.CONNACK, c.ack.Decode); c.ack.Code != mqtt.Success {
			t.Errorf("got CONNACK %v", c.ack.Code)
		}
	})
}
