// Command ratio compares the CPU cost of brokers. It measures the CPU seconds that a broker uses
// per million operations, and reports them as a multiple of the floor: the cost of a minimal epoll
// server (tools/bench/floor) for the same traffic in the same run. Run it from anywhere in the
// repository:
//
//	go run ./tools/bench/ratio                        floor, Millrace and Mosquitto, 3 rounds
//	go run ./tools/bench/ratio -only fanout,pairs -rounds 5
//	go run ./tools/bench/ratio -brokers floor,millrace -only pairs-qos1 -seconds 10 -o json
//	go run ./tools/bench/ratio -before old/millrace   also measure an older build
//	go run ./tools/bench/ratio -suite durable         durable queues vs. JetStream and RabbitMQ
//	go run ./tools/bench/ratio -suite cluster         durable queues on three nodes
//	go run ./tools/bench/ratio -suite history         Millrace with and without message history
//	go run ./tools/bench/ratio -suite rankings        workloads from public benchmarks
//	go run ./tools/bench/ratio -suite restart         startup time and memory with a backlog
//
// In each round the brokers run one at a time, each in a new process on the loopback interface. A
// run that loses, duplicates or reorders messages has no result. If a broker loses more than 10% of
// the messages in a workload, later rounds skip that workload for it.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

func main() {
	if len(os.Args) == 2 && os.Args[1] == "worker" {
		if err := bench.Work(os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, "worker:", err)
			os.Exit(1)
		}
		return
	}
	var o options
	name := flag.String("suite", "pubsub", "benchmark suite: pubsub, durable, cluster, history, rankings or restart")
	flag.StringVar(&o.only, "only", "", "run only workloads whose names contain one of these comma-separated strings")
	brokers := flag.String("brokers", "", "comma-separated brokers to run, in order (default: depends on the suite)")
	flag.IntVar(&o.rounds, "rounds", 3, "number of times that each broker runs each workload")
	flag.DurationVar(&o.within, "within", 0, "skip rounds that would not finish within this total time; 0 means no limit")
	flag.Float64Var(&o.seconds, "seconds", 0, "measured duration of each run in seconds (default: depends on the suite)")
	flag.StringVar(&o.format, "o", "table", "output format: table, markdown or json")
	flag.Func("millrace", "use this Millrace `binary` instead of building one from the working tree", binaryFlag(&o.millrace))
	flag.Func("before", "also measure this older Millrace `binary`, under the name \"before\"", binaryFlag(&o.before))
	flag.StringVar(&o.args, "args", "", "extra space-separated arguments for millrace serve")
	flag.StringVar(&o.report, "report", "", "write README.md, results.json and charts to this directory")
	flag.BoolVar(&o.add, "add", false, "add to the existing results in the -report directory")
	flag.IntVar(&o.backlog, "backlog", 1_000_000, "number of 1 KiB messages queued before Millrace is restarted (durable and cluster suites)")
	flag.BoolVar(&o.list, "list", false, "list the workloads and exit")
	flag.BoolVar(&o.quiet, "q", false, "do not print a progress line for each run")
	o.restart.addFlags(flag.CommandLine)
	flag.Parse()
	var err error
	if o.suite, err = findSuite(*name); err != nil {
		fmt.Fprintln(os.Stderr, "ratio:", err)
		os.Exit(2)
	}
	if *brokers == "" {
		*brokers = o.suite.brokers
	}
	if o.seconds == 0 {
		o.seconds = o.suite.seconds
	}
	o.brokers = strings.Split(*brokers, ",")
	if o.before != "" && !slices.Contains(o.brokers, "before") {
		o.brokers = append(o.brokers, "before")
	}
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt)
	defer cancel()
	if err := run(ctx, o); err != nil {
		fmt.Fprintln(os.Stderr, "ratio:", err)
		os.Exit(1)
	}
}

// binaryFlag returns a flag handler that looks up an executable and stores its absolute path. The
// path must be absolute because each broker starts in its own directory.
func binaryFlag(path *string) func(string) error {
	return func(name string) error {
		found, err := exec.LookPath(name)
		if err == nil {
			*path, err = filepath.Abs(found)
		}
		return err
	}
}

type options struct {
	suite                                *suite
	only, format, millrace, args, report string
	before                               string
	brokers                              []string
	rounds, backlog                      int
	seconds                              float64
	within                               time.Duration
	list, quiet, add                     bool
	restart                              restartOptions
}

// duration returns the measured duration of one run.
func (o *options) duration() time.Duration { return time.Duration(o.seconds * float64(time.Second)) }

