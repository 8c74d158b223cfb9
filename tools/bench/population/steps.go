package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// step is an operation whose effect on the probes is measured.
type step struct {
	name, help string
	// run performs the operation, and may return a note for the report.
	run       func(b *benchmark, ctx context.Context, arg string) (note string, err error)
	arg       string // the text after a colon, or its default
	clustered bool   // needs more than one node
	unprobed  bool   // does not start the probes
}

var steps = []step{
	{name: "load", help: "store the devices", run: (*benchmark).load, unprobed: true},
	{name: "quiet", help: "only observe", run: func(*benchmark, context.Context, string) (string, error) { return "", nil }},
	{name: "kill", help: "kill the second node", run: signalVictim(os.Kill), clustered: true},
	{name: "storm", help: "kill the second node, and let all its multiplexed devices reconnect at once", run: (*benchmark).storm, clustered: true},
	{name: "stop", help: "stop the second node gracefully", run: signalVictim(syscall.SIGTERM), clustered: true},
	{name: "return", help: "start the second node again", run: (*benchmark).startVictim, clustered: true},
	{name: "add", help: "add a node and rebalance; later runs cannot reuse the directory", run: (*benchmark).add, clustered: true},
	{name: "coldstart", help: "kill all nodes and start them again", run: (*benchmark).coldStart},
	{name: "connect", help: "reconnect the multiplexed devices that are offline", run: (*benchmark).connectFleet},
	{name: "wills", help: "wait for the wills of offline multiplexed devices, and fail on one of a device that stayed connected", run: (*benchmark).checkWills, unprobed: true},
	{name: "list", help: "list the offline clients", run: (*benchmark).runCommand, arg: "client list --offline"},
	{name: "broadcast", help: "publish one message to all stored devices, or to broadcast:TOPIC", run: (*benchmark).broadcast, arg: broadcastTopic},
	{name: "telemetry", help: "change the rate of -telemetry, as in telemetry:50000", run: (*benchmark).setTelemetry},
	{name: "replay", help: "receive the retained status of all stored devices", run: (*benchmark).replay},
	{name: "heap", help: "report the live heap, and save heap profiles in the directory", run: (*benchmark).heap, unprobed: true},
	{name: "run", help: "run a millrace command, as in 'run:cluster drain n1'", run: (*benchmark).runCommand, arg: "status"},
}

func parseStep(text string, nodes int) (step, error) {
	name, arg, _ := strings.Cut(text, ":")
	i := slices.IndexFunc(steps, func(s step) bool { return s.name == name })
	if i < 0 {
		return step{}, fmt.Errorf("unknown step %q; -h lists the steps, and flags must precede them", name)
	}
	s := steps[i]
	if s.clustered && nodes == 1 {
		return s, fmt.Errorf("step %s needs a cluster; use -nodes 3", name)
	}
	s.name, s.arg = text, cmp.Or(arg, s.arg)
	return s, nil
}

func (b *benchmark) start(ctx context.Context, _ string) (string, error) {
	if b.o.hasLogins() {
		if err := b.writeAccessFiles(); err != nil {
			return "", err
		}
	}
	return b.launchAndBalance(ctx, b.members...)
}

func (b *benchmark) add(ctx context.Context, _ string) (string, error) {
	return b.launchAndBalance(ctx, b.nodes[len(b.members)])
}

func (b *benchmark) launchAndBalance(ctx context.Context, nodes ...*node) (string, error) {
	began := time.Now()
	if err := b.launch(ctx, nodes...); err != nil || len(b.members) == 1 {
		return "", err
	}
	note := fmt.Sprintf("ready after %.1f s", time.Since(began).Seconds())
	if _, err := b.command(ctx, "cluster", "rebalance"); err != nil {
		note += "; rebalance failed: " + err.Error() // the latencies are still of interest
	}
	return note, nil
}

func signalVictim(s os.Signal) func(*benchmark, context.Context, string) (string, error) {
	return func(b *benchmark, _ context.Context, _ string) (string, error) {
		b.victim().terminate(s)
		return "", nil
	}
}

func (b *benchmark) startVictim(ctx context.Context, _ string) (string, error) {
	return "", b.launch(ctx, b.victim())
}

func (b *benchmark) coldStart(ctx context.Context, _ string) (string, error) {
	running := b.runningNodes()
	b.killAll()
	return "", b.launch(ctx, running...)
}

var errNoFleet = errors.New("there are no multiplexed devices; set -multiplexed")

