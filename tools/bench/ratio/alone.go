package main

import (
	"context"
	"fmt"
	"math"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

// logAlone returns a workload that measures the write-ahead log without a broker, by running its Go
// benchmarks.
func logAlone() workload {
	amplification := figure{name: "log alone, disk", unit: "x payload", target: 1.05, of: func(r *bench.Result) float64 {
		s := stage(r, "callback")
		if s.Units == 0 || s.BrokerWritten == 0 {
			return math.NaN()
		}
		return float64(s.BrokerWritten) / float64(s.Units) / queuePayload
	}}
	w := workload{name: "log", only: []string{"millrace"}, figures: []figure{
		cost("log alone", "callback", false, 3), rate("log alone rate", "callback", 400_000),
		cost("log goroutines", "waiting", false, 3), rate("log goroutines rate", "waiting", 400_000), amplification,
	}}
	w.scenario.About = "write-ahead log without a broker, 4,000 records in flight"
	w.measure = func(ctx context.Context, h *brokers.Builder, _ string, o options) (*bench.Result, error) {
		r := &bench.Result{}
		for name, bench := range map[string]string{"callback": "AppendCallback$", "waiting": "Append$/waiters=4000"} {
			s, err := goBench(ctx, h.Root(), "./internal/store/wal", bench, o.seconds)
			if err != nil {
				return nil, err
			}
			s.Name = name
			r.Stages = append(r.Stages, s)
		}
		return r, nil
	}
	return w
}

// goBench runs one Go benchmark of the write-ahead log and parses the metrics that it reports.
func goBench(ctx context.Context, root, pkg, name string, seconds float64) (bench.StageResult, error) {
	s := bench.StageResult{Unit: "records"}
	cmd := exec.CommandContext(ctx, "go", "test", "-run", "-", "-bench", name, "-benchtime", time.Duration(seconds*float64(time.Second)).String(), pkg)
	cmd.Dir, cmd.Stderr = root, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return s, fmt.Errorf("go test -bench %s %s: %w\n%s", name, pkg, err, out)
	}
	for line := range strings.Lines(string(out)) {
		f := strings.Fields(line)
		if !strings.HasPrefix(line, "Benchmark") || len(f) < 4 {
			continue
		}
		s.Units, _ = strconv.ParseUint(f[1], 10, 64)
		for i := 2; i+1 < len(f); i += 2 {
			v, err := strconv.ParseFloat(f[i], 64)
			if err != nil {
				return s, fmt.Errorf("%s: %w", strings.TrimSpace(line), err)
			}
			switch f[i+1] {
			case "cpu-us/record":
				s.BrokerPerM, s.BrokerCPU = v, v*float64(s.Units)/1e6
			case "records/s":
				s.Seconds = float64(s.Units) / v
			case "written/payload":
				s.BrokerWritten = int64(v * float64(s.Units) * queuePayload)
			}
		}
	}
	if s.Units == 0 || s.BrokerPerM == 0 || s.Seconds == 0 {
		return s, fmt.Errorf("go test -bench %s %s reported no metrics:\n%s", name, pkg, out)
	}
	return s, nil
}
