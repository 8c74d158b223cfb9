package main

import (
	"context"
	"errors"
	"sync"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

// historyCost is the target for the CPU cost per message with message history enabled, as a
// multiple of the cost with it disabled.
const historyCost = 1.05

// histories returns the QoS 0 and QoS 1 flow workloads of the pubsub suite, each run with and
// without message history.
func histories() (all []workload) {
	for _, w := range pubsub() {
		if w.scenario.Kind != bench.KindFlow || w.scenario.QoS == 2 {
			continue
		}
		all = append(all, workload{
			name: w.name, scenario: w.scenario, only: []string{"millrace"},
			figures: []figure{
				cost(w.name+" off", "off", false, 0),
				historyOverhead(w.name, historyCost, func(s *bench.StageResult) float64 { return s.BrokerPerM }),
				historyOverhead(w.name+" p99", 0, func(s *bench.StageResult) float64 { return float64(s.Latency.P99) }),
			},
			measure: func(ctx context.Context, h *brokers.Builder, broker string, o options) (*bench.Result, error) {
				w.scenario.Duration = o.duration()
				return measureWithAndWithoutHistory(ctx, h, broker, w)
			},
		})
	}
	return all
}

// historyOverhead returns a metric that divides a value measured with history enabled by the value
// measured without it in the same run.
func historyOverhead(name string, target float64, of func(*bench.StageResult) float64) figure {
	return figure{name: name, unit: "x off", target: target, of: func(r *bench.Result) float64 { return of(stage(r, "on")) / of(stage(r, "off")) }}
}

// measureWithAndWithoutHistory runs a workload on two nodes at the same time, one with message
// history and one without. It returns the results as the stages "on" and "off". If the two runs
// were sequential, changes in background load would affect the results more than the history does.
func measureWithAndWithoutHistory(ctx context.Context, h *brokers.Builder, broker string, w workload) (*bench.Result, error) {
	var on, off *bench.Result
	var errOn, errOff error
	var both sync.WaitGroup
	both.Go(func() { on, errOn = measure(ctx, h, broker, w) })
	both.Go(func() { off, errOff = measure(ctx, h.With("--set", "history.enabled=false"), broker, w) })
	both.Wait()
	if err := errors.Join(errOn, errOff); err != nil {
		return nil, err
	}
	r := &bench.Result{Stages: []bench.StageResult{*stage(on, "flow"), *stage(off, "flow")}, Problems: append(on.Problems, off.Problems...)}
	r.Stages[0].Name, r.Stages[1].Name = "on", "off"
	return r, nil
}