func run(ctx context.Context, o options) error {
	chosen := choose(o)
	if o.list {
		for _, w := range chosen {
			fmt.Printf("%-16s %s\n", w.name, w.scenario.About)
		}
		return nil
	}
	if len(chosen) == 0 {
		return fmt.Errorf("no workload name matches %q; use -list to see the names", o.only)
	}
	h, err := brokers.NewBuilder()
	if err != nil {
		return err
	}
	defer h.Close()
	h.Binary, h.Before, h.Args = o.millrace, o.before, strings.Fields(o.args)
	for _, name := range o.brokers {
		if err := h.Build(ctx, name); err != nil {
			return err
		}
	}
	t := &table{suite: o.suite, brokers: slices.Clone(o.brokers)}
	var before resultsFile
	if o.add {
		if before, err = loadResults(o.report); err != nil {
			return err
		}
		t.add(before)
	}
	this := invocation{
		Began: time.Now(), Command: "go run ./tools/bench/ratio " + strings.Join(os.Args[1:], " "), Seconds: o.seconds, Machine: bench.ThisMachine(),
		Brokers: o.brokers, Versions: map[string]string{},
	}
	for _, b := range o.brokers {
		this.Versions[b] = h.Version(b)
	}
	finish := func() error {
		if o.report != "" {
			r := &report{table: t, dir: o.report, runs: before.Runs}
			// Record this invocation only if it produced new results. Otherwise the existing report
			// is only regenerated.
			if len(t.rows) > len(before.Rows) || this.Rounds > 0 {
				r.runs = append(r.runs, this)
			}
			if err := r.write(); err != nil {
				return err
			}
		}
		return print(t, o)
	}
	p := newETA(chosen, o)
	for round := range o.rounds {
		if o.within > 0 && round > 0 && time.Since(p.began)+p.remaining(round, 0, round) > o.within {
			fmt.Fprintf(os.Stderr, "skipping round %d: it would not finish within %v\n", round+1, o.within)
			break
		}
		for i, next := range p.turns {
			if ctx.Err() != nil {
				return finish()
			}
			if p.lost[next] {
				continue
			}
			began := time.Now()
			r, err := next.workload.run(ctx, h, next.broker, o)
			// Record the failure and continue, to keep the results of the other brokers.
			if err != nil {
				r = &bench.Result{Problems: []string{err.Error()}}
			}
			t.record(*next.workload, next.broker, r)
			p.record(next, began, r)
			if !o.quiet {
				fmt.Fprintf(os.Stderr, "%s  %-13s %-10s %s\n", p.progress(round, i), next.workload.name, next.broker, formatRun(*next.workload, r))
			}
		}
		this.Rounds++
	}
	return finish()
}

// appliesTo reports whether the workload runs on the given broker.
func (w *workload) appliesTo(broker string) bool {
	switch {
	case broker == "before":
		// The log benchmark always compiles the working tree, so it cannot measure the older
		// binary.
		return w.name != logAlone().name && w.appliesTo("millrace")
	case w.only != nil:
		return slices.Contains(w.only, broker)
	case w.over != "":
		return broker == "millrace"
	default:
		return broker != "floor" || !w.stores
	}
}

// run runs the workload against a new process of the named broker.
func (w *workload) run(ctx context.Context, h *brokers.Builder, name string, o options) (*bench.Result, error) {
	if name == "before" {
		h, name = h.Earlier(), "millrace"
	}
	if w.measure != nil {
		return w.measure(ctx, h, name, o)
	}
	return measure(ctx, h, name, *w)
}

// measure starts the named broker and runs the workload's scenario against it with the millrace
// bench engine.
func measure(ctx context.Context, h *brokers.Builder, name string, w workload) (*bench.Result, error) {
	start, at := func() (*brokers.Process, error) { return h.Start(ctx, name) }, func(b *brokers.Process) string { return b.Addr }
	if w.over != "" {
		start = func() (*brokers.Process, error) { return h.StartSecure(ctx) }
		at = func(b *brokers.Process) string { return w.over + "://" + b.Other[w.over] + "/mqtt" }
	}
	b, err := start()
	if err != nil {
		return nil, err
	}
	defer b.Stop()
	target, err := bench.ParseTarget(at(b))
	if err != nil {
		return nil, err
	}
	target.Insecure = true // the certificate is self-signed
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return bench.Run(ctx, bench.Options{
		Scenario: w.scenario, Target: target, PIDs: []int{b.PID}, Label: name, Command: []string{self, "worker"},
	})
}
