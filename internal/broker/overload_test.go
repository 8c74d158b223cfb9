package broker

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/proxy"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// holdPacer keeps the pacer from granting further credit, until release is called.
func (o *sessionOwner) holdPacer() (release func()) {
	held, released := make(chan struct{}), make(chan struct{})
	signal := sync.OnceFunc(func() { close(held) })
	o.Overload.WatchRaft(func() time.Duration {
		signal()
		<-released
		return 0
	})
	exhaust := func() {
		for o.Overload.Stats().WaitingTasks == 0 {
			o.Overload.pacer.Submit(fairshare.Loading, time.Millisecond, func() {})
		}
	}
	exhaust()
	<-held
	exhaust()
	release = sync.OnceFunc(func() { close(released) })
	o.t.Cleanup(release)
	return release
}

// fleetRig has devices in the shard of "camera", with sockets on edge and sessions on owner.
type fleetRig struct {
	*proxiedClient
	shard   int
	ids     []string
	devices []*peer
	sender  *peer
}

// newFleetRig connects devices with wills. Each subscribes to its identifier and to "all".
func newFleetRig(t *testing.T, size int, change func(*mqtt.Connect)) *fleetRig {
	r := &fleetRig{proxiedClient: newProxiedClient(t), shard: sessionstore.ShardOf("camera")}
	r.owner.peers.(*downPeers).edge.Store(r.edge.Broker)
	for i := 0; len(r.ids) < size; i++ {
		id := fmt.Sprint("d", i)
		if sessionstore.ShardOf(id) != r.shard {
			continue
		}
		p := r.edge.dial(t, mqtt.V5, id, func(c *mqtt.Connect) {
			keep(c)
			c.HasWill, c.Will = true, mqtt.Will{Topic: []byte("will"), Payload: []byte(id)}
			change(c)
		})
		p.subscribe(id, 1)
		p.subscribe("all", 0)
		r.ids, r.devices = append(r.ids, id), append(r.devices, p)
	}
	r.sender = r.owner.dial(t, mqtt.V5, "sender", nil)
	return r
}

// breakLink closes the muxes, and waits until both ends have noticed.
func (r *fleetRig) breakLink() {
	r.owner.SetLastAlive(1, 1)
	r.owner.DetachProxied(1)
	r.edge.until("the edge has noticed", func() bool { return r.edge.Shards.HasWaitingConnections() })
	r.owner.until("the owner has noticed", func() bool { return !r.owner.find("camera").isReachable() })
}

// failOver lets the shard open again as if on another node, which has no session in memory.
func (r *fleetRig) failOver() {
	r.breakLink()
	r.owner.open(r.owner.shut("camera"))
}

// park moves the sessions, so that all but the first few connections stay parked.
func (r *fleetRig) park() (release func()) {
	release = r.edge.holdPacer()
	r.moveSession(func() {
		r.edge.until("no socket is proxied", func() bool { return r.edge.forwarder.Proxied() == 0 })
	})
	return release
}

func (r *fleetRig) send(topic string, qos byte, payload string) {
	r.sender.publish(mqtt.Publish{Topic: []byte(topic), QoS: qos, PacketID: uint16(qos), Payload: []byte(payload)})
}

func TestWorkBeforeTheFirstMessageDoesNotGrowWithConnections(t *testing.T) {
	for _, size := range []int{200, 800} {
		r := newFleetRig(t, size, func(*mqtt.Connect) {})
		releaseEdge, releaseOwner := r.edge.holdPacer(), r.owner.holdPacer()
		r.owner.Shards.loader.running = true // as if it were waiting for the pacer
		r.failOver()
		r.send(r.ids[size-1], 1, "command")
		r.devices[size-1].next()
		if sessions := r.owner.Shards.loader.loaded.Load(); sessions != 2*loadBatch+1 {
			t.Errorf("%d of %d sessions were loaded, want %d", sessions, size, 2*loadBatch+1)
		}
		if touched := size + 1 - int(r.edge.forwarder.Proxied()) + int(r.edge.Count(Reattached)); touched != 1 {
			t.Errorf("%d of %d connections were parked or reattached, want 1", touched, size)
		}
		r.devices[0].publish(mqtt.Publish{Topic: []byte("b"), QoS: 1, PacketID: 1})
		releaseEdge()
		releaseOwner()
		r.edge.until("all are reattached", func() bool { return int(r.edge.Count(Reattached)) == size+1 })
	}
}

func TestOwnerDetachesIdleClientsOfAFailedProxyOnDemand(t *testing.T) {
	r := newFleetRig(t, 100, func(*mqtt.Connect) {})
	r.edge.holdPacer()
	release := r.owner.holdPacer()
	before := r.owner.connected.Load()
	r.breakLink()
	r.send(r.ids[7], 1, "command")
	r.devices[7].next()
	if detached := before - r.owner.connected.Load(); detached > 1 {
		t.Errorf("%d clients were detached for one message", detached)
	}
	release()
	r.owner.until("the others are detached", func() bool { return r.owner.connected.Load() == 2 })
}

