package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"time"
)

// Bridge is two brokers with connectors between them: a cluster that has them, and a node
// elsewhere. Each sends messages to the other, of QoS 1 by a connector as it comes, and of QoS 2 by
// one that has each once.
type Bridge struct {
	Near, Far *Cluster
	Out, In   *Load
	link      *FaultyLinks // between them
	dice      *rand.Rand
}

// nearNodes is how many nodes the cluster has.
const nearNodes = 3

// StartBridge starts the brokers, and to publish at a rate.
func StartBridge(ctx context.Context, program string, rate int, seed uint64) (b *Bridge, err error) {
	b = &Bridge{dice: rand.New(rand.NewPCG(seed, 0))}
	defer func() {
		if err != nil {
			err = errors.Join(err, b.Close())
		}
	}()
	// whoever is to get them may be away for long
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
			Burst: min(rate/200, 200), // so that a fault finds many on their way
		})
	}
	b.Out = load("out", b.Near, b.Far)
	for _, name := range []string{"least", "once"} { // before they fetch messages are for nobody
		if err := b.fetches(ctx, name); err != nil {
			return b, err
		}
	}
	b.In = load("in", b.Far, b.Near)
	return b, nil
}

// fetches waits until a connector has subscribed.
func (b *Bridge) fetches(ctx context.Context, name string) error {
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
		if rest(ctx, 50*time.Millisecond); ctx.Err() != nil {
			return errors.Join(fmt.Errorf("connector %s does not receive: %w", name, context.Cause(ctx)), err)
		}
	}
}

// Acknowledged counts messages of both ways.
func (b *Bridge) Acknowledged() int { return b.Out.Acknowledged() + b.In.Acknowledged() }

// BridgeFault is something that a Bridge suffers.
type BridgeFault struct {
	Name  string
	About string
	do    func(b *Bridge, ctx context.Context) error
}

// BridgeFaults are all of them.
var BridgeFaults = []BridgeFault{
	{"kill here", "a node of the cluster is killed, and starts again", func(b *Bridge, ctx context.Context) error {
		return b.kill(ctx, b.Near.Nodes[b.dice.IntN(nearNodes)])
	}},
	{"kill all", "all of them", func(b *Bridge, ctx context.Context) error { return b.kill(ctx, b.Near.Nodes...) }},
	{"kill there", "the other broker is killed, and starts again", func(b *Bridge, ctx context.Context) error { return b.kill(ctx, b.Far.Nodes...) }},
	{"cut", "all connections between the two end", func(b *Bridge, ctx context.Context) error {
		for range 1 + b.dice.IntN(10) {
			b.link.Break()
			rest(ctx, b.upTo(300*time.Millisecond))
		}
		return nil
	}},
	{"stall", "nothing passes between them for a while, and the connections stay", func(b *Bridge, ctx context.Context) error {
		b.link.Cut(LinkDirection{stranger, 0}, LinkDirection{0, stranger})
		rest(ctx, b.upTo(2*cutTime))
		b.link.Mend()
		return nil
	}},
}

func (b *Bridge) upTo(longest time.Duration) time.Duration {
	return time.Duration(b.dice.Int64N(int64(longest)))
}

func (b *Bridge) kill(ctx context.Context, nodes ...*Node) error {
	var errs []error
	for _, n := range nodes {
		errs = append(errs, n.Kill())
	}
	rest(ctx, b.upTo(time.Second))
	return errors.Join(errors.Join(errs...), b.Near.Revive(ctx), b.Far.Revive(ctx))
}

// Run does one thing after the other to the brokers and the link, with a rest between, until enough
// messages were acknowledged. say is told of each when both take messages again.
func (b *Bridge) Run(ctx context.Context, messages int, pause time.Duration, say func(fault string)) error {
	for b.Acknowledged() < messages {
		if rest(ctx, pause); ctx.Err() != nil {
			return nil
		}
		f := BridgeFaults[b.dice.IntN(len(BridgeFaults))]
		b.Out.Outage(f.Name)
		b.In.Outage(f.Name)
		err := f.do(b, ctx)
		if err == nil {
			err = errors.Join(b.Out.Recovered(ctx), b.In.Recovered(ctx))
		}
		if err != nil {
			return unlessOver(ctx, err)
		}
		say(f.Name)
	}
	return nil
}

// Drain has all nodes up again, as the last fault may have been cut short, waits until everything
// has come, and judges both ways.
func (b *Bridge) Drain(ctx context.Context) (*Result, error) {
	b.link.Mend()
	if err := errors.Join(b.Near.Revive(ctx), b.Far.Revive(ctx)); err != nil {
		return nil, err
	}
	r, in := b.Out.Drain(ctx), b.In.Drain(ctx)
	r.Others = append(r.Others, in.Others...)
	return r, nil
}

// Close ends everything.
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
