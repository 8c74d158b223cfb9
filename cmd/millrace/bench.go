package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// benchOptions holds the flags and the state of `millrace bench`.
type benchOptions struct {
	flags    *pflag.FlagSet
	scenario bench.Scenario // flag values that override the named scenario
	clients  int
	broker   string
	target   bench.Target
	pids     []int
	workers  int
	rounds   int
	label    string
	output   string
	report   string
	quiet    bool

	skipCleanup bool
}

func benchCommand() *cobra.Command {
	o := new(benchOptions)
	c := &cobra.Command{
		Use:   "bench SCENARIO",
		Short: "Benchmark and load test an MQTT broker",
		Long: `Run a load test against any MQTT broker. The result shows throughput, latency, and lost,
duplicated or reordered messages. Latency is measured from the time a message was scheduled
to be sent. With --pid, the result also shows the broker's CPU and memory usage.

SCENARIO is a built-in scenario (see "millrace bench list") or a YAML file. Flags override
the settings of the scenario.

Press Ctrl-C to stop early and print the result so far.`,
		Example: `  millrace bench fanout --pid $(pgrep -nf 'millrace serve')
  millrace bench pairs --clients 200 --qos 1 --message-rate 50 --duration 30s --report out
  millrace bench idle --clients 100000 --connect-rate 2000 --broker wss://broker.example.com/mqtt
  millrace bench fleet --clients 4000 --persistent --events disconnect,reconnect
  millrace bench fleet --clients 6000 --persistent --events storm --timeout 5s
  millrace bench list fanout > mine.yaml                   # edit it, then run: millrace bench mine.yaml
  millrace bench fanout --rounds 5 -o json > a.json        # repeat with another broker for b.json
  millrace bench compare a.json b.json`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return errors.New("expected exactly one scenario; run `millrace bench list` to list them")
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error { return o.run(c, args[0]) },
	}
	o.addFlags(c.Flags())
	c.AddCommand(benchListCommand(), benchCompareCommand(), benchWorkerCommand())
	return c
}

func (o *benchOptions) addFlags(f *pflag.FlagSet) {
	o.flags = f
	f.SortFlags = false
	f.StringVarP(&o.broker, "broker", "b", "127.0.0.1:1883", "broker `address` or URL (mqtt://, mqtts://, ws:// or wss://); for a cluster, list all nodes, separated by commas")
	f.IntSliceVar(&o.pids, "pid", nil, "measure the CPU and memory usage of the local broker process with this `PID` (repeatable)")
	s := &o.scenario
	f.IntVar(&o.clients, "clients", 0, "number of clients. If the scenario has no 'clients' setting, this flag replaces the larger of its publisher and subscriber counts, or both counts if they are equal")
	f.IntVar(&s.Publishers, "publishers", 0, "number of publishers")
	f.IntVar(&s.Subscribers, "subscribers", 0, "number of subscribers")
	f.IntVar(&s.Topics, "topics", 0, "number of topics (0 means one per publisher)")
	f.IntVar(&s.Members, "members", 0, "number of subscribers in each shared subscription group")
	f.IntVar(&s.Keys, "keys", 0, "number of queue subtopics that each publisher cycles through (0 means one)")
	f.Float64Var(&s.ConnectRate, "connect-rate", 0, "new connections per second (0 means unlimited)")
	f.Float64Var(&s.Rate, "message-rate", 0, "messages per second per publisher (0 means limited only by --window)")
	f.IntVar(&s.Window, "window", 0, "maximum unacknowledged messages per publisher")
	f.IntVar(&s.Messages, "messages", 0, "send this many messages per publisher instead of running for --duration")
	f.IntVar(&s.Payload, "payload-size", 0, "payload size in bytes (minimum 16)")
	f.Uint8VarP(&s.QoS, "qos", "q", 0, "QoS level: 0, 1 or 2")
	durationVar(f, &s.Duration, "duration", "", 0, "length of the measurement")
	durationVar(f, &s.WarmUp, "warm-up", "", 0, "warm-up time before the measurement starts")
	durationVar(f, &s.Drain, "drain", "", 0, "at the end of a run, stop waiting for missing messages after this much time without activity")
	f.Float64Var(&s.ChurnRate, "churn-rate", 0, "extra connections to open per second while messages are being sent (churn scenario)")
	f.BoolVar(&s.Subscribed, "subscribed", false, "give each idle client (neither publisher nor subscriber) a subscription to its own topic")
	f.StringVar(&s.Events, "events", "", "comma-separated `sequence` of events for the fleet scenario; valid events are broadcast, disconnect, reconnect and storm")
	durationVar(f, &s.StormLimit, "storm-limit", "", 0, "how long devices keep trying to connect during the 'storm' event (default 2m)")
	f.BoolVar(&s.Persistent, "persistent", false, "use persistent sessions in scenarios of kind 'flow' (such as pairs and fanout), or for the devices in scenarios of kind 'fleet'")
	f.BoolVar(&o.skipCleanup, "skip-cleanup", false, "leave the run's persistent sessions and retained wills on the broker")
	f.StringVar(&s.Queue, "queue", "", "queue `name` (default: a new queue for each run)")
	f.StringVarP(&s.Version, "mqtt-version", "V", "", "MQTT protocol version: 3.1.1 or 5")
	f.IntVarP(&s.KeepAlive, "keep-alive", "k", 0, "MQTT keep-alive interval in seconds (0 means 60)")
	f.StringVarP(&o.target.Username, "username", "u", "", "`username` for authentication, in which {n} stands for the client's number; set the password in MILLRACE_PASSWORD")
	f.StringVar(&o.target.CA, "ca", "", "PEM `file` with CA certificates to verify the broker")
	f.StringVar(&o.target.Cert, "cert", "", "PEM `file` with the client certificate for mutual TLS (mTLS)")
	f.StringVar(&o.target.Key, "key", "", "PEM `file` with the private key for --cert")
	f.BoolVar(&o.target.Insecure, "insecure", false, "skip verification of the broker's TLS certificate")
	f.StringSliceVar(&o.target.Locals, "local", nil, "source IP `addresses` to use round-robin (default on loopback: 64 addresses in 127.0.0.0/8)")
	durationVar(f, &o.target.Timeout, "timeout", "", 20*time.Second, "timeout for establishing a connection")
	f.IntVar(&o.workers, "workers", 0, "number of load generator processes (0 starts enough processes to keep each within the open file limit)")
	f.IntVar(&o.rounds, "rounds", 1, "number of times to run the scenario")
	f.StringVar(&o.label, "label", "", "name to show for the broker in the result")
	f.StringVarP(&o.output, "output", "o", "table", "output format: table or json")
	f.StringVar(&o.report, "report", "", "write an HTML report with charts to index.html in this `directory`")
	f.BoolVar(&o.quiet, "quiet", false, "do not show progress")
}

