package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// workload describes the consumers.
type workload struct {
	prefix, filter string // of the devices' topics
	workers        int
	hasResults     bool
}

var workloads = map[string]workload{
	"group":   {"t/", "$share/w/t/#", 4, false},
	"results": {"t/", "$share/w/t/#", 4, true},
	"queue":   {"$queue/jobs/", "$queue/jobs/#", 4, false},
	"session": {"t/", "t/#", 1, false},
}

const (
	payloadSize   = 1024
	tickInterval  = time.Millisecond
	quietInterval = time.Second
)

// load runs the clients. The devices have an event loop of their own, so that they cannot delay the
// workers.
type load struct {
	workload
	o        *options
	pollers  [2]*netpoll.Poller
	cancel   context.CancelFunc
	readings bench.Readings

	rate atomic.Int64 // offered messages per second

	online, sent, acknowledged, delivered, rejected, closed atomic.Int64
	longestQuietWait                                        atomic.Int64 // a time.Duration

	// The loop of the devices owns these fields.
	devices  []*client
	next     int
	owed     float64
	tickedAt time.Time
}

func startLoad(ctx context.Context, o *options, nodes []*chaos.Node) (_ *load, err error) {
	l := &load{workload: workloads[o.consumers], o: o, readings: bench.NewReadings(payloadSize), tickedAt: time.Now()}
	for i := range l.pollers {
		if l.pollers[i], err = netpoll.New(netpoll.Options{Loops: 1}); err != nil {
			return nil, err
		}
	}
	ctx, l.cancel = context.WithCancel(ctx)
	ofDevices, ofOthers, count := l.pollers[0].Loops()[0], l.pollers[1].Loops()[0], 0
	dial := func(loop *netpoll.Loop, c *client) *client {
		var socket net.Conn
		if c.load, count = l, count+1; err == nil {
			socket, err = net.Dial("tcp", nodes[count%len(nodes)].Addr)
		}
		if err == nil {
			err = loop.Adopt(&netpoll.AdoptedConn{Conn: socket, Open: c.open})
		}
		return c
	}
	for i := range l.workers {
		dial(ofOthers, &client{id: fmt.Sprint("worker-", i), filter: l.filter})
	}
	if l.hasResults {
		dial(ofOthers, &client{id: "collector", filter: "$share/c/results/#", isCollector: true})
	}
	quiet := dial(ofOthers, &client{id: "quiet", isQuiet: true})
	for i := range o.devices {
		l.devices = append(l.devices, dial(ofDevices, &client{id: fmt.Sprint("device-", i)}))
	}
	for deadline := time.Now().Add(time.Minute); err == nil && l.online.Load() < int64(count); {
		if !clock.Sleep(ctx, 50*time.Millisecond) || time.Now().After(deadline) {
			err = errors.New("not all clients could connect")
		}
	}
	if err != nil {
		l.stop()
		return nil, err
	}
	go repeat(ctx, ofDevices, tickInterval, l.tick)
	go repeat(ctx, ofOthers, quietInterval, quiet.probe)
	return l, nil
}

// repeat runs a task on a loop until ctx is done.
func repeat(ctx context.Context, loop *netpoll.Loop, interval time.Duration, task func(*netpoll.Turn)) {
	for clock.Sleep(ctx, interval) {
		loop.Do(task)
	}
}

func (l *load) stop() {
	l.cancel()
	for _, p := range l.pollers {
		_ = p.Stop(context.Background()) // only the context can make it fail
	}
}

// tick sends the messages that are due. A device sends several at once, so that the load generator
// needs few system calls.
func (l *load) tick(t *netpoll.Turn) {
	const maxBatch = 4
	now, rate, batch := time.Now(), float64(l.rate.Load()), min(maxBatch, l.o.window)
	l.owed, l.tickedAt = min(l.owed+now.Sub(l.tickedAt).Seconds()*rate, rate/10+maxBatch), now
	for ; l.owed >= float64(batch); l.owed -= float64(batch) {
		d := l.devices[l.next%len(l.devices)]
		l.next++
		for range min(batch, l.o.window-d.unanswered) {
			d.publish(t, l.prefix, l.readings.Of(uint32(l.next), uint32(d.packetID)))
		}
		t.FlushIfFull()
	}
}

// backlog returns the number of acknowledged messages that no worker has finished. A duplicate
// lowers it.
func (l *load) backlog() int64 { return l.acknowledged.Load() - l.delivered.Load() }

// result describes one period. The rates are per second.
type result struct {
	acknowledged, delivered float64
	rejected, closed        int64
	longestQuietWait        time.Duration
}

// offer offers a rate for a period.
func (l *load) offer(ctx context.Context, rate float64, period time.Duration) result {
	l.rate.Store(int64(rate))
	l.longestQuietWait.Store(0)
	acknowledged, delivered, rejected, closed, began := l.acknowledged.Load(), l.delivered.Load(), l.rejected.Load(), l.closed.Load(), time.Now()
	clock.Sleep(ctx, period)
	seconds := time.Since(began).Seconds()
	return result{
		float64(l.acknowledged.Load()-acknowledged) / seconds, float64(l.delivered.Load()-delivered) / seconds,
		l.rejected.Load() - rejected, l.closed.Load() - closed, time.Duration(l.longestQuietWait.Load()),
	}
}
