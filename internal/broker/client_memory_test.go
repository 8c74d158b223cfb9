package broker

import (
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// Under memory pressure, only the connections that use the most are closed, in every category of
// use.
func TestMemoryIsReclaimedFromLargestClients(t *testing.T) {
	away := func(c *mqtt.Connect) {
		c.Properties.SessionExpiry = 3600
		c.Properties.Has = c.Properties.Has.With(mqtt.PropSessionExpiry)
	}
	for _, c := range []struct {
		pays Counter
		id   string // identifier of the client that uses the most memory
		make func(r *rig) *peer
	}{
		{ReclaimedOutput, "deaf", func(r *rig) *peer {
			p := r.dial(t, mqtt.V5, "deaf", nil)
			p.subscribe("flood", 0)
			for r.link("deaf").conn.Buffered() < 1<<20 {
				if _, err := r.Publish(&message.Message{Topic: []byte("flood"), Payload: make([]byte, 256<<10)}); err != nil {
					t.Fatal(err)
				}
			}
			return p
		}},
		{ReclaimedInput, "unfinished", func(r *rig) *peer {
			p := r.dial(t, mqtt.V5, "unfinished", nil)
			packet := (&mqtt.Publish{Topic: []byte("x"), Payload: make([]byte, 1<<19)}).Append(nil, mqtt.V5)
			p.write(packet[:len(packet)-1])
			for r.link("unfinished").conn.InputBufferSize() < 1<<19 {
				runtime.Gosched()
			}
			return p
		}},
		{ReclaimedFilters, "subscriber", func(r *rig) *peer {
			p := r.dial(t, mqtt.V5, "subscriber", nil)
			p.subscribe(fmt.Sprintf("%060000d", 1), 0)
			p.subscribe(fmt.Sprintf("%060000d", 2), 0)
			return p
		}},
		{ReclaimedWaiting, "slow", func(r *rig) *peer {
			p := r.dial(t, mqtt.V5, "slow", func(c *mqtt.Connect) {
				c.Properties.ReceiveMaximum, c.Properties.Has = 1, c.Properties.Has.With(mqtt.PropReceiveMaximum)
			})
			p.subscribe("jobs", 1)
			for range 100 {
				if _, err := r.Publish(&message.Message{Topic: []byte("jobs"), QoS: 1, Payload: make([]byte, 10_000)}); err != nil {
					t.Fatal(err)
				}
			}
			return p
		}},
	} {
		t.Run(c.id, func(t *testing.T) {
			const limit = 1 << 30
			var r *rig
			ready := make(chan struct{}) // closed to start the memory pressure
			r = newRig(t, func(o *Options) {
				o.MemoryLimit = limit
				o.MemoryInUse = func() int64 {
					select {
					case <-ready:
					default:
						return 0
					}
					if r.Count(c.pays) == 0 {
						return limit
					}
					return limit / 2
				}
			})
			modest := r.dial(t, mqtt.V5, "modest", away)
			modest.subscribe("news", 1)
			for n := range 3 { // this client uses a little memory in every category
				if _, err := r.Publish(&message.Message{Topic: []byte("news"), QoS: 1, Payload: fmt.Append(nil, n)}); err != nil {
					t.Fatal(err)
				}
			}
			greedy := c.make(r)
			close(ready)
			for r.Count(c.pays) == 0 {
				runtime.GC()
			}
			greedy.closed()
			for n := range 3 {
				if m := modest.next(); string(m.Payload) != fmt.Sprint(n) {
					t.Errorf("the modest client got %q", m.Payload)
				}
			}
			modest.quiet()
			for k := ReclaimedOutput; k <= ReclaimedFilters; k++ {
				if n := r.Count(k); n > 1 || n == 1 && k != c.pays {
					t.Errorf("count %d is %d", k, n)
				}
			}
		})
	}
}

// Backpressure leaves the rest of a read in a publisher's input buffer. Such a buffer is no reason
// to close the connection, until memory is full.
func TestOrdinaryInputIsReclaimedOnlyWhenMemoryIsFull(t *testing.T) {
	const limit = 1 << 30
	var inUse atomic.Int64
	r := newRig(t, func(o *Options) { o.MemoryLimit, o.MemoryInUse = limit, inUse.Load })
	holdInput := func(p *peer, id string, size int) (rest []byte) {
		packet := (&mqtt.Publish{Topic: []byte("x"), QoS: 1, PacketID: 1, Payload: make([]byte, size)}).Append(nil, mqtt.V5)
		p.write(packet[:size])
		for r.link(id).conn.InputBufferSize() < size {
			runtime.Gosched()
		}
		return packet[size:]
	}
	awaitReclaims := func(use, count int64) {
		for inUse.Store(use); int64(r.Count(ReclaimedInput)) < count; {
			runtime.GC()
		}
	}
	ordinary, greedy := r.dial(t, mqtt.V5, "ordinary", nil), r.dial(t, mqtt.V5, "greedy", nil)
	rest := holdInput(ordinary, "ordinary", 30<<10)
	holdInput(greedy, "greedy", 512<<10)
	awaitReclaims(limit/5*4, 1)
	greedy.closed()
	ordinary.write(rest)
	ordinary.read(mqtt.PUBACK, new(mqtt.NewPuback(0, 0)).Decode)

	holdInput(ordinary, "ordinary", 30<<10)
	awaitReclaims(limit, 2)
	ordinary.closed()
}

// When memory is full, the node refuses new work for persistent sessions, but keeps the sessions
// and their messages.
func TestFullMemoryKeepsPersistentSessions(t *testing.T) {
	var inUse atomic.Int64
	r := newRig(t, func(o *Options) { o.MemoryLimit, o.MemoryInUse = 1<<20, inUse.Load })
	device := r.dial(t, mqtt.V5, "device", keep)
	device.subscribe("jobs", 1)
	device.write((&mqtt.Disconnect{}).Append(nil, mqtt.V5))
	device.closed()
	writer := r.dial(t, mqtt.V5, "writer", nil)
	publish := func() mqtt.ReasonCode {
		writer.write((&mqtt.Publish{Topic: []byte("jobs"), QoS: 1, PacketID: 1, Payload: make([]byte, 10_000)}).Append(nil, mqtt.V5))
		ack := mqtt.NewPuback(0, 0)
		writer.read(mqtt.PUBACK, ack.Decode)
		return ack.Code
	}
	for range 100 {
		publish()
	}
	for inUse.Store(1 << 20); !r.isMemoryFull.Load(); {
		runtime.GC()
	}
	if code, queued := publish(), r.find("device").load(); code != mqtt.QuotaExceeded || queued != 100 {
		t.Errorf("a publish gets %v, and %d of 100 messages are left", code, queued)
	}
	for inUse.Store(0); r.isMemoryFull.Load(); {
		runtime.GC()
	}
	if code := publish(); code != mqtt.Success {
		t.Errorf("with free memory, a publish gets %v", code)
	}
}

// Under memory pressure, a client with long filters cannot add more of them, while other clients
// can still subscribe.
func TestMemoryPressureLimitsLongFilters(t *testing.T) {
	r := newRig(t, nil)
	greedy := r.dial(t, mqtt.V5, "greedy", nil)
	subscribe := func(p *peer, filter string) mqtt.ReasonCode {
		p.write((&mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: []byte(filter)}}}).Append(nil, mqtt.V5))
		var ack mqtt.Suback
		p.read(mqtt.SUBACK, ack.Decode)
		return ack.Codes[0]
	}
	long := fmt.Sprintf("%040000d", 1)
	subscribe(greedy, "a"+long)
	subscribe(greedy, "b"+long)
	r.memoryPressure.Store(true)
	if code := subscribe(greedy, "c"); code != mqtt.QuotaExceeded {
		t.Errorf("80 KB of filters, and one more: %v", code)
	}
	if code := subscribe(r.dial(t, mqtt.V5, "modest", nil), "c"); code != mqtt.GrantedQoS0 {
		t.Errorf("the first subscription of another client: %v", code)
	}
	r.memoryPressure.Store(false)
	if code := subscribe(greedy, "c"); code != mqtt.GrantedQoS0 {
		t.Errorf("when there is memory again: %v", code)
	}
}

