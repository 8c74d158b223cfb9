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

	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/transport/client"
)

// verifyOptions holds the flags and the state of `millrace verify`.
type verifyOptions struct {
	output      string
	minutes     float64
	nodes       int
	kills       int
	rate        int
	maxFailover time.Duration
	rest        time.Duration
	seed        uint64
	only        []string
	targets     []string

	connectors bool
	messages   int
}

func verifyCommand() *cobra.Command {
	o := new(verifyOptions)
	c := &cobra.Command{
		Use:   "verify",
		Short: "Run a chaos test that checks for message loss under failures",
		Long: `Run a chaos test: inject node and network failures under load, and check for message loss.
The test starts three nodes as separate processes on this machine, in a temporary directory
that is removed afterwards.

The report has a row for each of these workloads:

  queue       a durable queue
  persistent  QoS 1 and 2 delivery to persistent sessions ("kept" in JSON output and errors)
  connected   delivery to always-connected clients without a persistent session
  shared      QoS 1 and 2 delivery through shared subscriptions
  retained    retained messages
  presence    presence tracking with will messages
  status      the broker's own statuses of clients under $presence/

These faults are injected one at a time. Use their names with --only:

  kill      kill one node, then restart it
  pause     freeze one node
  stop      restart one node gracefully
  kill all  kill all nodes at once
  leave     let one node fall behind, then restart all nodes
  cut       partition two nodes from each other
  deafen    block traffic between two nodes in one direction (shown as "one-way cut")
  isolate   partition one node from all others
  flap      isolate one node briefly, several times
  slow      add latency between two nodes

With --nodes 5, the test starts five nodes with cluster.replication_factor 5, and also makes
two nodes fail at once:

  kill two    kill two nodes, and restart them after the other three have recovered
  kill+pause  kill one node and freeze another
  split       partition two nodes from the other three

The report shows message counts and how long the queue was unavailable after each fault. The
exit status is 1 if an acknowledged message is lost or out of order, or if a queue or QoS 2
message is duplicated. For clients without a persistent session, a message counts as lost only
if the client stayed connected. For presence tracking, a missing will message or status counts
as lost.

With --target, the workload runs against an existing broker, such as Mosquitto, and no faults
are injected. The report lists the skipped checks. Test topics start with "verify-" and are
cleaned up afterwards.

With --connectors, the three nodes exchange messages with a second local broker through
connectors. The workloads "out" and "in" are the two directions. The faults are:

  kill node    kill one cluster node, then restart it ("kill here" in JSON output)
  kill all     kill all cluster nodes at once
  kill remote  kill the second broker, then restart it ("kill there" in JSON output)
  cut          close all connections between the two brokers
  stall        block traffic between the two brokers without closing connections`,
		Example: `  millrace verify --minutes 10
  millrace verify --nodes 5 --minutes 20
  millrace verify --kills 200 --max-failover 300ms -o json
  millrace verify --only isolate,flap --seed 7
  millrace verify --target mqtt://10.0.0.5:1883 --minutes 5
  millrace verify --connectors --messages 100000`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return o.run(c) },
	}
	f := c.Flags()
	f.Float64Var(&o.minutes, "minutes", 1, "`number` of minutes to run the test")
	f.IntVar(&o.nodes, "nodes", verifyNodes, "`number` of nodes, also used as the replication factor: 3 or 5. Use 5 to test two simultaneous failures")
	f.IntVar(&o.kills, "kills", 0, "kill nodes this `number` of times instead of running for --minutes. In this mode, only the queue is tested and no other faults are injected")
	f.BoolVar(&o.connectors, "connectors", false, "test connectors to and from a second local broker")
	f.IntVar(&o.messages, "messages", 0, "with --connectors, ignore --minutes and run until this `number` of messages is acknowledged")
	f.IntVar(&o.rate, "rate", 3000, "`number` of messages per second for each workload")
	f.StringSliceVar(&o.targets, "target", nil, "test an existing MQTT broker at these `addresses`, one per node, without injecting faults")
	f.StringSliceVar(&o.only, "only", nil, "inject only these faults: "+chaos.FaultNames())
	f.Uint64Var(&o.seed, "seed", 0, "random `seed` that determines the faults, their order and duration (0 picks one and reports it)")
	durationVar(f, &o.rest, "rest", "", time.Second, "recovery time between faults")
	durationVar(f, &o.maxFailover, "max-failover", "", 0, "fail if the queue is unavailable for longer than this after a node is killed or paused (0 means no limit)")
	f.StringVarP(&o.output, "output", "o", "text", "report `format`: text or json")
	return c
}

