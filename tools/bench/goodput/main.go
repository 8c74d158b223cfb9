// Command goodput measures the delivered against the offered load, from half to ten times the
// capacity of a loopback cluster with default settings.
//
// Devices with persistent sessions publish messages of 1 KiB with QoS 1, and skip a message while
// their window is full. Fast workers consume them. The capacity is the highest delivery rate of a
// ramp that ends when deliveries fall behind.
//
//	make bench WORKLOAD=goodput ARGS="-nodes 3 -consumers results"
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/tools/bench/chart"
)

// options holds the flags.
type options struct {
	binary, plot, consumers         string
	settings                        []string
	nodes, factors                  []float64
	devices, window, receiveMaximum int
	capacity                        float64
	period                          time.Duration
}

func listFlag(to *[]float64) func(string) error {
	return func(text string) error {
		*to = nil
		for field := range strings.SplitSeq(text, ",") {
			n, err := strconv.ParseFloat(field, 64)
			if err != nil || n <= 0 {
				return fmt.Errorf("%q is not a positive number", field)
			}
			*to = append(*to, n)
		}
		return nil
	}
}

func main() {
	log.SetFlags(0)
	o := options{nodes: []float64{1, 3}, factors: []float64{0.5, 1, 2, 4, 10}}
	flag.StringVar(&o.binary, "bin", "bin/millrace", "the millrace binary")
	flag.StringVar(&o.plot, "plot", "bin/goodput.svg", "`file` for the plot")
	flag.Func("set", "a `setting` for all nodes, as section.key=value; repeatable", func(s string) error {
		o.settings = append(o.settings, s)
		return nil
	})
	flag.Func("nodes", "cluster `sizes`, separated by commas (default 1,3)", listFlag(&o.nodes))
	flag.Func("factors", "offered `loads` as multiples of the capacity (default 0.5,1,2,4,10)", listFlag(&o.factors))
	flag.StringVar(&o.consumers, "consumers", "group", "group: four members of a shared subscription; results: members that acknowledge after their result's PUBACK; "+
		"queue: consumers of a durable queue; session: one persistent subscriber")
	flag.IntVar(&o.devices, "devices", 2000, "number of devices")
	flag.IntVar(&o.window, "window", 20, "unacknowledged messages of each device")
	flag.IntVar(&o.receiveMaximum, "receive-maximum", 0, "Receive Maximum of the workers; 0 omits it")
	flag.Float64Var(&o.capacity, "capacity", 0, "capacity in messages per second; 0 measures it")
	flag.DurationVar(&o.period, "period", 10*time.Second, "duration of each load")
	flag.Parse()
	if _, ok := workloads[o.consumers]; !ok {
		log.Fatalf("goodput: invalid -consumers %q", o.consumers)
	}
	if err := run(&o); err != nil {
		log.Fatal("goodput: ", err)
	}
}

func run(o *options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	plot := chart.Plot{Title: "Delivered messages per second, in thousands", X: "offered load as a multiple of the capacity"}
	slices.Sort(o.factors)
	for _, nodes := range o.nodes {
		points, err := measure(ctx, o, int(nodes))
		if err != nil {
			return err
		}
		plot.Lines = append(plot.Lines, chart.Line{Name: fmt.Sprint("nodes: ", nodes), Points: points})
	}
	return os.WriteFile(o.plot, []byte(plot.SVG()), 0o600)
}

// measure prints the table for one cluster size, and returns its curve.
func measure(ctx context.Context, o *options, nodes int) (points []chart.Point, err error) {
	cluster, err := chaos.StartCluster(ctx, chaos.ClusterOptions{Program: o.binary, Nodes: nodes, Settings: o.settings})
	if err != nil {
		return nil, err
	}
	defer cluster.Close()
	l, err := startLoad(ctx, o, cluster.Nodes)
	if err != nil {
		return nil, err
	}
	defer l.stop()
	capacity := o.capacity
	if capacity == 0 {
		capacity = findCapacity(ctx, l)
	}
	fmt.Printf("nodes: %d, capacity: %.0f messages per second\n", nodes, capacity)
	fmt.Printf("%8s %13s %10s %11s %8s %9s %7s %12s\n", "OFFERED", "ACKNOWLEDGED", "DELIVERED", "OF CAPACITY", "BACKLOG", "REJECTED", "CLOSED", "QUIET DEVICE")
	for _, factor := range o.factors {
		r := l.offer(ctx, factor*capacity, o.period)
		fmt.Printf("%8.0f %13.0f %10.0f %10.0f%% %8d %9d %7d %12v\n",
			factor*capacity, r.acknowledged, r.delivered, 100*r.delivered/capacity, l.backlog(), r.rejected, r.closed, r.longestQuietWait.Round(time.Millisecond))
		points = append(points, chart.Point{X: factor, Y: r.delivered / 1000})
	}
	backlog, all := l.drain(ctx, capacity/2, capacity/10)
	fmt.Printf("at half the capacity, the backlog is gone after %v, and the devices' unanswered messages after %v\n", backlog.Round(drainInterval), all.Round(drainInterval))
	l.drain(ctx, 0, 0)
	fmt.Printf("acknowledged, but not delivered: %d\n\n", max(0, l.backlog()))
	return points, context.Cause(ctx)
}

// findCapacity raises the load until deliveries fall behind, and returns their highest rate.
func findCapacity(ctx context.Context, l *load) (capacity float64) {
	const step = 2 * time.Second
	l.offer(ctx, 1000, step)
	// One step can also fall behind because of a stall, so it is repeated.
	for rate, misses := 4000.0, 0; ctx.Err() == nil && misses < 2; {
		delivered := min(rate, l.offer(ctx, rate, step).delivered)
		if capacity = max(capacity, delivered); delivered < 0.85*rate {
			misses++
		} else {
			rate, misses = rate*1.5, 0
		}
	}
	l.drain(ctx, 0, 0)
	return capacity
}

const drainInterval = 100 * time.Millisecond

// drain offers a rate until at most left messages are undelivered, including those that the devices
// have sent into their windows. It returns how long that took, and from when on the acknowledged
// ones alone stayed within that number. It gives up after a minute.
func (l *load) drain(ctx context.Context, rate, left float64) (backlog, all time.Duration) {
	l.rate.Store(int64(rate))
	began := time.Now()
	for clock.Sleep(ctx, drainInterval) && time.Since(began) < time.Minute {
		if float64(l.backlog()) > left {
			backlog = time.Since(began) + drainInterval
		}
		if unanswered := l.sent.Load() - l.acknowledged.Load() - l.rejected.Load(); float64(unanswered+l.backlog()) <= left {
			break
		}
	}
	return backlog, time.Since(began)
}
