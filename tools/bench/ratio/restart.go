package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

const (
	restartWindow   = 1000 // messages in flight per publisher
	sessionCreators = 64   // sessions created concurrently, so that they share disk syncs
	sessionSample   = 100  // sessions whose messages are checked after the restart
	receiveTimeout  = time.Minute
)

// restartOptions holds the flags of the restart suite.
type restartOptions struct {
	messages, sessions, size, publishers int
	kill                                 bool
}

// addFlags registers the flags and sets their defaults.
func (o *restartOptions) addFlags(flags *flag.FlagSet) {
	addCount := func(n *int, name string, value int, usage string) {
		*n = value
		flags.Func(name, fmt.Sprintf("%s (restart suite; default %d)", usage, value), func(s string) (err error) {
			*n, err = strconv.Atoi(s)
			if err != nil || *n < 1 {
				return fmt.Errorf("must be a positive integer, such as %d", value)
			}
			return nil
		})
	}
	addCount(&o.messages, "messages", 1_000_000, "total `number` of messages stored before the restart")
	addCount(&o.sessions, "sessions", 1000, "`number` of offline persistent sessions")
	addCount(&o.size, "size", 10, "payload size in `bytes`")
	addCount(&o.publishers, "publishers", 1, "`number` of publishing clients")
	flags.BoolVar(&o.kill, "kill", false, "stop the node with SIGKILL instead of SIGTERM (restart suite)")
}

// restarts returns the workloads of the restart suite.
func restarts() []workload {
	return []workload{
		restartWorkload("1-queue", "one queue", 1, false),
		restartWorkload("100-queues", "100 queues", 100, false),
		restartWorkload("1000-queues", "1,000 queues", 1000, false),
		restartWorkload("sessions", "offline persistent sessions", 0, true),
		restartWorkload("mixed", "1,000 queues and offline persistent sessions", 1000, true),
	}
}

// restartWorkload returns a workload that spreads messages over queues and, optionally, offline
// sessions, and then measures a restart.
func restartWorkload(name, about string, queues int, withSessions bool) workload {
	const mib = 1 << 20
	w := workload{name: name, only: []string{"millrace"}, figures: []figure{
		{name: name + " ready", unit: "ms", of: func(r *bench.Result) float64 { return stage(r, "recovery").Seconds * 1e3 }},
		{name: name + " startup CPU", unit: "CPU-ms", of: func(r *bench.Result) float64 { return stage(r, "recovery").BrokerCPU * 1e3 }},
		{name: name + " peak memory", unit: "MiB", of: func(r *bench.Result) float64 { return float64(stage(r, "recovery").RSSAfter) / mib }},
		{name: name + " memory before", unit: "MiB", of: func(r *bench.Result) float64 { return float64(stage(r, "store").RSSAfter) / mib }},
		cost(name+" store", "store", false, 0), rate(name+" store rate", "store", 0),
	}}
	w.scenario.About = "restart with messages in " + about
	w.measure = func(ctx context.Context, h *brokers.Builder, broker string, o options) (*bench.Result, error) {
		load := restartLoad{o.restart, queues}
		if !withSessions {
			load.sessions = 0
		}
		return measureRestart(ctx, h, broker, load)
	}
	return w
}

// measureRestart stores the load on a new node, restarts the node and checks its sessions. In the
// "recovery" stage of the result, RSSAfter is the peak memory until the node accepted a client.
func measureRestart(ctx context.Context, h *brokers.Builder, broker string, load restartLoad) (*bench.Result, error) {
	h = h.With("--set", "limits.max_queued_messages=100000000", "--set", "limits.max_queued_bytes=1GiB")
	b, err := h.Start(ctx, broker)
	if err != nil {
		return nil, err
	}
	defer func() { b.Stop() }()
	if err := load.createSessions(ctx, b.Addr); err != nil {
		return nil, fmt.Errorf("creating sessions: %w", err)
	}
	empty, began := bench.UsageOf(b.PIDs()), time.Now()
	if err := runConcurrently(load.publishers, func(n int) error { return load.publishShare(ctx, b.Addr, n) }); err != nil {
		return nil, fmt.Errorf("publishing: %w", err)
	}
	full := bench.UsageOf(b.PIDs())
	store := bench.StageResult{
		Name: "store", Unit: "messages", Units: uint64(load.messages), Seconds: time.Since(began).Seconds(),
		BrokerPerM: (full.CPU - empty.CPU).Seconds() * 1e6 / float64(load.messages), RSSAfter: full.RSS,
	}
	if load.kill {
		b.Kill()
	} else if err := b.Shutdown(ctx); err != nil {
		return nil, err
	}
	began = time.Now()
	restarted, err := h.Relaunch(ctx, b)
	if err != nil {
		return nil, err
	}
	b = restarted
	if err := connectOnce(b.Addr); err != nil {
		return nil, err
	}
	recovery := bench.StageResult{
		Name: "recovery", Seconds: time.Since(began).Seconds(), BrokerCPU: bench.UsageOf(b.PIDs()).CPU.Seconds(), RSSAfter: brokers.PeakMemory(b.PID),
	}
	if err := load.checkSessions(ctx, b.Addr); err != nil {
		return nil, err
	}
	return &bench.Result{Stages: []bench.StageResult{store, recovery}}, nil
}

