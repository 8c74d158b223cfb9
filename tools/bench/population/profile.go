package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/google/pprof/profile"
)

// reportedGoroutines is the length of each node's list.
const reportedGoroutines = 6

// goroutineTime is the CPU time of all goroutines that were started with one function.
type goroutineTime struct {
	Function string  `json:"function"`
	CPU      float64 `json:"cpu_seconds"`
}

// startProfiles starts a CPU profile on each node, if requested. The result waits for them, and
// returns their summaries by node name.
func (b *benchmark) startProfiles(ctx context.Context, s step) func() map[string][]goroutineTime {
	var running sync.WaitGroup
	var mu sync.Mutex
	summaries := map[string][]goroutineTime{}
	name, _, _ := strings.Cut(s.name, ":")
	for _, n := range b.runningNodes() {
		if !b.o.profile || s.unprobed {
			break
		}
		running.Go(func() {
			summary, err := n.profile(ctx, max(1, int(b.o.observe.Seconds())), n.dir+"-"+name+".cpu")
			if err != nil {
				log.Printf("no profile of node %s: %v", n.name, err)
			}
			mu.Lock()
			defer mu.Unlock()
			summaries[n.name] = summary
		})
	}
	return func() map[string][]goroutineTime {
		running.Wait()
		return summaries
	}
}

// profile saves a CPU profile in file, and returns its busiest goroutines.
func (n *node) profile(ctx context.Context, seconds int, file string) (list []goroutineTime, err error) {
	data, err := n.get(ctx, fmt.Sprint("/debug/pprof/profile?seconds=", seconds))
	if err != nil {
		return nil, err
	}
	p, err := profile.ParseData(data)
	if err != nil {
		return nil, err
	}
	nanoseconds := map[string]int64{}
	for _, sample := range p.Sample {
		nanoseconds[findRootFunction(sample)] += sample.Value[1]
	}
	for function, total := range nanoseconds {
		list = append(list, goroutineTime{function, float64(total) / 1e9})
	}
	slices.SortFunc(list, func(a, b goroutineTime) int { return cmp.Compare(b.CPU, a.CPU) })
	return list[:min(len(list), reportedGoroutines)], os.WriteFile(file, data, 0o600)
}

// findRootFunction returns the outermost function of a sample that is not a mere wrapper.
func findRootFunction(sample *profile.Sample) (name string) {
	for _, location := range slices.Backward(sample.Location) {
		for _, line := range slices.Backward(location.Line) {
			name = path.Base(line.Function.Name)
			if !strings.HasPrefix(name, "sync.") && !strings.HasPrefix(name, "pprof.") && name != "runtime.systemstack" {
				return name
			}
		}
	}
	return name
}