func TestParkedSubscribersGetQoS0InOrder(t *testing.T) {
	r := newFleetRig(t, 200, func(*mqtt.Connect) {})
	r.edge.holdPacer()
	r.failOver()
	for i := range 3 {
		r.send("all", 0, fmt.Sprint(i))
	}
	for _, p := range r.devices {
		for i := range 3 {
			if got := string(p.next().Payload); got != fmt.Sprint(i) {
				t.Fatalf("got message %s, want %d", got, i)
			}
		}
	}
}

func TestLongParkedConnectionsKeepTheirWillsAndSessions(t *testing.T) {
	t.Parallel()
	r := newFleetRig(t, 40, func(c *mqtt.Connect) { c.Properties.SessionExpiry = 1 })
	release := r.park()
	time.Sleep(reattachGrace + time.Second) // a shorter wait can only hide a failure
	release()
	r.edge.until("all are reattached", func() bool { return r.edge.Count(Reattached) == 41 })
	r.send("all", 0, "x")
	for _, p := range r.devices {
		p.next()
	}
	if n := r.owner.Count(WillsPublished); n != 0 {
		t.Errorf("%d wills of connected devices were published", n)
	}
}

func TestExpiryBeginsWhenParkedConnectionsAreLost(t *testing.T) {
	t.Parallel()
	const expiry = 3
	r := newFleetRig(t, 1, func(c *mqtt.Connect) { c.Properties.SessionExpiry = expiry })
	r.edge.holdPacer()
	r.failOver()
	time.Sleep(expiry * time.Second)
	lostAt := time.Now()
	r.owner.peers.(*downPeers).edge.Store(nil)
	r.owner.until("the session expires", func() bool { return r.owner.find(r.ids[0]) == nil })
	if after := time.Since(lostAt); after < expiry*time.Second-10*time.Millisecond {
		t.Errorf("the session expired %v after its connection", after)
	}
	if n := r.owner.Count(WillsPublished); n != 1 {
		t.Errorf("%d wills were published", n)
	}
}

func TestKeepAliveOfParkedConnections(t *testing.T) {
	t.Parallel()
	r := newFleetRig(t, 40, func(c *mqtt.Connect) { c.KeepAlive = 2 })
	r.park()
	r.owner.until("all wills are published", func() bool { return r.owner.Count(WillsPublished) == 40 })
}

func TestSlowOwnerClosesNoConnection(t *testing.T) {
	t.Parallel()
	r := newFleetRig(t, 1, func(*mqtt.Connect) {})
	r.edge.peers.(*downPeers).hasOwner.Store(true)
	r.moveSession(func() { time.Sleep(proxy.Timeout + time.Second) })
	r.send(r.ids[0], 1, "command")
	r.devices[0].next()
}

func TestOverloadDelaysOnlyNewConnections(t *testing.T) {
	o := newOwner(t)
	connected := o.dial(t, mqtt.V5, "connected", nil)
	release := o.holdPacer()
	for o.Overload.pacer.TryConnect() {
	}
	patient, impatient := o.rig.open(t, mqtt.V5), o.rig.open(t, mqtt.V5)
	patient.write((&mqtt.Connect{Version: mqtt.V5, ClientID: []byte("new")}).Append(nil, mqtt.V5))
	impatient.write((&mqtt.Connect{Version: mqtt.V5, ClientID: []byte("connected")}).Append(nil, mqtt.V5))
	o.until("both wait", func() bool { return o.Overload.Stats().WaitingConnects == 2 })
	impatient.c.Close()
	o.until("one has left", func() bool { return o.Overload.Stats().WaitingConnects == 1 })
	connected.quiet()
	release()
	patient.read(mqtt.CONNACK, patient.ack.Decode)
	connected.quiet()
}

func TestQuietClientHoldsNoWindows(t *testing.T) {
	t.Parallel()
	o := newOwner(t)
	device, sender := o.dial(t, mqtt.V5, "camera", keep), o.dial(t, mqtt.V5, "sender", nil)
	device.subscribe("a", 1)
	client := o.find("camera")
	hasSettled := func() bool {
		client.mu.Lock()
		defer client.mu.Unlock()
		return client.sess.Settled() > 0
	}
	for range 2 {
		sender.publish(mqtt.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1})
		device.write(mqtt.AppendAck(nil, mqtt.V5, mqtt.PUBACK, device.next().PacketID, mqtt.Success))
		o.until("the window exists", hasSettled)
		o.until("the window is freed", func() bool { return !hasSettled() })
	}
}

func TestUnreachablePeerDelaysPlannedMovesOnlyForAWhile(t *testing.T) {
	o := newOwner(t)
	buffers := &o.peers.(*downPeers).buffers
	for range 2 {
		buffers.Store(true)
		if !o.Shards.IsRecovering() {
			t.Fatal("a move does not wait for the peer")
		}
		o.Shards.peerWaitEnd.Add(-maxPeerWait)
		if o.Shards.IsRecovering() {
			t.Fatal("a move still waits after maxPeerWait")
		}
		buffers.Store(false)
		o.Shards.IsRecovering()
	}
}

func TestInheritedWillsWaitForThePacer(t *testing.T) {
	o := newOwner(t)
	release := o.holdPacer()
	published := make(chan struct{})
	o.Wills.Pace(1, func() { close(published) })
	select {
	case <-published:
		t.Fatal("the will did not wait")
	default:
	}
	release()
	<-published
}
