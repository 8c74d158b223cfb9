package main

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"math/rand/v2"
	"net"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

const (
	socketsPerNode  = 8    // so that the devices spread over a node's event loops
	maxConnecting   = 1000 // devices that the step "connect" connects at the same time
	sendInterval    = time.Millisecond
	packetSpace     = 256 // bytes; enough for any packet other than telemetry
	telemetrySize   = 1024
	telemetryHeader = 16 // bytes for the time and the sequence number
	// closeRate is the number of devices of a failed socket that notice it per sendInterval. All at
	// once would stall this process, which would count as the broker's latency.
	closeRate = 20
)

var readings = bench.NewReadings(telemetrySize - telemetryHeader)

// fleet runs the multiplexed devices on one event loop. They are spread over all members, but only
// the devices of healthy nodes exchange commands.
type fleet struct {
	*cluster
	probe, telemetry *probe
	ownLag           *probe // the delay of this process, which the other probes include
	loop             *netpoll.Loop
	online           atomic.Int64
	// victimsReturn makes the devices of the failed node reconnect by themselves, like all others.
	victimsReturn atomic.Bool

	// The loop owns the remaining fields.
	devices    []muxDevice
	sockets    []*muxSocket // for new connections
	failed     []*muxSocket // those with devices that have yet to notice
	waiting    []int        // numbers of the devices that have yet to connect
	connecting int
	tick       int           // increases once per sendInterval
	retries    map[int][]int // numbers of the devices that reconnect, by tick
	nextPing   int           // number of a device

	commands, reports, pings schedule
	unacked                  map[publishID]published
	undelivered              map[uint64]time.Time // time of a command's PUBACK, by sequence number
	ackedReports             []ackedReport        // those that countOverdue has not seen arrive
	sequence                 uint64
	reportCount              uint64              // next sequence number of telemetry
	firstCheckedReport       uint64              // earlier ones may precede the subscription
	topic                    []byte              // scratch buffer
	report                   [telemetrySize]byte // payload of telemetry
}

type publishID struct {
	device   int
	packetID uint16
}

// published is a command or a message of telemetry.
type published struct {
	sequence uint64
	isReport bool
}

type ackedReport struct {
	sequence uint64
	at       time.Time
}

// schedule spreads events evenly over the ticks.
type schedule struct{ perSecond, credit float64 }

// advance returns the number of events in the next tick.
func (s *schedule) advance() int {
	var due float64
	due, s.credit = math.Modf(s.credit + s.perSecond*sendInterval.Seconds())
	return int(due)
}

// startFleet connects the multiplexed devices and starts their traffic.
func (b *benchmark) startFleet(ctx context.Context) error {
	// A garbage collection in this process would count as the broker's latency, so avoid it.
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(2<<30 + int64(b.o.multiplexed)<<10)
	poller, err := netpoll.New(netpoll.Options{Loops: 1})
	if err != nil {
		return err
	}
	f := &fleet{
		cluster: b.cluster, probe: b.newProbe("multiplexed"), ownLag: b.newProbe("load-generator"), loop: poller.Loops()[0],
		devices: make([]muxDevice, b.o.multiplexed), retries: map[int][]int{}, unacked: map[publishID]published{}, undelivered: map[uint64]time.Time{},
	}
	b.fleet = f
	f.pings.perSecond = float64(len(f.devices)) / b.o.keepAlive.Seconds()
	go every(ctx, sendInterval, func(due time.Time) { // exits when ctx is done
		f.loop.Do(func(t *netpoll.Turn) { f.runTick(t, due) })
	})
	if err := f.connect(ctx); err != nil {
		return err
	}
	if b.o.telemetry > 0 {
		f.telemetry = b.newProbe("telemetry")
	}
	f.call(func(*netpoll.Turn) {
		f.commands.perSecond = float64(b.o.rate)
		f.reports.perSecond = float64(b.o.telemetry)
	})
	return nil
}

// call runs task on the loop, and waits for it.
func (f *fleet) call(task func(*netpoll.Turn)) {
	done := make(chan struct{})
	f.loop.Do(func(t *netpoll.Turn) {
		task(t)
		close(done)
	})
	<-done
}

// openSockets opens sockets for later connections. Like a load balancer, it divides those of the
// node down, which may be nil, among the others.
func (f *fleet) openSockets(down *node, fail func(error)) error {
	up := slices.DeleteFunc(slices.Clone(f.members), func(n *node) bool { return n == down })
	var sockets []*muxSocket
	for i := range socketsPerNode * len(f.members) {
		n := f.members[i/socketsPerNode]
		if n == down {
			n = up[i%len(up)]
		}
		c, err := net.Dial("tcp", n.mux)
		if err != nil {
			return err
		}
		s := &muxSocket{fleet: f, healthy: n != f.victim(), fail: fail}
		opened := make(chan struct{})
		err = f.loop.Multiplex(c, func(m *netpoll.Mux) netpoll.MuxHandler {
			s.mux = m
			close(opened)
			return s
		})
		if err != nil {
			return err
		}
		<-opened
		sockets = append(sockets, s)
	}
	f.call(func(*netpoll.Turn) { f.sockets = sockets })
	return nil
}