func (b *benchmark) storm(ctx context.Context, _ string) (string, error) {
	if b.fleet == nil {
		return "", errNoFleet
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	if err := b.fleet.openSockets(b.victim(), fail); err != nil {
		return "", err
	}
	b.fleet.victimsReturn.Store(true)
	defer b.fleet.victimsReturn.Store(false)
	b.victim().terminate(os.Kill)
	clock.Sleep(ctx, time.Second) // until the devices count as offline
	return "", b.fleet.awaitOnline(ctx)
}

func (b *benchmark) checkWills(ctx context.Context, _ string) (string, error) {
	if b.fleet == nil || !b.o.wills {
		return "", errors.New("no device has a will; set -multiplexed, leave -wills on, and run another step first")
	}
	c, err := dial(ctx, b.members[0], asService("monitor"))
	if err != nil {
		return "", err
	}
	defer c.close()
	c.send(appendSubscribe(nil, statusTopic("#")))
	published := make([]bool, b.o.multiplexed)
	for c.SetReadDeadline(time.Now().Add(10*time.Second)) == nil && c.await(mqtt.PUBLISH) {
		number, err := strconv.Atoi(strings.TrimPrefix(string(c.topic), statusTopic(muxIDPrefix)))
		if err == nil && number < len(published) {
			published[number] = true
		}
	}
	var correct, missing, wrong int
	b.fleet.call(func(*netpoll.Turn) {
		for i, d := range b.fleet.devices {
			switch {
			case published[i] && d.wasClosed:
				correct++
			case published[i]:
				wrong++
			case d.conn == nil:
				missing++
			}
		}
	})
	if missing+wrong > 0 {
		return "", fmt.Errorf("%d offline devices have no will, and %d connected ones have one", missing, wrong)
	}
	return fmt.Sprint(correct, " wills, none missing or wrong"), nil
}

func (b *benchmark) connectFleet(ctx context.Context, _ string) (string, error) {
	if b.fleet == nil {
		return "", errNoFleet
	}
	return "", b.fleet.connect(ctx)
}

func (b *benchmark) runCommand(ctx context.Context, args string) (string, error) {
	lines, err := b.command(ctx, strings.Fields(args)...)
	return fmt.Sprint(lines, " lines of output"), err
}

func (b *benchmark) load(ctx context.Context, _ string) (string, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var next, stored atomic.Int64
	for range maxConnecting {
		go func() { // exits after the last device, or when ctx is done
			for i := int(next.Add(1)) - 1; i < b.o.devices; i = int(next.Add(1)) - 1 {
				if err := storeDevice(ctx, b.members[i%len(b.members)], storedID(i)); err != nil {
					fail(err)
					return
				}
				stored.Add(1)
			}
		}()
	}
	return "", awaitCount(ctx, "devices stored", &stored, b.o.devices)
}

// storeDevice creates a persistent session with two subscriptions, and a retained status.
func storeDevice(ctx context.Context, n *node, id string) error {
	status := mqtt.Publish{QoS: 1, PacketID: 2, Retain: true, Topic: []byte(statusTopic(id)), Payload: []byte(`{"online":true,"firmware":"2.14.0","rssi":-61,"battery":97}`)}
	for stored := false; !stored; {
		c, err := dial(ctx, n, asDevice(id))
		if err != nil {
			return err
		}
		c.send(status.Append(appendSubscribe(nil, commandTopic(id), broadcastTopic), version))
		stored = c.await(mqtt.PUBACK)
		c.disconnect()
	}
	return nil
}

func (b *benchmark) broadcast(ctx context.Context, topic string) (string, error) {
	c, err := dial(ctx, b.members[0], asService("operator"))
	if err != nil {
		return "", err
	}
	defer c.close()
	_ = c.SetReadDeadline(time.Now().Add(patience))
	c.send(appendCommand(nil, topic, 1, time.Now()))
	return fmt.Sprint("acknowledged: ", c.await(mqtt.PUBACK)), nil
}

func (b *benchmark) setTelemetry(_ context.Context, rate string) (string, error) {
	perSecond, err := strconv.ParseUint(rate, 10, 32)
	if err != nil || b.o.telemetry == 0 {
		return "", errors.New("step telemetry needs the flag -telemetry, and a rate as in telemetry:50000")
	}
	b.fleet.call(func(*netpoll.Turn) { b.fleet.reports.perSecond = float64(perSecond) })
	return "", nil
}

func (b *benchmark) replay(ctx context.Context, _ string) (string, error) {
	c, err := dial(ctx, b.members[0], asService("explorer"))
	if err != nil {
		return "", err
	}
	defer c.close()
	c.send(appendSubscribe(nil, statusTopic("#")))
	count := 0
	for count < b.o.devices && c.SetReadDeadline(time.Now().Add(5*time.Second)) == nil && c.await(mqtt.PUBLISH) {
		count++
	}
	return fmt.Sprint(count, " messages"), nil
}

var heapStatistic = regexp.MustCompile(`\b(HeapAlloc|HeapObjects|NumGC) = \d+`)

func (b *benchmark) heap(ctx context.Context, _ string) (string, error) {
	var notes []string
	for _, n := range b.runningNodes() {
		profile, err := n.get(ctx, "/debug/pprof/heap?gc=1")
		if err != nil {
			return "", err
		}
		text, err := n.get(ctx, "/debug/pprof/heap?debug=1")
		if err = errors.Join(err, os.WriteFile(n.dir+".heap", profile, 0o600)); err != nil {
			return "", err
		}
		notes = append(notes, n.name+": "+strings.Join(heapStatistic.FindAllString(string(text), -1), ", "))
	}
	return strings.Join(notes, "; "), nil
}
