package main

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// model holds unit costs that are independent of the cluster size.
type model struct {
	costs
	subscriptions int // largest number of subscriptions at which messages were measured
}

// model builds the model from the median of each cost across the measured cluster sizes. For costs
// that depend on clustering, the median leaves out the single-node measurement.
func (r *report) model() *model {
	m := &model{costs: costs{message: map[load]float64{}}, subscriptions: r.o.subscriptions}
	mid := func(of func(*costs) float64, from int) float64 {
		var all []float64
		for _, c := range r.all[from:] {
			all = append(all, of(c))
		}
		return bench.Median(all)
	}
	m.base = mid(func(c *costs) float64 { return c.base }, 1)
	m.client = mid(func(c *costs) float64 { return c.client }, 0)
	m.localSubscription = mid(func(c *costs) float64 { return c.localSubscription }, 0)
	m.remoteSubscription = mid(func(c *costs) float64 { return c.remoteSubscription }, 1)
	m.retained = mid(func(c *costs) float64 { return c.retained }, 0)
	for _, subscriptions := range r.o.steps() {
		for _, share := range []int{0, 100} {
			at := load{subscriptions, share}
			m.message[at] = mid(func(c *costs) float64 { return c.message[at] }, 1)
		}
	}
	return m
}

// predict returns the expected memory of the first node in bytes, and the CPU microseconds per
// message, for a mixed workload.
func (m *model) predict(t *mixture) (memory, message float64) {
	clients, subscriptions := float64(t.clients), float64(t.subscriptions)
	memory = m.base + clients*m.client + subscriptions*m.localSubscription + (clients+subscriptions)*m.remoteSubscription + float64(t.retained)*m.retained
	crowd := 2 * subscriptions / float64(m.subscriptions)
	at := func(share int) float64 {
		return m.message[load{0, share}]*(1-crowd) + m.message[load{m.subscriptions, share}]*crowd
	}
	return memory, at(0) + (at(100)-at(0))*float64(t.remotePercent)/100
}

// machine returns a description of the CPU and the Millrace version used for the measurements.
func machine(binary string) string {
	name := "an unknown CPU model"
	text, _ := os.ReadFile("/proc/cpuinfo") // exists only on Linux
	for line := range strings.Lines(string(text)) {
		if key, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(key) == "model name" {
			name = strings.TrimSpace(value)
			break
		}
	}
	// The binary has just run, so an error is unlikely.
	output, _ := exec.Command(binary, "version").Output()
	version, _, _ := strings.Cut(string(output), "\n")
	return fmt.Sprintf("%d cores of %s, `%s`", runtime.NumCPU(), name, version)
}

func formatBytes(n float64) string {
	switch {
	case n >= 1<<30:
		return fmt.Sprintf("%.1f GiB", n/(1<<30))
	case n >= 10<<20:
		return fmt.Sprintf("%.0f MiB", n/(1<<20))
	case n >= 10<<10:
		return fmt.Sprintf("%.0f KiB", n/(1<<10))
	}
	return fmt.Sprintf("%.0f B", n)
}

// formatCount formats n with thousands separators.
func formatCount(n int) string {
	s := fmt.Sprint(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
