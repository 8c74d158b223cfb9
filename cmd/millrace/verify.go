package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/chaos"
	"github.com/millrace-mq/millrace/internal/client"
)

// verifyOptions holds the flags and the state of `millrace verify`.
type verifyOptions struct {
	output  string
	minutes float64
	kills   int
	rate    int
	most    time.Duration
	rest    time.Duration
	seed    uint64
	only    []string
	targets []string

	connectors bool
	messages   int
}

func verifyCommand() *cobra.Command {
	o := new(verifyOptions)
	c := &cobra.Command{
		Use:   "verify",
		Short: "Kill nodes and cut their links under load, and see whether a message is lost",
		Long: `Kill nodes and cut their links under load, and see whether a message is lost. Three nodes run on this machine, as
processes of their own with a temporary folder, which is gone afterwards. Clients use a queue, publish at QoS 1 and 2 to
others, whose sessions are kept, alone or in groups, or who are connected all the time; they replace and clear retained
messages, and retain whether they are there, with a will that says the contrary. Meanwhile one thing after the other is
done to the nodes:

  kill      one is killed, and starts again          cut      two hear nothing of each other for a while
  pause     one stands still                         deafen   one does not hear another one, which hears it
  stop      one is restarted in order                isolate  one and all others hear nothing of each other
  kill all  all are killed at once                   flap     the same, several times for a moment
  leave     one misses something, then all restart   slow     what goes between two takes longer

The report says what became of the messages, and how long the queue took none each time. The exit status is 1 if one that
was acknowledged is lost or out of order, or one of the queue or of QoS 2 is there twice. Of those who keep no session a
message is lost if it did not come though their connection lasted; of those who are there or not, a will or a status.

With --target the same clients use a broker that runs already, Mosquitto for instance, whose nodes are left alone. Then
the report names what was not tried. Topics begin with "verify-", and nothing is left of them.

With --connectors the three nodes exchange messages with another broker on this machine, by connectors. Nodes on both
sides are killed, and the link between them is cut and stalls.`,
		Example: `  millrace verify --minutes 10
  millrace verify --kills 200 --max-failover 300ms -o json
  millrace verify --only isolate,flap --seed 7
  millrace verify --target mqtt://10.0.0.5:1883 --minutes 5
  millrace verify --connectors --messages 100000`,
		Args: takes(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return o.run(c) },
	}
	f := c.Flags()
	f.Float64Var(&o.minutes, "minutes", 1, "how `long` it goes on")
	f.IntVar(&o.kills, "kills", 0, "use the queue alone, and do nothing but kill nodes, this many `times`, however long it takes")
	f.BoolVar(&o.connectors, "connectors", false, "have messages go to another broker and come from there: see above")
	f.IntVar(&o.messages, "messages", 0, "with --connectors, go on until so many `messages` were acknowledged, however long it takes")
	f.IntVar(&o.rate, "rate", 3000, "messages per `second`, as many of each kind")
	f.StringSliceVar(&o.targets, "target", nil, "use the broker at these `addresses` instead, one for each of its nodes, Millrace or another: see above")
	f.StringSliceVar(&o.only, "only", nil, "do these things alone: "+chaos.FaultNames())
	f.Uint64Var(&o.seed, "seed", 0, "`number` from which it follows what is done to the nodes, in which order and for how long; 0: any, which the report names")
	spanVar(f, &o.rest, "rest", "", time.Second, "how long the nodes are left alone between one thing and the next")
	spanVar(f, &o.most, "max-failover", "", 0, "fail also if the queue took no messages for longer than this after a node was killed or paused; 0: do not")
	f.StringVarP(&o.output, "output", "o", "text", "`format` of the report: text or json")
	return c
}

