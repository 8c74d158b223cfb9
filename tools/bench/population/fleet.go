package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"runtime/debug"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

const (
	socketsPerNode = 8    // so that the devices spread over a node's event loops
	maxConnecting  = 1000 // devices that connect at the same time
	sendInterval   = time.Millisecond
	packetSpace    = 256 // bytes; enough for any packets that a device sends at once
)

// fleet runs the multiplexed devices on one event loop. They are spread over all members, but only
// the devices of healthy nodes exchange messages. A device that loses its connection stays offline
// until the next call to connect.
type fleet struct {
	*cluster
	probe  *probe
	loop   *netpoll.Loop
	online atomic.Int64

	// The loop owns the remaining fields.
	devices    []muxDevice
	sockets    []*muxSocket // for new connections
	waiting    []int        // numbers of the devices that have yet to connect
	connecting int
	credit     float64 // messages that are due
}

// startFleet connects the multiplexed devices and starts their traffic.
func startFleet(ctx context.Context, c *cluster, p *probe) (*fleet, error) {
	// A garbage collection in this process would count as the broker's latency, so avoid it.
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(1<<30 + int64(c.o.multiplexed)<<10)
	poller, err := netpoll.New(netpoll.Options{Loops: 1})
	if err != nil {
		return nil, err
	}
	f := &fleet{cluster: c, probe: p, loop: poller.Loops()[0], devices: make([]muxDevice, c.o.multiplexed)}
	if err := f.connect(ctx); err != nil {
		return nil, err
	}
	go every(ctx, sendInterval, func(due time.Time) { // exits when ctx is done
		f.loop.Do(func(t *netpoll.Turn) { f.publish(t, due) })
	})
	return f, nil
}

// connect connects each offline device to its node, or to the first node if its own is down.
func (f *fleet) connect(ctx context.Context) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var sockets []*muxSocket
	for i := range socketsPerNode * len(f.members) {
		n := f.members[i/socketsPerNode]
		if !n.running() {
			n = f.members[0]
		}
		c, err := net.Dial("tcp", n.mux)
		if err != nil {
			return err
		}
		s, opened := &muxSocket{fleet: f, healthy: n != f.victim(), fail: fail}, make(chan struct{})
		if err := f.loop.Multiplex(c, func(m *netpoll.Mux) netpoll.MuxHandler { s.mux = m; close(opened); return s }); err != nil {
			return err
		}
		<-opened
		sockets = append(sockets, s)
	}
	f.loop.Do(func(t *netpoll.Turn) {
		f.sockets = sockets
		for i := range f.devices {
			if f.devices[i].conn == nil {
				f.waiting = append(f.waiting, i)
			}
		}
		f.connectMore(t)
	})
	return awaitCount(ctx, "multiplexed devices connected", &f.online, len(f.devices))
}

// connectMore starts to connect waiting devices, up to maxConnecting.
func (f *fleet) connectMore(t *netpoll.Turn) {
	for ; len(f.waiting) > 0 && f.connecting < maxConnecting; f.waiting = f.waiting[1:] {
		i := f.waiting[0]
		d := &f.devices[i]
		d.number, d.socket = i, f.sockets[i%len(f.sockets)]
		if d.socket.closed {
			continue
		}
		f.connecting++
		d.socket.mux.Open(t, nil, func(c *netpoll.Conn) netpoll.Handler { d.conn = c; return d })
		as := asDevice(d.id())
		as.CleanStart, as.HasWill, as.KeepAlive = f.o.clean, f.o.wills, uint16(f.o.keepAlive/time.Second)
		d.conn.Send(t, t.End(appendSubscribe(as.Append(t.Begin(packetSpace), version), commandTopic(d.id()))))
	}
}

// publish sends the messages of one sendInterval, each from one random device to another.
func (f *fleet) publish(t *netpoll.Turn, due time.Time) {
	for f.credit += float64(f.o.rate) * sendInterval.Seconds(); f.credit >= 1; f.credit-- {
		f.probe.started.Add(1)
		if from, to := f.pick(), f.pick(); from != nil && to != nil {
			from.packetID = from.packetID%math.MaxUint16 + 1
			from.conn.Send(t, t.End(appendCommand(t.Begin(packetSpace), commandTopic(to.id()), from.packetID, due)))
		}
	}
}