func (o *verifyOptions) check() error {
	if err := validateOutputFormat(o.output); err != nil {
		return err
	}
	switch {
	case o.rate < 100 || o.rate > 100_000:
		return fmt.Errorf("invalid --rate %d: must be between 100 and 100000", o.rate)
	case o.minutes <= 0 || o.minutes > 60*24*7:
		return fmt.Errorf("invalid --minutes %v: must be greater than 0 and at most 10080 (one week)", o.minutes)
	case o.nodes != 3 && o.nodes != 5:
		return fmt.Errorf("invalid --nodes %d: must be 3 or 5", o.nodes)
	case o.nodes != verifyNodes && (o.connectors || len(o.targets) > 0):
		return errors.New("--nodes cannot be combined with --connectors or --target")
	case o.kills < 0:
		return fmt.Errorf("invalid --kills %d: must not be negative", o.kills)
	case o.messages < 0 || o.messages > 0 && !o.connectors:
		return fmt.Errorf("invalid --messages %d: must not be negative, and can only be used with --connectors", o.messages)
	case o.connectors && (len(o.targets) > 0 || o.kills > 0 || len(o.only) > 0 || o.maxFailover > 0):
		return errors.New("--connectors cannot be combined with --target, --kills, --only or --max-failover")
	case len(o.targets) > 0 && (o.kills > 0 || len(o.only) > 0 || o.maxFailover > 0):
		return errors.New("--target cannot be combined with --kills, --only or --max-failover, because faults cannot be injected into an external broker")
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
	progress := c.OutOrStdout()
	if o.output == "json" {
		progress = c.ErrOrStderr()
	}
	attempt := o.runLocalCluster
	if len(o.targets) > 0 {
		attempt = o.runExternalBroker
	} else if o.connectors {
		attempt = o.runConnectors
	}
	r, err := attempt(ctx, progress)
	if err != nil {
		return err
	}
	if o.output == "json" {
		err = writeJSON(c.OutOrStdout(), r)
	} else {
		err = o.write(c.OutOrStdout(), r)
	}
	if worst := r.Worst("kill", "pause", "kill two", "kill+pause"); o.maxFailover > 0 && worst > float64(o.maxFailover.Milliseconds()) {
		err = errors.Join(err, fmt.Errorf("the queue was unavailable for %.0f ms, which exceeds --max-failover %v", worst, o.maxFailover))
	}
	return errors.Join(err, r.Err())
}

// Parameters of the test cluster and its queue.
const (
	verifyNodes      = 3
	verifyPartitions = 3
	verifyQueue      = "verify"
	// settleTimeout limits each of the two final phases: waiting for all nodes to catch up, and
	// waiting for all messages to be delivered.
	settleTimeout = 5 * time.Minute
)

func (o *verifyOptions) runLocalCluster(ctx context.Context, progress io.Writer) (r *chaos.Result, err error) {
	if o.kills > 0 {
		o.only = []string{"kill"}
	}
	attacks, err := chaos.SelectFaults(o.nodes, o.only...)
	if err != nil {
		return nil, fmt.Errorf("--only: %w", err)
	}
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(progress, "Starting %d nodes on this machine ...\n", o.nodes)
	cluster, err := chaos.StartCluster(ctx, chaos.ClusterOptions{
		Program: program, Nodes: o.nodes, Links: true,
		Settings: []string{fmt.Sprint("queues.defaults.partitions=", verifyPartitions), fmt.Sprint("cluster.replication_factor=", o.nodes), fmt.Sprint("presence.enabled=", o.kills == 0)},
	})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()
	load := chaos.StartLoad(context.WithoutCancel(ctx), chaos.LoadOptions{
		Dial: cluster.Dial, Nodes: o.nodes, Queue: verifyQueue, Partitions: verifyPartitions, Publishers: 2 * o.nodes, Consumers: o.nodes, Rate: o.rate, Topics: o.kills == 0, Connected: o.kills == 0, Shared: o.kills == 0,
		Statuses: o.kills == 0,
	})
	defer load.Close()
	began := time.Now()
	s := &chaos.Run{Cluster: cluster, Load: load, OnRecovery: func(cause string, took time.Duration) {
		fmt.Fprintf(progress, "%7.1f s  %-11s  recovered after %d ms; %d messages acknowledged so far\n", time.Since(began).Seconds(), reportLabel(cause), took.Milliseconds(), load.Acknowledged())
	}, Pause: o.rest, Seed: o.seed}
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
	fmt.Fprintln(progress, "Waiting for all nodes to catch up ...")
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), settleTimeout)
	defer cancel()
	if err := s.End(end); err != nil {
		return nil, err
	}
	end, cancel = context.WithTimeout(context.WithoutCancel(ctx), settleTimeout)
	defer cancel()
	return s.Report(load.Drain(end)), nil
}