func (o *verifyOptions) check() error {
	if err := textOrJSON(o.output); err != nil {
		return err
	}
	switch {
	case o.rate < 100 || o.rate > 100_000:
		return fmt.Errorf("--rate %d: 100 to 100000 are accepted", o.rate)
	case o.minutes <= 0 || o.minutes > 60*24*7:
		return fmt.Errorf("--minutes %v: more than 0, and a week at most", o.minutes)
	case o.kills < 0:
		return fmt.Errorf("--kills %d: 0 or more", o.kills)
	case o.messages < 0 || o.messages > 0 && !o.connectors:
		return fmt.Errorf("--messages %d: 0 or more, with --connectors", o.messages)
	case o.connectors && (len(o.targets) > 0 || o.kills > 0 || len(o.only) > 0 || o.most > 0):
		return errors.New("--connectors: leave out --target, --kills, --only and --max-failover")
	case len(o.targets) > 0 && (o.kills > 0 || len(o.only) > 0 || o.most > 0):
		return errors.New("--target: nothing is done to nodes that somebody else runs: leave out --kills, --only and --max-failover")
	}
	for _, url := range o.targets {
		if err := client.CheckURL(url); err != nil {
			return fmt.Errorf("--target: %w", err)
		}
	}
	return nil
}

func (o *verifyOptions) run(c *cobra.Command) error {
	if err := o.check(); err != nil {
		return err
	}
	if o.seed == 0 {
		o.seed = rand.Uint64()
	}
	ctx, stop := interruptible(c)
	defer stop()
	told := c.OutOrStdout()
	if o.output == "json" {
		told = c.ErrOrStderr()
	}
	attempt := o.besiege
	if len(o.targets) > 0 {
		attempt = o.visit
	} else if o.connectors {
		attempt = o.bridge
	}
	r, err := attempt(ctx, told)
	if err != nil {
		return err
	}
	if o.output == "json" {
		err = writeJSON(c.OutOrStdout(), r)
	} else {
		err = o.write(c.OutOrStdout(), r)
	}
	if worst := r.Worst("kill", "pause"); o.most > 0 && worst > float64(o.most.Milliseconds()) {
		err = errors.Join(err, fmt.Errorf("the queue took no messages for %.0f ms, longer than %v", worst, o.most))
	}
	return errors.Join(err, r.Err())
}

// The queue that is used.
const (
	verifyNodes      = 3
	verifyPartitions = 3
	verifyQueue      = "verify"
	// endTime is how long it may take at the end until all nodes are up and have everything, and
	// then until everything is delivered.
	endTime = 5 * time.Minute
)

func (o *verifyOptions) besiege(ctx context.Context, told io.Writer) (r *chaos.Result, err error) {
	attacks := chaos.Faults
	if o.kills > 0 {
		o.only = []string{"kill"}
	}
	if len(o.only) > 0 {
		if attacks, err = chaos.Named(o.only...); err != nil {
			return nil, fmt.Errorf("--only: %w", err)
		}
	}
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	fmt.Fprintln(told, "Starting three nodes on this machine ...")
	cluster, err := chaos.StartCluster(ctx, chaos.ClusterOptions{
		Program: program, Nodes: verifyNodes, Settings: []string{fmt.Sprint("queues.defaults.partitions=", verifyPartitions)}, Links: true,
	})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()
	load := chaos.StartLoad(context.WithoutCancel(ctx), chaos.LoadOptions{
		Dial: cluster.Dial, Nodes: verifyNodes, Queue: verifyQueue, Partitions: verifyPartitions, Publishers: 2 * verifyNodes, Consumers: verifyNodes, Rate: o.rate, Topics: o.kills == 0, Connected: o.kills == 0, Shared: o.kills == 0,
	})
	defer load.Close()
	began := time.Now()
	s := &chaos.Run{Cluster: cluster, Load: load, Say: func(cause string, took time.Duration) {
		fmt.Fprintf(told, "%7.1f s  %-8s  messages taken again after %d ms; %d acknowledged so far\n", time.Since(began).Seconds(), cause, took.Milliseconds(), load.Acknowledged())
	}, Rest: o.rest, Seed: o.seed}
	if o.kills > 0 {
		err = s.Run(ctx, o.kills, attacks...)
	} else {
		limit, cancel := context.WithTimeout(ctx, time.Duration(o.minutes*float64(time.Minute)))
		err = s.Run(limit, math.MaxInt, attacks...)
		cancel()
	}
	if err != nil {
		return nil, err
	}
	fmt.Fprintln(told, "Waiting until all nodes have everything ...")
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTime)
	defer cancel()
	if err := s.End(end); err != nil {
		return nil, err
	}
	end, cancel = context.WithTimeout(context.WithoutCancel(ctx), endTime)
	defer cancel()
	return s.Report(load.Drain(end)), nil
}

