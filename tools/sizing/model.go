package main

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"

	"github.com/millrace-mq/millrace/internal/bench"
)

// model is what one of each takes, whatever the number of nodes.
type model struct {
	costs
	subscriptions int // of the message that costs the most
}

// model takes the median of what was measured with several numbers of nodes, and of what only
// clusters have the mean.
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
	m.here = mid(func(c *costs) float64 { return c.here }, 0)
	m.elsewhere = mid(func(c *costs) float64 { return c.elsewhere }, 1)
	m.retained = mid(func(c *costs) float64 { return c.retained }, 0)
	for _, subscriptions := range r.o.steps() {
		for _, share := range []int{0, 100} {
			at := load{subscriptions, share}
			m.message[at] = mid(func(c *costs) float64 { return c.message[at] }, 1)
		}
	}
	return m
}

// predict gives the bytes of the first node of a mixture, and the microseconds of a message.
func (m *model) predict(t *mixture) (memory, message float64) {
	clients, subscriptions := float64(t.clients), float64(t.subscriptions)
	memory = m.base + clients*m.client + subscriptions*m.here + (clients+subscriptions)*m.elsewhere + float64(t.retained)*m.retained
	crowd := 2 * subscriptions / float64(m.subscriptions)
	at := func(share int) float64 {
		return m.message[load{0, share}]*(1-crowd) + m.message[load{m.subscriptions, share}]*crowd
	}
	return memory, at(0) + (at(100)-at(0))*float64(t.share)/100
}

// socket is what the kernel takes for an idle connection on one end: docs/performance.md, "Half a
// million clients".
const socket = 4 << 10

// with gives the memory that is in use on each node for so many clients, when one node is away.
func (m *model) with(clients float64, nodes int) float64 {
	own := clients / float64(nodes-1)
	return m.base + own*(m.client+socket) + (clients-own)*m.elsewhere
}

// give is what to give each: the heap may grow to double before garbage is collected, and the
// kernel's part does not.
func (m *model) give(clients float64, nodes int) float64 {
	own := clients / float64(nodes-1)
	return 2*(m.with(clients, nodes)-own*socket) + own*socket
}

// machine says where it was measured, and which build.
func machine(binary string) string {
	name := "a processor without a name"
	text, _ := os.ReadFile("/proc/cpuinfo") // elsewhere there is none
	for line := range strings.Lines(string(text)) {
		if key, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(key) == "model name" {
			name = strings.TrimSpace(value)
			break
		}
	}
	said, _ := exec.Command(binary, "version").Output() // it has served just now
	version, _, _ := strings.Cut(string(said), "\n")
	return fmt.Sprintf("%d cores of %s, `%s`", runtime.NumCPU(), name, version)
}

func bytes(n float64) string {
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

// count writes a number as people read it.
func count(n int) string {
	s := fmt.Sprint(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