// restartLoad describes the stored messages. Its destinations are numbered from 0, sessions first
// and then queues. Message i goes to destination i modulo the number of destinations.
type restartLoad struct {
	restartOptions
	queues int
}

func (l restartLoad) destinations() int { return l.sessions + l.queues }

// topic returns the topic of a destination.
func (l restartLoad) topic(destination int) string {
	if destination < l.sessions {
		return "to/" + strconv.Itoa(destination)
	}
	return "$queue/q" + strconv.Itoa(destination-l.sessions)
}

// dialSession connects to persistent session n. It uses MQTT 3.1.1, which needs no expiry interval.
func dialSession(ctx context.Context, addr string, n int) (*client.Client, error) {
	return client.Dial(ctx, client.Options{URL: addr, Version: mqtt.V311, ClientID: "offline-" + strconv.Itoa(n)})
}

// createSessions creates the offline sessions, each subscribed to its own topic.
func (l restartLoad) createSessions(ctx context.Context, addr string) error {
	return runConcurrently(sessionCreators, func(first int) error {
		for n := first; n < l.sessions; n += sessionCreators {
			c, err := dialSession(ctx, addr, n)
			if err != nil {
				return err
			}
			if err := cmp.Or(c.SubscribeTo(ctx, 1, l.topic(n)), c.Disconnect(nil)); err != nil {
				return err
			}
		}
		return nil
	})
}

// publishShare publishes one publisher's share of the messages at QoS 1, and returns when all are
// acknowledged. It uses MQTT 5.0, in which the broker reports rejected messages.
func (l restartLoad) publishShare(ctx context.Context, addr string, publisher int) error {
	c, err := client.Dial(ctx, client.Options{URL: addr, CleanStart: true})
	if err != nil {
		return err
	}
	defer c.Close()
	p := &mqtt.Publish{QoS: 1, Payload: make([]byte, l.size)}
	for i := range p.Payload {
		p.Payload[i] = '0' + byte(i%10)
	}
	var inFlight []*client.Token
	next, end := l.messages*publisher/l.publishers, l.messages*(publisher+1)/l.publishers
	for next < end || len(inFlight) > 0 {
		for ; next < end && len(inFlight) < restartWindow; next++ {
			p.Topic = []byte(l.topic(next % l.destinations()))
			t, err := c.Start(ctx, p)
			if err != nil {
				return err
			}
			inFlight = append(inFlight, t)
		}
		if err := inFlight[0].Wait(ctx); err != nil {
			return err
		}
		inFlight = inFlight[1:]
	}
	return nil
}

// checkSessions resumes an evenly spaced sample of the sessions. It returns an error unless each
// of them still exists and receives as many messages as were published to it.
func (l restartLoad) checkSessions(ctx context.Context, addr string) error {
	for n := 0; n < l.sessions; n += max(1, l.sessions/sessionSample) {
		if err := l.drainSession(ctx, addr, n); err != nil {
			return fmt.Errorf("session %d after the restart: %w", n, err)
		}
	}
	return nil
}

// drainSession resumes session n and receives the messages that were published to it.
func (l restartLoad) drainSession(ctx context.Context, addr string, n int) error {
	c, err := dialSession(ctx, addr, n)
	if err != nil {
		return err
	}
	defer c.Close()
	if !c.Connack().SessionPresent {
		return errors.New("the session no longer exists")
	}
	want := (l.messages - n + l.destinations() - 1) / l.destinations()
	for got := range want {
		ctx, cancel := context.WithTimeout(ctx, receiveTimeout)
		_, err := c.Receive(ctx)
		cancel()
		if err != nil {
			return fmt.Errorf("received only %d of %d messages: %w", got, want, err)
		}
	}
	return nil
}

// runConcurrently calls f(0) to f(n-1) in separate goroutines, waits for all of them, and returns
// the first non-nil error in that order.
func runConcurrently(n int, f func(int) error) error {
	errs := make([]error, n)
	var running sync.WaitGroup
	for i := range n {
		running.Go(func() { errs[i] = f(i) })
	}
	running.Wait()
	return cmp.Or(errs...)
}