// apply overrides the fields of s for which a flag was set.
func (o *benchOptions) apply(s *bench.Scenario) {
	given, from := o.flags.Changed, &o.scenario
	if given("clients") {
		switch {
		case s.Clients > 0:
			s.Clients = o.clients
		case s.Publishers == s.Subscribers:
			s.Publishers, s.Subscribers = o.clients, o.clients
		case s.Subscribers > s.Publishers:
			s.Subscribers = o.clients
		default:
			s.Publishers = o.clients
		}
	}
	for name, change := range map[string]func(){
		"publishers": func() { s.Publishers = from.Publishers }, "subscribers": func() { s.Subscribers = from.Subscribers },
		"topics": func() { s.Topics = from.Topics }, "members": func() { s.Members = from.Members },
		"keys":         func() { s.Keys = from.Keys },
		"connect-rate": func() { s.ConnectRate = from.ConnectRate },
		"message-rate": func() { s.Rate, s.Window = from.Rate, 0 },
		"window":       func() { s.Window = from.Window }, "messages": func() { s.Messages = from.Messages },
		"payload-size": func() { s.Payload = from.Payload }, "qos": func() { s.QoS = from.QoS },
		"duration": func() { s.Duration = from.Duration }, "warm-up": func() { s.WarmUp = from.WarmUp },
		"drain": func() { s.Drain = from.Drain }, "churn-rate": func() { s.ChurnRate = from.ChurnRate },
		"subscribed": func() { s.Subscribed = from.Subscribed }, "queue": func() { s.Queue = from.Queue },
		"storm-limit": func() { s.StormLimit = from.StormLimit },
		"events":      func() { s.Events = from.Events }, "persistent": func() { s.Persistent = from.Persistent },
		"mqtt-version": func() { s.Version = from.Version }, "keep-alive": func() { s.KeepAlive = from.KeepAlive },
	} {
		if given(name) {
			change()
		}
	}
	if given("message-rate") && given("window") {
		s.Window = from.Window
	}
}

