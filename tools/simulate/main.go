// Command simulate runs package internal/sim for so many simulated minutes, a process for each
// processor, and says which promises were broken, how often, and with which seeds. With -planted it
// breaks the code instead, in one place at a time, and says how soon that is found.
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

// batch is how many seeds a process runs.
const batch = 25

// tally is what came of all seeds so far.
type tally struct {
	mu      sync.Mutex
	minutes float64
	seeds   int
	broken  map[string][]uint64 // seeds by promise
	shown   map[string]bool
	began   time.Time
}

func main() {
	minutes := flag.Float64("minutes", 100, "simulated minutes")
	first := flag.Uint64("seed", 30_000_000, "the first seed")
	workers := flag.Int("workers", runtime.NumCPU(), "processes")
	shrink := flag.Duration("shrink", 10*time.Second, "how long a plan that breaks a promise is made smaller")
	planted := flag.Bool("planted", false, "plant faults in the code, and count the seeds until each is found")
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

// build makes the program that runs seeds, in dir. flags are for go test.
func build(dir string, flags ...string) (program string, err error) {
	program = filepath.Join(dir, "sim.test")
	args := slices.Concat([]string{"test", "-c", "-o", program}, flags, []string{"./internal/sim"})
	if out, err := exec.Command("go", args...).CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w\n%s", err, out)
	}
	return program, nil
}

// runSeeds has one process run n seeds, and gives what it said.
func runSeeds(program string, first, n uint64, shrink time.Duration, flags ...string) ([]byte, error) {
	// One processor: what happens at the same moment happens in the same order more often.
	c := exec.Command(program, append(flags, "-test.run", "TestSeeds", "-test.cpu", "1", "-test.timeout", "0",
		"-seeds", fmt.Sprintf("%d-%d", first, first+n-1), "-shrink", shrink.String())...)
	c.Env = append(os.Environ(), "GOGC=400") // a run leaves little behind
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
				t.take(from, program, shrink)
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

// take runs a batch of seeds, and the rest of it again where one ends the process.
func (t *tally) take(from uint64, program string, shrink time.Duration) {
	for end := from + batch; from < end; {
		out, err := runSeeds(program, from, end-from, shrink)
		ran := outcomes(out)
		for _, o := range ran {
			t.note(o.seed, o.took, o.rules, o.story)
		}
		if from += uint64(len(ran)); from < end {
			t.note(from, 0, []string{"crash"}, fmt.Sprintf("seed %d: %v\n%s", from, err, lastWords(out)))
			from++
		}
	}
}

// lastWords gives what a process said behind the last seed that came to its end. Why it has crashed
// stands first, and the stacks of thousands of goroutines are cut.
func lastWords(out []byte) []byte {
	out = out[max(0, bytes.LastIndex(out, []byte("\nseed "))):]
	return out[:min(len(out), 20_000)]
}

// outcome is what came of a seed.
type outcome struct {
	seed  uint64
	took  float64  // simulated seconds
	rules []string // the promises that were broken
	story string
}

// outcomes reads what a process said of the seeds that came to their end.
func outcomes(out []byte) (all []outcome) {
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
		all[i].story = stories[all[i].seed]
	}
	return all
}

// note counts a seed. The first story of each promise is shown.
func (t *tally) note(seed uint64, took float64, rules []string, story string) {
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

// counts says how many seeds broke which promise. The caller holds mu.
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
		fmt.Printf("  %s: found first with seed %d; seeds %v\n", r, seeds[0], seeds[:min(len(seeds), 20)])
	}
	if len(t.broken) > 0 {
		return fmt.Errorf("%d promises were broken; a seed again: go test ./internal/sim -run TestSeeds -seeds N-N", len(t.broken))
	}
	return nil
}
