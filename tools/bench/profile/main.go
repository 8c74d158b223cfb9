// Command profile collects CPU, heap, allocation, mutex and block profiles from a broker running a
// millrace bench scenario, and summarizes them. Run it as `make profile SCENARIO=fanout`, or
//
//	go run ./tools/bench/profile -scenario pairs -seconds 20 -o profiles/pairs
//
// The output directory contains cpu.prof, allocs.prof, heap.prof, mutex.prof and block.prof for `go
// tool pprof`, the benchmark result in result.txt, and summary.txt. The summary lists the functions
// that use at least 5% of the CPU time, the top allocation sites, and contended locks.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/internal/cli/chaos"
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
	name := flag.String("scenario", "fanout", "name of a millrace bench scenario, or path of a YAML scenario file")
	seconds := flag.Int("seconds", 10, "duration of the CPU profile in seconds")
	dir := flag.String("o", "", "output directory (default: profiles/SCENARIO)")
	flag.Parse()
	if *dir == "" {
		*dir = filepath.Join("profiles", *name)
	}
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt)
	defer cancel()
	if err := run(ctx, *name, *seconds, *dir); err != nil {
		fmt.Fprintln(os.Stderr, "profile:", err)
		os.Exit(1)
	}
}

// warmUp is how long the load runs before profiling starts.
const warmUp = 2 * time.Second

func run(ctx context.Context, name string, seconds int, dir string) error {
	s, err := bench.FindScenario(name)
	if err != nil {
		return err
	}
	if s.Messages == 0 {
		s.WarmUp, s.Duration = warmUp, time.Duration(seconds)*time.Second+warmUp
	}
	ports, err := chaos.FreePorts(1)
	if err != nil {
		return err
	}
	admin := fmt.Sprint("127.0.0.1:", ports[0])
	h, err := brokers.NewBuilder()
	if err != nil {
		return err
	}
	defer h.Close()
	h.Args = []string{"--admin", admin, "--set", "admin.pprof=true"}
	if err := h.Build(ctx, "millrace"); err != nil {
		return err
	}
	b, err := h.Start(ctx, "millrace")
	if err != nil {
		return err
	}
	defer b.Stop()
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	t := &profileFetcher{url: "http://" + admin + "/debug/pprof/", dir: dir}
	if err := t.download(ctx, "allocs", "allocs-before.prof"); err != nil {
		return err
	}
	cpu := make(chan error, 1)
	started := make(chan struct{})
	go func() { // exits when the CPU profile is complete
		<-started
		cpu <- t.download(ctx, fmt.Sprintf("profile?seconds=%d", seconds), "cpu.prof")
	}()
	r, err := load(ctx, s, b, started)
	if err != nil {
		return err
	}
	if err := <-cpu; err != nil {
		return err
	}
	for _, p := range []string{"allocs", "heap", "mutex", "block"} {
		if err := t.download(ctx, p, p+".prof"); err != nil {
			return err
		}
	}
	return t.summarize(s, r)
}

// load runs the scenario against the broker. It closes the given channel when the measured phase
// begins.
func load(ctx context.Context, s bench.Scenario, b *brokers.Process, started chan struct{}) (*bench.Result, error) {
	target, err := bench.ParseTarget(b.Addr)
	if err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	begun := false
	begin := func() {
		if !begun {
			begun = true
			close(started)
		}
	}
	if s.Messages > 0 || s.WarmUp == 0 {
		begin() // The length of the stages is unknown, so profile from the start.
	}
	o := bench.Options{
		Scenario: s, Target: target, PIDs: []int{b.PID}, Label: "millrace", Command: []string{self, "worker"},
		Progress: func(p bench.Progress) {
			if p.Point.Measured && p.Elapsed >= s.WarmUp {
				begin()
			}
		},
	}
	r, err := bench.Run(ctx, o)
	begin() // unblock the profiling goroutine even if the run failed
	return r, err
}

// profileFetcher downloads profiles from the admin API into a directory.
type profileFetcher struct{ url, dir string }

func (pf *profileFetcher) download(ctx context.Context, profile, file string) error {
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, pf.url+profile, nil)
	if err != nil {
		return err
	}
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", profile, r.Status)
	}
	f, err := os.Create(filepath.Join(pf.dir, file))
	if err != nil {
		return err
	}
	if _, err := io.Copy(f, r.Body); err != nil {
		return err
	}
	return f.Close()
}

// top returns the output of `go tool pprof -top` with the given arguments.
func (pf *profileFetcher) top(args ...string) (string, error) {
	out, err := exec.Command("go", append([]string{"tool", "pprof", "-top"}, args...)...).Output()
	return string(out), err
}
