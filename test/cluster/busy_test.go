package cluster

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// No message is lost while other work saturates all CPUs. If MILLRACE_BUSY is set to a duration,
// the test runs that long and also checks that no node is declared dead. That check is off by
// default because other tests may run concurrently.
func TestNoLossUnderCPUContention(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	duration, err := time.ParseDuration(os.Getenv("MILLRACE_BUSY"))
	if err != nil {
		duration = 2 * time.Second
	}
	c := start(t, 3, "queues.defaults.partitions=3")
	l := startLoad(c, "orders", 6)
	l.more(100)
	for range 2 * runtime.NumCPU() {
		spin := exec.Command("sh", "-c", "while :; do :; done")
		if err := spin.Start(); err != nil {
			t.Fatal(err)
		}
		defer func() {
			_ = spin.Process.Kill()
			_ = spin.Wait() // always an error, because the process was killed
		}()
	}
	time.Sleep(duration)
	t.Logf("%d messages", l.end())
	for i, n := range c.list {
		if strings.Contains(n.Log(), "reason=silence") && err == nil {
			t.Errorf("node %d took another one for dead", i+1)
		}
	}
	l.consume(within(t), "all")
}
