package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// benchmark is a cluster and the clients that measure it.
type benchmark struct {
	*cluster
	probes []*probe // nil until a step needs them
	fleet  *fleet   // nil without multiplexed devices
}

// result covers one step and the observation after it.
type result struct {
	Step        string        `json:"step"`
	Seconds     float64       `json:"seconds"` // excludes the observation
	Observed    float64       `json:"observed_seconds"`
	Note        string        `json:"note,omitempty"`
	Longest     float64       `json:"longest_wait_ms"`
	Multiplexed int64         `json:"multiplexed_online,omitempty"`
	Overdue     int           `json:"acknowledged_undelivered"` // see fleet.countOverdue
	Unacked     int           `json:"unacknowledged"`
	Probes      []probeResult `json:"probes,omitempty"`
	Nodes       []nodeResult  `json:"nodes"`
}

type probeResult struct {
	Name string `json:"name"`
	// Started exceeds Completed if operations are unfinished or lost. Duplicates raise Completed.
	Started   int64   `json:"started"`
	Completed int     `json:"completed"`
	P50       float64 `json:"p50_ms"`
	P99       float64 `json:"p99_ms"`
	Max       float64 `json:"max_ms"`
	Closed    int64   `json:"closed_connections"`
	Missing   int64   `json:"missing_sessions"`
}

type nodeResult struct {
	Name     string  `json:"name"`
	CPU      float64 `json:"cpu_seconds"`
	Resident int64   `json:"resident_bytes"`
	DiskUsed int64   `json:"disk_used_bytes"`
	traffic
	Goroutines []goroutineTime `json:"goroutines,omitempty"`
}

func (b *benchmark) runningNodes() []*node {
	return slices.DeleteFunc(slices.Clone(b.nodes), func(n *node) bool { return !n.running() })
}

// measure performs a step, and observes the probes during and after it.
func (b *benchmark) measure(ctx context.Context, s step) (*result, error) {
	if b.probes == nil && !s.unprobed {
		if err := b.startProbes(ctx); err != nil {
			return nil, err
		}
	}
	log.Print("step ", s.name)
	before := map[*os.Process]time.Duration{}
	trafficBefore := map[*os.Process]traffic{}
	for _, n := range b.runningNodes() {
		before[n.process], trafficBefore[n.process] = n.usage().CPU, n.readTraffic(ctx)
	}
	awaitProfiles := b.startProfiles(ctx, s)
	began := time.Now()
	note, err := s.run(b, ctx, s.arg)
	if err != nil {
		return nil, err
	}
	r := &result{Step: s.name, Seconds: time.Since(began).Seconds(), Note: note}
	if !s.unprobed {
		clock.Sleep(ctx, b.o.observe)
		r.Observed = b.o.observe.Seconds()
	}
	for _, n := range b.nodes {
		if n.running() {
			u := n.usage()
			r.Nodes = append(r.Nodes, nodeResult{Name: n.name, CPU: (u.CPU - before[n.process]).Seconds(), Resident: u.RSS})
		} else if n.process != nil {
			return nil, fmt.Errorf("node %s exited unexpectedly (-dir keeps its log)", n.name)
		}
	}
	for _, p := range b.probes {
		taken := p.take()
		r.Probes, r.Longest = append(r.Probes, taken), max(r.Longest, taken.Max)
	}
	if b.fleet != nil {
		r.Multiplexed = b.fleet.online.Load()
		r.Overdue, r.Unacked = b.fleet.countOverdue()
	}
	for i := range r.Nodes {
		n := b.nodes[slices.IndexFunc(b.nodes, func(n *node) bool { return n.name == r.Nodes[i].Name })]
		r.Nodes[i].traffic, r.Nodes[i].DiskUsed = n.readTraffic(ctx).since(trafficBefore[n.process]), n.measureDisk()
	}
	profiles := awaitProfiles()
	for i := range r.Nodes {
		r.Nodes[i].Goroutines = profiles[r.Nodes[i].Name]
	}
	return r, context.Cause(ctx)
}

func (r *result) print(format string) error {
	if format == "json" {
		return json.NewEncoder(os.Stdout).Encode(r)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s took %.1f s", r.Step, r.Seconds)
	if len(r.Probes) > 0 {
		fmt.Fprintf(&b, "; longest wait %.1f ms", r.Longest)
	}
	if r.Multiplexed > 0 {
		fmt.Fprintf(&b, "; %d multiplexed devices online; %d acknowledged messages undelivered; %d unacknowledged", r.Multiplexed, r.Overdue, r.Unacked)
	}
	if r.Note != "" {
		b.WriteString("; " + r.Note)
	}
	for _, n := range r.Nodes {
		fmt.Fprintf(&b, "\n  %-16s %.1f s CPU time, %d MiB resident", n.Name, n.CPU, n.Resident>>20)
		fmt.Fprintf(&b, ", %d MiB on disk; wrote %.0f MB to the log in %.0f syncs; sent %.0f MB to peers", n.DiskUsed>>20, n.LogBytes/1e6, n.Syncs, n.PeerBytes/1e6)
		for _, g := range n.Goroutines {
			fmt.Fprintf(&b, "\n    %6.2f s  %s", g.CPU, g.Function)
		}
	}
	for _, p := range r.Probes {
		fmt.Fprintf(&b, "\n  %-16s %7d of %-7d p50 %6.1f  p99 %7.1f  max %7.1f ms  closed %d  missing sessions %d",
			p.Name, p.Completed, p.Started, p.P50, p.P99, p.Max, p.Closed, p.Missing)
	}
	_, err := fmt.Println(b.String() + r.describeCost())
	return err
}

// describeCost returns a line with the cost of all nodes for each message of telemetry, or "".
func (r *result) describeCost() string {
	i := slices.IndexFunc(r.Probes, func(p probeResult) bool { return p.Name == "telemetry" && p.Completed > 0 })
	if i < 0 {
		return ""
	}
	var cpu, calls, wakeUps, syncs, sent, busiest float64
	for _, n := range r.Nodes {
		cpu, calls, wakeUps, syncs = cpu+n.CPU, calls+n.Calls, wakeUps+n.WakeUps, syncs+n.Syncs
		sent, busiest = sent+n.PeerBytes, max(busiest, n.PeerBytes)
	}
	messages := float64(r.Probes[i].Completed)
	return fmt.Sprintf("\n  %-16s %.0f µs CPU time, %.2f reads and writes, %.2f wake-ups, %.3f syncs; %.2f bytes sent per payload byte, %.2f by the busiest node",
		"per message", 1e6*cpu/messages, calls/messages, wakeUps/messages, syncs/messages, sent/messages/telemetrySize, busiest/messages/telemetrySize)
}

// awaitCount waits until count reaches want, and logs the progress. It fails if the count stalls.
func awaitCount(ctx context.Context, what string, count *atomic.Int64, want int) error {
	logged, advanced, highest := time.Now(), time.Now(), int64(0)
	for clock.Sleep(ctx, 50*time.Millisecond) {
		n := count.Load()
		if n > highest {
			highest, advanced = n, time.Now()
		}
		switch {
		case n >= int64(want):
			return nil
		case time.Since(advanced) > 2*time.Minute:
			return fmt.Errorf("stalled at %d of %d %s", n, want, what)
		case time.Since(logged) > 10*time.Second:
			logged = time.Now()
			log.Printf("%d of %d %s", n, want, what)
		}
	}
	return context.Cause(ctx)
}
