package main

import (
	"flag"
	"io"
	"runtime"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

func TestMain(m *testing.M) { process.Main(m) }

// A small restart workload yields every metric, whether the node is stopped gracefully or killed.
// The message count is not a multiple of the number of destinations or publishers.
func TestRestartWorkloadYieldsAllMetrics(t *testing.T) {
	tier.SkipInGate(t, "runs a benchmark workload")
	if runtime.GOOS != "linux" {
		t.Skip("memory and CPU time are read from /proc")
	}
	h, err := brokers.NewBuilder()
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	if h.Binary, err = process.Binary(); err != nil {
		t.Fatal(err)
	}
	h.Before = h.Binary
	w := restartWorkload("small", "2 queues and sessions", 2, true)
	for broker, kill := range map[string]bool{"millrace": false, "before": true} {
		o := options{restart: restartOptions{messages: 2503, sessions: 5, size: 10, publishers: 2, kill: kill}}
		r, err := w.run(t.Context(), h, broker, o)
		if err != nil {
			t.Fatalf("%s: %v", broker, err)
		}
		for _, f := range w.figures {
			if v := f.of(r); !(v > 0) {
				t.Errorf("%s: %s is %v, want a positive value", broker, f.name, v)
			}
		}
	}
}

func TestRestartCheckDetectsLostSession(t *testing.T) {
	n := process.New(t, "")
	n.Start()
	load := restartLoad{restartOptions: restartOptions{messages: 1, sessions: 1}}
	if err := load.checkSessions(t.Context(), n.Addr); err == nil || !strings.Contains(err.Error(), "no longer exists") {
		t.Errorf("checking an empty node returned %v, want a missing session", err)
	}
}

func TestRestartFlagsRejectInvalidCounts(t *testing.T) {
	for arg, valid := range map[string]bool{"-messages=5": true, "-messages=1,2": false, "-publishers=0": false, "-size=-1": false} {
		flags := flag.NewFlagSet("ratio", flag.ContinueOnError)
		flags.SetOutput(io.Discard)
		new(restartOptions).addFlags(flags)
		if err := flags.Parse([]string{arg}); (err == nil) != valid {
			t.Errorf("%s returned %v, want valid = %v", arg, err, valid)
		}
	}
}
