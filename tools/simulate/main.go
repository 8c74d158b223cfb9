// Command simulate searches the simulation in test/sim for violated invariants. It runs one process
// per case, and prints the command that replays each failing case.
//
// With -replay, it runs a single case and prints its digest. With -planted, it injects known bugs
// into the code, one at a time, and reports how many seeds it takes to detect each.
//
// The exit status is 1 if an invariant was violated or a planted bug was missed.
package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/tools/simbuild"
)

// A search runs cases in order: first every schedule of one seed, then every schedule of the next
// seed, and so on.
type search struct {
	first     simbuild.Case
	schedules uint64 // per seed
	seeds     uint64 // 0 for no limit
	workers   int
}

func main() {
	var s search
	flag.Uint64Var(&s.first.Seed, "seed", 60_000_000, "first seed")
	flag.Uint64Var(&s.first.Schedule, "schedule", 0, "first schedule")
	flag.Uint64Var(&s.schedules, "schedules", 2, "number of schedules for each seed")
	flag.Uint64Var(&s.seeds, "seeds", 0, "number of seeds; replaces -minutes")
	flag.IntVar(&s.workers, "workers", runtime.NumCPU(), "number of parallel processes")
	minutes := flag.Float64("minutes", 100, "number of simulated minutes to run")
	replay := flag.Bool("replay", false, "run only the case that -seed and -schedule select")
	trace := flag.String("trace", "", "with -replay, write all node logs and client events to this `file`")
	shrink := flag.Duration("shrink", 0, "with -replay, spend this long on finding a smaller plan with the same violation")
	planted := flag.Bool("planted", false, "inject known bugs and report how many seeds it takes to detect each")
	only := flag.String("only", "", "with -planted, inject only the bugs whose name contains this `text`")
	cover := flag.String("cover", "", "add the coverage of the messaging packages to this `directory`, for go tool covdata")
	flag.Parse()
	if s.schedules == 0 || s.workers < 1 || s.first.Seed == 0 {
		fmt.Fprintln(os.Stderr, "simulate: -seed, -schedules and -workers must be at least 1")
		os.Exit(2)
	}

	dir, err := os.MkdirTemp("", "simulate")
	if err == nil {
		switch {
		case *planted:
			err = findPlanted(dir, *only, s)
		case *replay:
			err = replayCase(dir, s.first, *trace, *shrink)
		default:
			err = findViolations(dir, s, *minutes, *cover)
		}
		_ = os.RemoveAll(dir) // a leftover temporary directory is harmless
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "simulate:", err)
		os.Exit(1)
	}
}

// build compiles the simulation. The environment selects the runtime.
func build(dir string, o simbuild.Options) (*simbuild.Binary, error) {
	notice := time.AfterFunc(15*time.Second, func() {
		fmt.Fprintln(os.Stderr, "Building the simulation. The first build compiles all dependencies again and takes a few minutes.")
	})
	defer notice.Stop()
	o.Stock = os.Getenv(simbuild.StockVariable) == "stock"
	return simbuild.Build(dir, o)
}

func replayCase(dir string, c simbuild.Case, trace string, shrink time.Duration) error {
	binary, err := build(dir, simbuild.Options{})
	if err != nil {
		return err
	}
	if trace != "" {
		if trace, err = filepath.Abs(trace); err != nil {
			return err
		}
	}
	r := binary.RunCase(c, "-trace="+trace, "-shrink="+shrink.String())
	fmt.Print(r.Output)
	if len(r.Rules) > 0 {
		return fmt.Errorf("violated %s; to repeat: %s", strings.Join(r.Rules, ", "), c.ReplayCommand())
	}
	return nil
}

// run runs cases in parallel and passes their results to the callback, one at a time. It starts no
// more cases once the callback has returned false.
func (s search) run(binary *simbuild.Binary, report func(simbuild.Result) bool) {
	var (
		mu      sync.Mutex
		started uint64
		stopped bool
		workers sync.WaitGroup
	)
	for range s.workers {
		workers.Go(func() {
			mu.Lock()
			defer mu.Unlock()
			for !stopped && (s.seeds == 0 || started < s.seeds*s.schedules) {
				c := simbuild.Case{Seed: s.first.Seed + started/s.schedules, Schedule: s.first.Schedule + started%s.schedules}
				started++
				mu.Unlock()
				r := binary.RunCase(c)
				mu.Lock()
				stopped = !report(r) || stopped
			}
		})
	}
	workers.Wait()
}

// findViolations runs the search until it has simulated the given number of minutes. If the search
// has a fixed number of seeds, it runs all of them instead. It prints the events of the first
// violation of each invariant.
func findViolations(dir string, s search, minutes float64, coverDir string) error {
	binary, err := build(dir, simbuild.Options{CoverDir: coverDir})
	if err != nil {
		return err
	}
	var (
		simulated time.Duration
		cases     int
		failed    []simbuild.Result
		counts    = map[string]int{} // failed cases, by invariant
		began     = time.Now()
	)
	printProgress := func() {
		fmt.Printf("%8s  %6.0f simulated minutes, %d cases, %d failed", time.Since(began).Round(time.Second), simulated.Minutes(), cases, len(failed))
		for _, rule := range slices.Sorted(maps.Keys(counts)) {
			fmt.Printf(", %s: %d", rule, counts[rule])
		}
		fmt.Println()
	}
	s.run(binary, func(r simbuild.Result) bool {
		simulated += r.Simulated
		if len(r.Rules) > 0 {
			if counts[r.Rules[0]] == 0 {
				fmt.Printf("\n%s\n", abbreviate(r.Output))
			}
			for _, rule := range r.Rules {
				counts[rule]++
			}
			failed = append(failed, r)
			printFailure(r)
		}
		cases++
		if cases%50 == 0 {
			printProgress()
		}
		// A case that crashes adds no simulated time, so the time limit alone might never end the
		// search. Limit the number of failures too.
		return (s.seeds > 0 || simulated.Minutes() < minutes) && len(failed) < 100
	})
	fmt.Println()
	printProgress()
	for _, r := range failed {
		printFailure(r)
	}
	if len(failed) > 0 {
		return errors.New("invariants were violated")
	}
	return nil
}

func printFailure(r simbuild.Result) {
	fmt.Printf("violated %s; to repeat: %s\n", strings.Join(r.Rules, ", "), r.ReplayCommand())
}

// abbreviate shortens the output of a case by removing the middle. The start shows the plan or the
// cause of a crash, and the end shows the violations.
func abbreviate(out string) string {
	const keep = 10_000
	if len(out) <= 2*keep {
		return out
	}
	return out[:keep] + "\n[...]\n" + out[len(out)-keep:]
}