// visit has the same clients use a broker that somebody else runs.
func (o *verifyOptions) visit(ctx context.Context, told io.Writer) (*chaos.Result, error) {
	t, err := chaos.Reach(ctx, o.targets)
	if err != nil {
		return nil, err
	}
	load := chaos.StartLoad(context.WithoutCancel(ctx), chaos.LoadOptions{
		Dial: t.Dial, Nodes: len(o.targets), Queue: fmt.Sprintf("verify-%x", uint32(o.seed)), Rate: o.rate, Topics: true, Connected: true, Shared: t.Shares,
	})
	defer load.Close()
	began := time.Now()
	limit, cancel := context.WithTimeout(ctx, time.Duration(o.minutes*float64(time.Minute)))
	defer cancel()
	for tick := time.NewTicker(10 * time.Second); limit.Err() == nil; {
		select {
		case <-tick.C:
			fmt.Fprintf(told, "%7.1f s  %d acknowledged so far\n", time.Since(began).Seconds(), load.Acknowledged())
		case <-limit.Done():
			tick.Stop()
		}
	}
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), endTime)
	defer cancel()
	r := load.Drain(end)
	r.LeftOut = []string{"killing, pausing and restarting nodes, and cutting their links", "queues, and the comparison of what the nodes keep"}
	if !t.Shares {
		r.LeftOut = append(r.LeftOut, "shared subscriptions, which this broker does not have")
	}
	if err := load.Tidy(end); err != nil {
		fmt.Fprintln(told, "What was retained, or sessions, may be left at the broker:", err)
	}
	return r, nil
}

// write prints the report for people.
func (o *verifyOptions) write(w io.Writer, r *chaos.Result) error {
	counts := newTextTable(w, "MESSAGES", "PUBLISHED", "ACKNOWLEDGED", "CAME", "AGAIN", "LOST", "DOUBLED", "OUT OF ORDER", "CONNECTIONS ENDED")
	var lines [][]string
	for _, k := range append([]*chaos.Result{r}, r.Others...) {
		if k == r && (len(o.targets) > 0 || o.connectors) {
			continue // there is no queue
		}
		line := []string{cmp.Or(k.Name, "queue")}
		for _, n := range []int{k.Sent, k.Acknowledged, k.Delivered, k.Redelivered, k.Lost, k.Doubled, k.Reordered, k.Ended} {
			line = append(line, fmt.Sprint(n))
		}
		lines = append(lines, line)
	}
	fmt.Fprintln(w)
	if err := counts.write(lines); err != nil {
		return err
	}
	fmt.Fprintln(w)
	if o.connectors {
		return o.writeBridge(w, r)
	}
	if len(r.LeftOut) > 0 {
		_, err := fmt.Fprintf(w, "Left out, as the nodes are somebody else's:\n  %s\n", strings.Join(r.LeftOut, "\n  "))
		return err
	}
	rows := [][]string{}
	for _, a := range chaos.Faults {
		cause := a.Name
		if n := r.Times(cause); n > 0 {
			ms := func(percent int) string { return fmt.Sprintf("%.0f ms", r.Quantile(cause, percent)) }
			rows = append(rows, []string{cause, fmt.Sprint(n), ms(50), ms(99), ms(100)})
		}
	}
	if err := newTextTable(w, "DONE TO NODES", "TIMES", "NO MESSAGES FOR (P50)", "P99", "MOST").write(rows); err != nil {
		return err
	}
	same := "the same on all"
	if len(r.Unequal) > 0 {
		same = "not the same on all"
	}
	fmt.Fprintf(w, "\nThe nodes' logs were compared byte by byte before each of these and at the end, %d entries in all: %s.\nWhat was done, in which order: --seed %d.\n", r.Compared, same, o.seed)
	return nil
}
