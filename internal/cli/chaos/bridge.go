package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// Bridge is a test setup of two brokers joined by connectors: a cluster that runs the connectors
// (Near) and a single remote node (Far). Messages flow in both directions. QoS 1 messages use a
// connector with default settings, and QoS 2 messages use an exactly-once connector.
type Bridge struct {
	Near, Far *Cluster
	Out, In   *Load
	link      *FaultyLinks // proxy between the two brokers
	rng       *rand.Rand
}

// nearNodes is the number of nodes in the cluster that runs the connectors.
const nearNodes = 3

// StartBridge starts both brokers and begins publishing at the given rate in messages per second.
func StartBridge(ctx context.Context, program string, rate int, seed uint64) (b *Bridge, err error) {
	b = &Bridge{rng: rand.New(rand.NewPCG(seed, 0))}
	defer func() {
		if err != nil {
			err = errors.Join(err, b.Close())
		}
	}()
	// Raise the session queue limit, because receivers may be offline for a long time.
	const room = "limits.max_queued_messages=10000000"
	if b.Far, err = StartCluster(ctx, ClusterOptions{Program: program, Nodes: 1, Settings: []string{room}}); err != nil {
		return b, err
	}
	ports, err := FreePorts(1)
	if err != nil {
		return b, err
	}
	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(ports[0]))
	if b.link, err = newFaultyLinks([]string{address}, []string{b.Far.Nodes[0].Addr}); err != nil {
		return b, err
	}
	settings := []string{room, "connectors.once.exactly_once=true"}
	for qos, name := range []string{1: "least", 2: "once"} {
		if name != "" {
			at := "connectors." + name
			settings = append(settings, at+".url=mqtt://"+address, fmt.Sprintf("%s.out=verify/out/%d/#", at, qos), fmt.Sprintf("%s.in=verify/in/%d/#", at, qos))
		}
	}
	if b.Near, err = StartCluster(ctx, ClusterOptions{Program: program, Nodes: nearNodes, Settings: settings}); err != nil {
		return b, err
	}
	load := func(way string, from, to *Cluster) *Load {
		return StartLoad(context.WithoutCancel(ctx), LoadOptions{
			Dial: from.Dial, Nodes: len(from.Nodes), Queue: "verify", Rate: rate / 2, Bridged: way, Far: to.Dial, FarNodes: len(to.Nodes),
			Burst: min(rate/200, 200), // so that many messages are in flight during a fault
		})
	}
	b.Out = load("out", b.Near, b.Far)
	// Wait for the connectors to subscribe on the remote broker. Messages published there earlier
	// would be lost.
	for _, name := range []string{"least", "once"} {
		if err := b.waitSubscribed(ctx, name); err != nil {
			return b, err
		}
	}
	b.In = load("in", b.Far, b.Near)
	return b, nil
}

// waitSubscribed waits until the inbound connection of the named connector is up.
func (b *Bridge) waitSubscribed(ctx context.Context, name string) error {
	for {
		var connector struct {
			Connections []struct {
				Direction string
				Up        bool
			}
		}
		err := get(ctx, "http://"+b.Near.Nodes[0].Admin+"/api/v1/connectors/"+name, &connector)
		for _, c := range connector.Connections {
			if c.Direction == "in" && c.Up {
				return nil
			}
		}
		clock.Sleep(ctx, 50*time.Millisecond)
		if ctx.Err() != nil {
			return errors.Join(fmt.Errorf("inbound connection of connector %s did not come up: %w", name, context.Cause(ctx)), err)
		}
	}
}

// Acknowledged returns the number of acknowledged messages in both directions.
func (b *Bridge) Acknowledged() int { return b.Out.Acknowledged() + b.In.Acknowledged() }

// BridgeFault is a fault that can be injected into a Bridge.
type BridgeFault struct {
	Name  string
	About string
	do    func(b *Bridge, ctx context.Context) error
}

// BridgeFaults lists all faults that Bridge.Run injects.
var BridgeFaults = []BridgeFault{
	{"kill here", "kill and restart one cluster node", func(b *Bridge, ctx context.Context) error {
		return b.kill(ctx, b.Near.Nodes[b.rng.IntN(nearNodes)])
	}},
	{"kill all", "kill and restart all cluster nodes", func(b *Bridge, ctx context.Context) error { return b.kill(ctx, b.Near.Nodes...) }},
	{"kill there", "kill and restart the remote broker", func(b *Bridge, ctx context.Context) error { return b.kill(ctx, b.Far.Nodes...) }},
	{"cut", "close all connections between the two brokers", func(b *Bridge, ctx context.Context) error {
		for range 1 + b.rng.IntN(10) {
			b.link.DropConnections()
			clock.Sleep(ctx, b.randomDuration(300*time.Millisecond))
		}
		return nil
	}},
	{"stall", "block traffic between the two brokers without closing connections", func(b *Bridge, ctx context.Context) error {
		b.link.Cut(LinkDirection{unknownNode, 0}, LinkDirection{0, unknownNode})
		clock.Sleep(ctx, b.randomDuration(2*cutTime))
		b.link.Heal()
		return nil
	}},
}

func (b *Bridge) randomDuration(longest time.Duration) time.Duration {
	return time.Duration(b.rng.Int64N(int64(longest)))
}

func (b *Bridge) kill(ctx context.Context, nodes ...*Node) error {
	var errs []error
	for _, n := range nodes {
		errs = append(errs, n.Kill())
	}
	clock.Sleep(ctx, b.randomDuration(time.Second))
	return errors.Join(errors.Join(errs...), b.Near.Revive(ctx), b.Far.Revive(ctx))
}

// Run injects random faults one at a time, with a pause between them, until the given number of
// messages has been acknowledged or ctx is done. After each fault, it waits until both brokers
// accept messages again and then calls the say function.
func (b *Bridge) Run(ctx context.Context, messages int, pause time.Duration, say func(fault string)) error {
	for b.Acknowledged() < messages {
		clock.Sleep(ctx, pause)
		if ctx.Err() != nil {
			return nil
		}
		f := BridgeFaults[b.rng.IntN(len(BridgeFaults))]
		b.Out.Outage(f.Name)
		b.In.Outage(f.Name)
		err := f.do(b, ctx)
		if err == nil {
			err = errors.Join(b.Out.WaitRecovered(ctx), b.In.WaitRecovered(ctx))
		}
		if err != nil {
			return ignoreIfDone(ctx, err)
		}
		say(f.Name)
	}
	return nil
}

// Drain restores all nodes and links, because the last fault may have been interrupted. It then
// waits for outstanding deliveries and returns the results for both directions.
func (b *Bridge) Drain(ctx context.Context) (*Result, error) {
	b.link.Heal()
	if err := errors.Join(b.Near.Revive(ctx), b.Far.Revive(ctx)); err != nil {
		return nil, err
	}
	r, in := b.Out.Drain(ctx), b.In.Drain(ctx)
	r.Others = append(r.Others, in.Others...)
	return r, nil
}

// Close stops the load, both brokers and the proxy.
func (b *Bridge) Close() (err error) {
	for _, l := range []*Load{b.Out, b.In} {
		if l != nil {
			l.Close()
		}
	}
	for _, c := range []*Cluster{b.Near, b.Far} {
		if c != nil {
			err = errors.Join(err, c.Close())
		}
	}
	if b.link != nil {
		err = errors.Join(err, b.link.close())
	}
	return err
}
