// Command simulate runs the simulation in test/sim for a given number of simulated minutes, with
// one process per CPU. It reports which invariants were violated, how often, and by which seeds.
//
// With -planted, it instead injects known bugs into the code, one at a time, and reports how many
// seeds it takes to detect each.
package main

import (
	"bufio"
	"bytes"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// batch is the number of seeds that one process runs.
const batch = 25

// tally accumulates the results of all seeds run so far.
type tally struct {
	mu      sync.Mutex
	minutes float64
	seeds   int
	broken  map[string][]uint64 // failing seeds, by violated invariant
	shown   map[string]bool
	began   time.Time
}

func main() {
	minutes := flag.Float64("minutes", 100, "number of simulated minutes to run")
	first := flag.Uint64("seed", 60_000_000, "first seed to run")
	workers := flag.Int("workers", runtime.NumCPU(), "number of parallel processes")
	shrink := flag.Duration("shrink", 10*time.Second, "maximum time to spend shrinking a plan that violates an invariant")
	planted := flag.Bool("planted", false, "inject known bugs and report how many seeds it takes to detect each")
	flag.Parse()
	dir, err := os.MkdirTemp("", "simulate")
	if err == nil {
		if *planted {
			err = findPlanted(dir, *first)
		} else {
			err = simulate(dir, *minutes, *first, *workers, *shrink)
		}
		_ = os.RemoveAll(dir)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "simulate:", err)
		os.Exit(1)
	}
}

// build compiles the simulation test binary into dir and returns its path. flags are passed to go
// test.
func build(dir string, flags ...string) (program string, err error) {
	program = filepath.Join(dir, "sim.test")
	args := slices.Concat([]string{"test", "-c", "-o", program}, flags, []string{"./test/sim"})
	if out, err := exec.Command("go", args...).CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w\n%s", err, out)
	}
	return program, nil
}

// runSeeds runs n consecutive seeds in one process and returns its combined output.
func runSeeds(program string, first, n uint64, shrink time.Duration, flags ...string) ([]byte, error) {
	// Use one CPU, so that simultaneous events are more likely to run in a repeatable order.
	c := exec.Command(program, append(flags, "-test.run", "TestSeeds", "-test.cpu", "1", "-test.timeout", "0",
		"-seeds", fmt.Sprintf("%d-%d", first, first+n-1), "-shrink", shrink.String())...)
	c.Env = append(os.Environ(), "GOGC=400") // the live heap is small, so collect less often
	return c.CombinedOutput()
}

func simulate(dir string, minutes float64, first uint64, workers int, shrink time.Duration) error {
	program, err := build(dir)
	if err != nil {
		return err
	}
	t := &tally{broken: map[string][]uint64{}, shown: map[string]bool{}, began: time.Now()}
	var next atomic.Uint64
	next.Store(first)
	var running sync.WaitGroup
	for range workers {
		running.Go(func() {
			for t.total() < minutes {
				from := next.Add(batch) - batch
				t.runBatch(from, program, shrink)
			}
		})
	}
	running.Wait()
	return t.summary()
}

func (t *tally) total() float64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.minutes
}

// runBatch runs one batch of seeds. If a seed crashes the process, runBatch records the crash and
// runs the remaining seeds in a new process.
func (t *tally) runBatch(from uint64, program string, shrink time.Duration) {
	for end := from + batch; from < end; {
		out, err := runSeeds(program, from, end-from, shrink)
		ran := parseOutcomes(out)
		for _, o := range ran {
			t.record(o.seed, o.took, o.rules, o.trace)
		}
		if from += uint64(len(ran)); from < end {
			t.record(from, 0, []string{"crash"}, fmt.Sprintf("seed %d: %v\n%s", from, err, crashOutput(out)))
			from++
		}
	}
}

// crashOutput returns a process's output from the last completed seed onward. It keeps only the
// first 20,000 bytes, which contain the cause of the crash, and drops the remaining goroutine
// stacks.
func crashOutput(out []byte) []byte {
	out = out[max(0, bytes.LastIndex(out, []byte("\nseed "))):]
	return out[:min(len(out), 20_000)]
}

// outcome is the result of one seed.
type outcome struct {
	seed  uint64
	took  float64  // simulated seconds
	rules []string // names of the violated invariants
	trace string
}

// parseOutcomes extracts the results of the completed seeds from a process's output.
func parseOutcomes(out []byte) (all []outcome) {
	stories := map[uint64]string{}
	var story *strings.Builder
	var of uint64
	for s := bufio.NewScanner(bytes.NewReader(out)); s.Scan(); {
		line := s.Text()
		var o outcome
		if n, _ := fmt.Sscanf(line, "seed %d took %f s, broke", &o.seed, &o.took); n == 2 {
			_, list, _ := strings.Cut(line, "broke [")
			o.rules = strings.Fields(strings.TrimSuffix(list, "]"))
			all = append(all, o)
			continue
		}
		if _, rest, ok := strings.Cut(line, ": seed "); ok {
			if n, _ := fmt.Sscanf(rest, "%d, made smaller", &of); n == 1 {
				story = new(strings.Builder)
			}
		}
		if story != nil {
			if strings.HasPrefix(strings.TrimSpace(line), "--- ") {
				story = nil
				continue
			}
			story.WriteString(line + "\n")
			stories[of] = story.String()
		}
	}
	for i := range all {
		all[i].trace = stories[all[i].seed]
	}
	return all
}

// record adds the result of one seed. It prints the trace of the first failure of each invariant.
func (t *tally) record(seed uint64, took float64, rules []string, story string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.minutes += took / 60
	t.seeds++
	for _, r := range rules {
		t.broken[r] = append(t.broken[r], seed)
	}
	if len(rules) > 0 && !t.shown[rules[0]] {
		t.shown[rules[0]] = true
		fmt.Printf("\n%s\n", strings.TrimSpace(story))
	}
	if t.seeds%batch == 0 || len(rules) > 0 {
		fmt.Printf("%8s  %6.0f simulated minutes, %d seeds, %s\n", time.Since(t.began).Round(time.Second), t.minutes, t.seeds, t.counts())
	}
}

// counts formats the number of failing seeds for each invariant. The caller must hold mu.
func (t *tally) counts() string {
	if len(t.broken) == 0 {
		return "0 violations"
	}
	var all []string
	for r, seeds := range t.broken {
		all = append(all, fmt.Sprintf("%s: %d", r, len(seeds)))
	}
	slices.Sort(all)
	return strings.Join(all, ", ")
}

func (t *tally) summary() error {
	fmt.Printf("\n%.0f simulated minutes in %v, %d seeds: %s\n", t.minutes, time.Since(t.began).Round(time.Second), t.seeds, t.counts())
	for r, seeds := range t.broken {
		slices.Sort(seeds)
		fmt.Printf("  %s: first violated by seed %d; failing seeds: %v\n", r, seeds[0], seeds[:min(len(seeds), 20)])
	}
	if len(t.broken) > 0 {
		return fmt.Errorf("%d invariants were violated; to rerun seed N: go test ./test/sim -run TestSeeds -seeds N-N", len(t.broken))
	}
	return nil
}