// runExternalBroker runs the workload against the broker named by --target, without injecting
// faults.
func (o *verifyOptions) runExternalBroker(ctx context.Context, progress io.Writer) (*chaos.Result, error) {
	t, err := chaos.ProbeBroker(ctx, o.targets)
	if err != nil {
		return nil, err
	}
	load := chaos.StartLoad(context.WithoutCancel(ctx), chaos.LoadOptions{
		Dial: t.Dial, Nodes: len(o.targets), Queue: fmt.Sprintf("verify-%x", uint32(o.seed)), Rate: o.rate, Topics: true, Connected: true, Shared: t.SupportsShared,
	})
	defer load.Close()
	began := time.Now()
	limit, cancel := context.WithTimeout(ctx, time.Duration(o.minutes*float64(time.Minute)))
	defer cancel()
	for tick := time.NewTicker(10 * time.Second); limit.Err() == nil; {
		select {
		case <-tick.C:
			fmt.Fprintf(progress, "%7.1f s  %d messages acknowledged so far\n", time.Since(began).Seconds(), load.Acknowledged())
		case <-limit.Done():
			tick.Stop()
		}
	}
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), settleTimeout)
	defer cancel()
	r := load.Drain(end)
	r.SkippedChecks = []string{"node and network fault injection", "durable queues and replica consistency"}
	if !t.SupportsShared {
		r.SkippedChecks = append(r.SkippedChecks, "shared subscriptions, which this broker does not support")
	}
	if err := load.CleanUp(end); err != nil {
		fmt.Fprintln(progress, "Cleanup failed; retained messages or sessions may remain on the broker:", err)
	}
	return r, nil
}

// reportLabel returns the label that text output shows for a workload or fault. JSON output and
// flags use the original name.
func reportLabel(name string) string {
	return strings.NewReplacer("kept QoS", "persistent QoS", "deafen", "one-way cut", "kill here", "kill node", "kill there", "kill remote").Replace(name)
}

// write prints the report as text.
func (o *verifyOptions) write(w io.Writer, r *chaos.Result) error {
	counts := newTextTable(w, "MESSAGES", "PUBLISHED", "ACKNOWLEDGED", "DELIVERED", "REDELIVERED", "LOST", "DUPLICATED", "OUT OF ORDER", "DISCONNECTS")
	var lines [][]string
	for _, k := range append([]*chaos.Result{r}, r.Others...) {
		if k == r && (len(o.targets) > 0 || o.connectors) {
			continue // these modes do not use the queue
		}
		line := []string{reportLabel(cmp.Or(k.Name, "queue"))}
		for _, n := range []int{k.Sent, k.Acknowledged, k.Delivered, k.Redelivered, k.Lost, k.Duplicated, k.Reordered, k.Ended} {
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
		return o.writeConnectorFaults(w, r)
	}
	if len(r.SkippedChecks) > 0 {
		_, err := fmt.Fprintf(w, "Not tested on an external broker:\n  %s\n", strings.Join(r.SkippedChecks, "\n  "))
		return err
	}
	rows := [][]string{}
	for _, a := range chaos.Faults {
		cause := a.Name
		if n := r.Times(cause); n > 0 {
			ms := func(percent int) string { return fmt.Sprintf("%.0f ms", r.Quantile(cause, percent)) }
			rows = append(rows, []string{reportLabel(cause), fmt.Sprint(n), ms(50), ms(99), ms(100)})
		}
	}
	if err := newTextTable(w, "FAULT", "COUNT", "DOWNTIME P50", "P99", "MAX").write(rows); err != nil {
		return err
	}
	same := "all replicas are consistent"
	if len(r.ReplicaDiffs) > 0 {
		same = "the replicas differ"
	}
	fmt.Fprintf(w, "\nCompared %d Raft log entries byte by byte, before each fault and at the end: %s.\nTo repeat this fault sequence, use --seed %d.\n", r.Compared, same, o.seed)
	return nil
}
