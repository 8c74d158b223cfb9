package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

const (
	commandInterval    = 10 * time.Millisecond
	reconnectInterval  = 50 * time.Millisecond
	telemetryConsumers = 4
	consumerBuffer     = 256 << 10 // bytes that a consumer of telemetry reads at once
)

// probe measures one kind of operation. Latency counts from the time at which an operation was due,
// so a stall cannot hide by delaying the sender.
type probe struct {
	name                     string
	created                  time.Time
	started, closed, missing atomic.Int64

	mu    sync.Mutex
	waits []time.Duration
	// arrived has a bit for each sequence number of telemetry that a consumer has received.
	arrived []uint64
}

func (b *benchmark) newProbe(name string) *probe {
	p := &probe{name: name, created: time.Now()}
	b.probes = append(b.probes, p)
	return p
}

// startProbes connects the probes' clients.
func (b *benchmark) startProbes(ctx context.Context) error {
	if b.o.multiplexed > 0 {
		if err := b.startFleet(ctx); err != nil {
			return err
		}
	}
	ends := [2]*node{b.members[0], b.members[len(b.members)-1]}
	var subscribed atomic.Int64
	clean, online := b.newProbe("clean-pair"), b.newProbe("command-online")
	// The receiver exits when ctx is done.
	go clean.receive(ctx, ends[1], asService("bystander"), &subscribed)
	for i := range b.o.live {
		// The receiver exits when ctx is done.
		go online.receive(ctx, ends[i%2], asDevice("live-"+storedID(i)), &subscribed)
	}
	if err := awaitCount(ctx, "probes connected", &subscribed, b.o.live+1); err != nil {
		return err
	}
	// The senders exit when ctx is done.
	go clean.publish(ctx, ends[0], func() string { return "bystander" }, false)
	if b.o.live > 0 {
		go online.publish(ctx, ends[0], func() string { return "live-" + storedID(rand.IntN(b.o.live)) }, false)
	}
	if b.o.devices > 0 {
		anyStored := func() string { return storedID(rand.IntN(b.o.devices)) }
		go b.newProbe("command-offline").publish(ctx, ends[0], anyStored, true)
		go b.newProbe("reconnect").reconnect(ctx, ends[1], anyStored)
	}
	for i := 0; b.o.telemetry > 0 && i < telemetryConsumers; i++ {
		as := asService(fmt.Sprint("ingest-", i))
		as.CleanStart = b.o.cleanConsumers
		// The receiver exits when ctx is done.
		go b.fleet.telemetry.receive(ctx, ends[i%2], as, &subscribed, "$share/ingest/"+telemetryTopic("+"))
	}
	clock.Sleep(ctx, 3*time.Second)
	for _, p := range b.probes {
		p.take() // discard the warm-up
	}
	if f := b.fleet; f != nil {
		f.call(func(*netpoll.Turn) { f.firstCheckedReport = f.reportCount })
	}
	return context.Cause(ctx)
}

// every calls f with each due time until ctx is done. Unlike a ticker, it never skips one.
func every(ctx context.Context, interval time.Duration, f func(due time.Time)) {
	for due := time.Now(); ctx.Err() == nil; due = due.Add(interval) {
		time.Sleep(time.Until(due))
		f(due)
	}
}

func (p *probe) record(due time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waits = append(p.waits, time.Since(due))
}

// recordCommand records the delivery of a message from appendCommand, unless an earlier run sent
// it.
func (p *probe) recordCommand(payload []byte) {
	if len(payload) < 8 {
		return
	}
	if due := time.Unix(0, int64(binary.BigEndian.Uint64(payload))); due.After(p.created) {
		p.record(due)
		if len(payload) == telemetrySize {
			p.recordArrival(binary.BigEndian.Uint64(payload[8:]))
		}
	}
}

func (p *probe) recordArrival(sequence uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for uint64(len(p.arrived)) <= sequence/64 {
		p.arrived = append(p.arrived, 0)
	}
	p.arrived[sequence/64] |= 1 << (sequence % 64)
}

func (p *probe) hasArrived(sequence uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return sequence/64 < uint64(len(p.arrived)) && p.arrived[sequence/64]&(1<<(sequence%64)) != 0
}

// take returns the measurements since the previous call.
func (p *probe) take() probeResult {
	p.mu.Lock()
	waits := p.waits
	p.waits = nil
	p.mu.Unlock()
	r := probeResult{Name: p.name, Started: p.started.Swap(0), Completed: len(waits), Closed: p.closed.Swap(0), Missing: p.missing.Swap(0)}
	if n := len(waits); n > 0 {
		slices.Sort(waits)
		ms := func(i int) float64 { return float64(waits[i].Microseconds()) / 1000 }
		r.P50, r.P99, r.Max = ms(n/2), ms(n*99/100), ms(n-1)
	}
	return r
}

// receive keeps a client connected and records the commands that it receives.
func (p *probe) receive(ctx context.Context, n *node, as *mqtt.Connect, subscribed *atomic.Int64, filters ...string) {
	filters = append(filters, commandTopic(string(as.ClientID)))
	for known := false; ; p.closed.Add(1) {
		c, err := dial(ctx, n, as)
		if err != nil {
			return
		}
		if known && !as.CleanStart && !c.resumed {
			p.missing.Add(1)
		}
		if len(filters) > 1 {
			c.reader = bufio.NewReaderSize(c.reader, consumerBuffer)
		}
		c.send(appendSubscribe(nil, filters...))
		for kind, body := c.read(); kind != 0; kind, body = c.read() {
			if kind == mqtt.PUBLISH {
				p.recordCommand(body)
			} else if kind == mqtt.SUBACK && !known {
				known = true
				subscribed.Add(1)
			}
		}
		c.close()
	}
}

// publish sends commands to the clients that target returns, and resends unacknowledged ones after
// a reconnect. If recordAcks is set, a command is complete when it is acknowledged.
func (p *probe) publish(ctx context.Context, n *node, target func() string, recordAcks bool) {
	schedule := make(chan time.Time, patience/commandInterval)
	go every(ctx, commandInterval, func(due time.Time) { // exits when ctx is done
		p.started.Add(1)
		schedule <- due
	})
	var unacked []time.Time
	for id := uint16(0); ; p.closed.Add(1) {
		c, err := dial(ctx, n, asService("sender-"+p.name))
		if err != nil {
			return
		}
		acks := make(chan struct{}, math.MaxUint16)
		go func() { // exits when the connection ends
			for c.await(mqtt.PUBACK) {
				acks <- struct{}{}
			}
			close(acks)
		}()
		send := func(due time.Time) {
			id = id%math.MaxUint16 + 1
			c.send(appendCommand(nil, commandTopic(target()), id, due))
		}
		for _, due := range unacked {
			send(due)
		}
		for open := true; open; {
			select {
			case due := <-schedule:
				unacked = append(unacked, due)
				send(due)
			case _, open = <-acks:
				if !open {
					break
				}
				if recordAcks {
					p.record(unacked[0])
				}
				unacked = unacked[1:]
			}
		}
		c.close()
	}
}

// reconnect resumes the sessions of the clients that target returns.
func (p *probe) reconnect(ctx context.Context, n *node, target func() string) {
	every(ctx, reconnectInterval, func(due time.Time) {
		p.started.Add(1)
		go func() { // exits after one connection
			c, err := dial(ctx, n, asDevice(target()))
			if err != nil {
				return
			}
			p.record(due)
			if !c.resumed {
				p.missing.Add(1)
			}
			c.disconnect()
		}()
	})
}