// pick returns a random online device of a healthy node, or nil if there are hardly any.
func (f *fleet) pick() *muxDevice {
	for range 100 {
		if d := &f.devices[rand.IntN(len(f.devices))]; d.online && d.socket.healthy {
			return d
		}
	}
	return nil
}

// muxSocket is the netpoll.MuxHandler of a socket that carries many devices.
type muxSocket struct {
	fleet           *fleet
	mux             *netpoll.Mux
	healthy, closed bool
	fail            func(error) // ends the call to connect that opened the socket
}

func (*muxSocket) Opened(*netpoll.Conn, []byte) netpoll.Handler { return nil }

func (*muxSocket) HandleControl(*netpoll.Turn, []byte) {}

func (s *muxSocket) Closed(*netpoll.Turn) {
	s.closed = true
	s.fail(errors.New("a node closed a multiplexed socket; check that the binary has the build tag benchmux"))
}

// muxDevice is the netpoll.Handler of a multiplexed device.
type muxDevice struct {
	socket     *muxSocket
	conn       *netpoll.Conn // nil while offline
	number     int
	packetID   uint16
	online     bool // connected and subscribed
	hasSession bool
}

func (d *muxDevice) id() string { return "mux-" + strconv.Itoa(d.number) }

func (d *muxDevice) Data(t *netpoll.Turn, b []byte) (used int, err error) {
	for {
		h, ok, err := mqtt.ParseHeader(b[used:])
		end := used + int(h.Len())
		if !ok || end > len(b) {
			return used, err
		}
		if err := d.handle(t, h, b[used+h.Size:end]); err != nil {
			return used, err
		}
		used = end
	}
}

func (d *muxDevice) handle(t *netpoll.Turn, h mqtt.Header, body []byte) error {
	switch f := d.socket.fleet; h.Type {
	case mqtt.CONNACK:
		var ack mqtt.Connack
		if err := ack.Decode(version, h.Flags, body); err != nil {
			return err
		}
		if ack.Code != mqtt.Success {
			return fmt.Errorf("connection refused: %v", ack.Code)
		}
		if d.hasSession && !ack.SessionPresent {
			f.probe.missing.Add(1)
		}
	case mqtt.SUBACK:
		d.online, d.hasSession = true, !f.o.clean
		d.conn.SetAlarm(1 + rand.N(f.o.keepAlive)) // spread the pings evenly
		f.online.Add(1)
		f.connecting--
		f.connectMore(t)
	case mqtt.PUBLISH:
		var p mqtt.Publish
		if err := p.Decode(version, h.Flags, body); err != nil {
			return err
		}
		f.probe.recordCommand(p.Payload)
		d.conn.Send(t, t.End(mqtt.AppendAck(t.Begin(packetSpace), version, mqtt.PUBACK, p.PacketID, mqtt.Success)))
	}
	return nil
}

func (*muxDevice) Drained(*netpoll.Turn) {}

func (d *muxDevice) Alarm(t *netpoll.Turn) {
	d.conn.Send(t, t.End(new(mqtt.Pingreq).Append(t.Begin(packetSpace), version)))
	d.conn.SetAlarm(d.socket.fleet.o.keepAlive)
}

func (d *muxDevice) Closed(*netpoll.Turn, error) {
	f := d.socket.fleet
	if f.connecting > 0 { // connect is waiting for all devices
		f.waiting = append(f.waiting, d.number)
		time.AfterFunc(200*time.Millisecond, func() { f.loop.Do(f.connectMore) })
	}
	if !d.online {
		f.connecting--
	} else {
		f.online.Add(-1)
		if d.socket.healthy {
			f.probe.closed.Add(1)
		}
	}
	d.conn, d.online = nil, false
}