func (o *benchOptions) run(c *cobra.Command, name string) error {
	s, err := bench.FindScenario(name)
	if err != nil {
		return err
	}
	o.apply(&s)
	target, err := bench.ParseTarget(o.broker)
	if err != nil {
		return err
	}
	scheme := target.Transport
	if scheme == "tcp" {
		scheme = "mqtt"
	}
	if err := rejectUnusedTLSFlags(o.flags, "the broker address", scheme); err != nil {
		return err
	}
	user, password := target.Username, target.Password
	address := target
	target = o.target
	target.Transport = address.Transport
	target.Host = address.Host
	target.OtherHosts = address.OtherHosts
	target.Path = address.Path
	target.Password = os.Getenv("MILLRACE_PASSWORD")
	if user != "" {
		target.Username, target.Password = user, password
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if o.output != "table" && o.output != "json" {
		return fmt.Errorf("invalid --output %q: must be table or json", o.output)
	}
	if len(o.pids) > 0 && bench.UsageOf(o.pids).Exited {
		return fmt.Errorf("invalid --pid %v: no such process on this machine", o.pids)
	}
	ctx, stop := interruptible(c)
	defer stop()
	var results []*bench.Result
	for round := range o.rounds {
		title := s.Name + " at " + target.Host
		if o.rounds > 1 {
			title += fmt.Sprintf(", round %d of %d", round+1, o.rounds)
		}
		screen := bench.NewProgressDisplay(os.Stderr, title)
		options := bench.Options{
			Scenario: s, Target: target, Workers: o.workers, Command: []string{self, "bench", "worker"}, PIDs: o.pids, Label: o.label,
			SkipCleanup: o.skipCleanup,
		}
		if !o.quiet {
			options.Progress = screen.Show
		}
		r, err := bench.Run(ctx, options)
		screen.Clear()
		if err != nil {
			return err
		}
		r.Command = "millrace " + strings.Join(os.Args[1:], " ")
		results = append(results, r)
		if err := o.printResult(c, r); err != nil {
			return err
		}
		if ctx.Err() != nil {
			break
		}
	}
	return o.finish(ctx, c, results)
}

func (o *benchOptions) printResult(c *cobra.Command, r *bench.Result) error {
	if o.output == "json" {
		return bench.WriteResults(c.OutOrStdout(), r)
	}
	return bench.WriteTable(c.OutOrStdout(), r)
}

// finish writes the HTML report, if requested. It returns an error if the run was interrupted or
// found problems, so that the exit status is 1.
func (o *benchOptions) finish(ctx context.Context, c *cobra.Command, results []*bench.Result) error {
	if o.report != "" {
		if err := bench.WriteReport(o.report, results...); err != nil {
			return err
		}
		fmt.Fprintln(c.ErrOrStderr(), "report:", filepath.Join(o.report, "index.html"))
	}
	if ctx.Err() != nil {
		return errors.New("interrupted")
	}
	for _, r := range results {
		if len(r.Problems) > 0 {
			return errors.New("the benchmark found problems; see the result for details")
		}
	}
	return nil
}

func benchListCommand() *cobra.Command {
	return &cobra.Command{
		Use: "list [SCENARIO]", Short: "List the built-in scenarios, or print one as YAML", Args: argRange(0, 1),
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) == 1 {
				s, err := bench.FindScenario(args[0])
				if err != nil {
					return err
				}
				return bench.WriteScenario(c.OutOrStdout(), s)
			}
			all, err := bench.Scenarios()
			if err != nil {
				return err
			}
			t := tabwriter.NewWriter(c.OutOrStdout(), 0, 0, 2, ' ', 0)
			for _, s := range all {
				fmt.Fprintf(t, "%s\t%s\n", s.Name, s.About)
			}
			return t.Flush()
		},
	}
}

func benchCompareCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "compare A.json B.json",
		Short: "Compare two sets of benchmark results",
		Long: `Compare two result files written with -o json. Ratios are B divided by A.

Each file should contain several rounds, run in alternating order: A B A B A B A B. A
difference is reported as statistically significant at p < 0.05, which requires at least
four rounds in each file.`,
		Args: argRange(2, 2),
		RunE: func(c *cobra.Command, files []string) error {
			a, err := bench.ReadResults(files[0])
			if err != nil {
				return err
			}
			b, err := bench.ReadResults(files[1])
			if err != nil {
				return err
			}
			all, skipped := bench.Compare(a, b)
			name := func(f string) string { return strings.TrimSuffix(filepath.Base(f), ".json") }
			return bench.WriteComparison(c.OutOrStdout(), name(files[0]), name(files[1]), all, skipped)
		},
	}
}

// benchWorkerCommand returns the hidden command that `millrace bench` runs in child processes.
// Child processes are needed when one process cannot open enough file descriptors for all clients.
func benchWorkerCommand() *cobra.Command {
	return &cobra.Command{
		Use: "worker", Hidden: true, Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return bench.Work(c.InOrStdin(), c.OutOrStdout()) },
	}
}
