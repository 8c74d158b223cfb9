// Command ratio measures brokers against the floor: CPU seconds of the broker's process per million
// units, as a multiple of what a bare epoll loop (tools/floor) needs for the same traffic in the
// same run. Run it from anywhere in the repository:
//
//	go run ./tools/ratio                        all, three rounds: floor, Millrace, Mosquitto
//	go run ./tools/ratio -only fanout,pairs -rounds 5
//	go run ./tools/ratio -brokers floor,millrace -only pairs-qos1 -seconds 10 -o json
//	go run ./tools/ratio -before old/millrace   an earlier build takes turns with the others
//	go run ./tools/ratio -suite durable         durable queues beside JetStream and RabbitMQ
//	go run ./tools/ratio -suite cluster         the same on three nodes each
//	go run ./tools/ratio -suite history         Millrace with its history against Millrace without
//	go run ./tools/ratio -suite rankings        the workloads of public comparisons
//
// Brokers take turns within each round, each in a fresh process on loopback. A run that lost,
// repeated or reordered messages has no figure; who lost more than a tenth is not asked again in
// later rounds.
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

	"github.com/millrace-mq/millrace/internal/bench"
	"github.com/millrace-mq/millrace/tools/brokers"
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
	name := flag.String("suite", "pubsub", "workloads: pubsub, durable, cluster, history or rankings")
	flag.StringVar(&o.only, "only", "", "workloads whose names contain one of these, comma separated")
	brokers := flag.String("brokers", "", "who takes part, in this order (default: those of the suite)")
	flag.IntVar(&o.rounds, "rounds", 3, "times that every broker runs every workload")
	flag.DurationVar(&o.within, "within", 0, "begin no further round that would not end within this time; 0: no limit")
	flag.Float64Var(&o.seconds, "seconds", 0, "measured time of one run (default: the suite's)")
	flag.StringVar(&o.format, "o", "table", "output: table, markdown or json")
	flag.Func("millrace", "this `binary` instead of one built from the tree", program(&o.millrace))
	flag.Func("before", "the `binary` of an earlier build, which takes part as \"before\"", program(&o.before))
	flag.StringVar(&o.args, "args", "", "more arguments for millrace serve, separated by spaces")
	flag.StringVar(&o.report, "report", "", "folder for README.md, results.json and charts")
	flag.BoolVar(&o.add, "add", false, "add to the results that the folder of -report holds")
	flag.IntVar(&o.backlog, "backlog", 1_000_000, "messages of 1 KiB that Millrace is restarted with, suites durable and cluster")
	flag.BoolVar(&o.list, "list", false, "name the workloads and end")
	flag.BoolVar(&o.quiet, "q", false, "no line per run")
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

// program takes a flag that names one. Its path is made absolute, as brokers start in folders of
// their own.
func program(path *string) func(string) error {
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
}

// duration is the measured time of one run.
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
		return fmt.Errorf("no workload is called like %q", o.only)
	}
	h, err := brokers.NewHouse()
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
	var before stored
	if o.add {
		if before, err = earlier(o.report); err != nil {
			return err
		}
		t.add(before)
	}
	this := invocation{
		Began: time.Now(), Command: "go run ./tools/ratio " + strings.Join(os.Args[1:], " "), Seconds: o.seconds, Machine: bench.ThisMachine(),
		Brokers: o.brokers, Versions: map[string]string{},
	}
	for _, b := range o.brokers {
		this.Versions[b] = h.Version(b)
	}
	finish := func() error {
		if o.report != "" {
			r := &report{table: t, dir: o.report, runs: before.Runs}
			if len(t.rows) > len(before.Rows) || this.Rounds > 0 { // else: only written again
				r.runs = append(r.runs, this)
			}
			if err := r.write(); err != nil {
				return err
			}
		}
		return print(t, o)
	}
	p := newPace(chosen, o)
	for round := range o.rounds {
		if o.within > 0 && round > 0 && time.Since(p.began)+p.left(round, 0, round) > o.within {
			fmt.Fprintf(os.Stderr, "no time for round %d within %v\n", round+1, o.within)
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
			if err != nil { // one that does not start must not take with it what the others did
				r = &bench.Result{Problems: []string{err.Error()}}
			}
			t.record(*next.workload, next.broker, r)
			p.note(next, began, r)
			if !o.quiet {
				fmt.Fprintf(os.Stderr, "%s  %-13s %-10s %s\n", p.progress(round, i), next.workload.name, next.broker, line(*next.workload, r))
			}
		}
		this.Rounds++
	}
	return finish()
}

// takes says whether a broker takes part.
func (w *workload) takes(broker string) bool {
	switch {
	case broker == "before":
		return w.name != logAlone().name && w.takes("millrace") // the log alone is the tree's
	case w.only != nil:
		return slices.Contains(w.only, broker)
	case w.over != "":
		return broker == "millrace"
	default:
		return broker != "floor" || !w.stores
	}
}

// run runs one workload against a fresh process of one broker.
func (w *workload) run(ctx context.Context, h *brokers.Builder, name string, o options) (*bench.Result, error) {
	if name == "before" {
		h, name = h.Earlier(), "millrace"
	}
	if w.measure != nil {
		return w.measure(ctx, h, name, o)
	}
	return measure(ctx, h, name, *w)
}

// measure has millrace bench drive the workload.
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
	target.Insecure = true // the certificate signs itself
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return bench.Run(ctx, bench.Options{
		Scenario: w.scenario, Target: target, PIDs: []int{b.PID}, Label: name, Command: []string{self, "worker"},
	})
}