// Under memory pressure, an unauthenticated connection cannot buffer a large packet.
func TestMemoryPressureLimitsUnauthenticatedConnections(t *testing.T) {
	r := newRig(t, nil)
	long := func(c *mqtt.Connect) { c.Properties.AddUser("key", fmt.Sprintf("%030000d", 1)) }
	packet := mqtt.Connect{Version: mqtt.V5, CleanStart: true, ClientID: []byte("slow")}
	long(&packet)
	half := packet.Append(nil, mqtt.V5)[:20_000]
	r.memoryPressure.Store(true)
	stranger := r.open(t, mqtt.V5)
	stranger.write(half)
	stranger.closed()
	if n := r.Count(ReclaimedInput); n != 1 {
		t.Errorf("counted %d times", n)
	}
	few := r.open(t, mqtt.V5)
	few.write(half[:1000])
	r.dial(t, mqtt.V5, "whole", nil)
	r.memoryPressure.Store(false)
	few.write(half[1000:])
	few.write(packet.Append(nil, mqtt.V5)[20_000:])
	few.read(mqtt.CONNACK, few.ack.Decode)
	if few.ack.Code != mqtt.Success {
		t.Errorf("when there is memory again: %v", few.ack.Code)
	}
}

// Under memory pressure, the largest tenant is refused before all others are.
func TestHeaviestTenantIsRefusedFirst(t *testing.T) {
	r := newRig(t, nil)
	r.Tenants.heaviest.Store(new(tenant.ID("acme")))
	for name, want := range map[string]bool{"$tenants/acme/jobs": true, "$tenants/globex/jobs": false, "jobs": false} {
		if got := r.MemoryRefusal().Includes([]byte(name)); got != want {
			t.Errorf("%s is refused: %t", name, got)
		}
	}
}