// connect connects the devices that are offline.
func (f *fleet) connect(ctx context.Context) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var down *node
	if !f.victim().running() {
		down = f.victim()
	}
	if err := f.openSockets(down, fail); err != nil {
		return err
	}
	f.call(func(t *netpoll.Turn) {
		f.closeFailed(math.MaxInt)
		for i := range f.devices {
			if f.devices[i].conn == nil {
				f.waiting = append(f.waiting, i)
			}
		}
	})
	return f.awaitOnline(ctx)
}

func (f *fleet) awaitOnline(ctx context.Context) error {
	return awaitCount(ctx, "multiplexed devices connected", &f.online, len(f.devices))
}

// runTick does the work of one sendInterval.
func (f *fleet) runTick(t *netpoll.Turn, due time.Time) {
	f.ownLag.started.Add(1)
	f.ownLag.record(due)
	f.closeFailed(closeRate)
	f.tick++
	for _, number := range f.retries[f.tick] {
		f.connectDevice(t, number)
	}
	delete(f.retries, f.tick)
	for ; len(f.waiting) > 0 && f.connecting < maxConnecting; f.waiting = f.waiting[1:] {
		f.connectDevice(t, f.waiting[0])
	}
	for range f.pings.advance() {
		f.nextPing = (f.nextPing + 1) % len(f.devices)
		if d := &f.devices[f.nextPing]; d.online {
			d.conn.Send(t, t.End(new(mqtt.Pingreq).Append(t.Begin(packetSpace), version)))
		}
	}
	for range f.commands.advance() {
		f.sendCommand(t, due)
	}
	for range f.reports.advance() {
		f.sendTelemetry(t, due)
	}
}

// sendCommand sends a message from one random device to another.
func (f *fleet) sendCommand(t *netpoll.Turn, due time.Time) {
	f.probe.started.Add(1)
	from, to := f.pick(), f.pick()
	if from == nil || to == nil {
		return
	}
	f.sequence++
	var payload [16]byte
	binary.BigEndian.PutUint64(payload[8:], f.sequence)
	from.publish(t, commandTopic(muxIDPrefix), to.number, payload[:], due)
	f.unacked[publishID{from.number, from.packetID}] = published{sequence: f.sequence}
	f.undelivered[f.sequence] = time.Time{}
}

func (f *fleet) sendTelemetry(t *netpoll.Turn, due time.Time) {
	f.telemetry.started.Add(1)
	if d := f.pick(); d != nil {
		copy(f.report[telemetryHeader:], readings.Of(0, uint32(f.reportCount)))
		binary.BigEndian.PutUint64(f.report[8:], f.reportCount)
		d.publish(t, telemetryTopic(muxIDPrefix), d.number, f.report[:], due)
		f.unacked[publishID{d.number, d.packetID}] = published{sequence: f.reportCount, isReport: true}
		f.reportCount++
	}
}

// recordAck starts the clock for the delivery of a message.
func (f *fleet) recordAck(id publishID) {
	m, isKnown := f.unacked[id]
	delete(f.unacked, id)
	switch {
	case !isKnown:
	case m.isReport:
		f.ackedReports = append(f.ackedReports, ackedReport{m.sequence, time.Now()})
	default:
		if _, ok := f.undelivered[m.sequence]; ok {
			f.undelivered[m.sequence] = time.Now()
		}
	}
}

// countOverdue returns the number of messages that were acknowledged over two seconds ago and have
// not arrived, and the number that the nodes have not acknowledged yet.
func (f *fleet) countOverdue() (overdue, unacked int) {
	f.call(func(*netpoll.Turn) {
		due := time.Now().Add(-2 * time.Second)
		for _, acked := range f.undelivered {
			if !acked.IsZero() && acked.Before(due) {
				overdue++
			}
		}
		f.ackedReports = slices.DeleteFunc(f.ackedReports, func(r ackedReport) bool {
			return r.sequence < f.firstCheckedReport || f.telemetry.hasArrived(r.sequence)
		})
		for _, r := range f.ackedReports {
			if r.at.Before(due) {
				overdue++
			}
		}
		unacked = len(f.unacked)
	})
	return overdue, unacked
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

// closeFailed closes up to limit connections of each failed socket.
func (f *fleet) closeFailed(limit int) {
	f.failed = slices.DeleteFunc(f.failed, func(s *muxSocket) bool {
		count := min(limit, len(s.unclosed))
		for _, number := range s.unclosed[:count] {
			s.mux.AbortStream(number)
		}
		s.unclosed = s.unclosed[count:]
		return len(s.unclosed) == 0
	})
}

// muxSocket is the netpoll.LazyMuxHandler of a socket that carries many devices.
type muxSocket struct {
	fleet           *fleet
	mux             *netpoll.Mux
	healthy, closed bool
	unclosed        []uint32    // stream numbers, after a failure
	fail            func(error) // ends the step that opened the socket
}

func (*muxSocket) Opened(*netpoll.Conn, []byte) netpoll.Handler { return nil }

func (*muxSocket) HandleControl(*netpoll.Turn, []byte) {}

func (s *muxSocket) Failed(t *netpoll.Turn) {
	s.Closed(t)
	s.unclosed = s.mux.StreamNumbers()
	s.fleet.failed = append(s.fleet.failed, s)
}

func (s *muxSocket) Closed(*netpoll.Turn) {
	s.closed = true
	s.fail(errors.New("a node closed a multiplexed socket; check that the binary has the build tag benchmux"))
}
