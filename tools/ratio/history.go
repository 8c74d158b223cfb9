package main

import (
	"context"
	"errors"
	"sync"

	"github.com/millrace-mq/millrace/internal/bench"
	"github.com/millrace-mq/millrace/tools/brokers"
)

// historyCost is what a message may cost with the history, as a multiple of its cost without.
const historyCost = 1.05

// histories are the flows of pubsub at QoS 0 and 1, on nodes with the history and without.
func histories() (all []workload) {
	for _, w := range pubsub() {
		if w.scenario.Kind != bench.KindFlow || w.scenario.QoS == 2 {
			continue
		}
		all = append(all, workload{
			name: w.name, scenario: w.scenario, only: []string{"millrace"},
			figures: []figure{
				cost(w.name+" off", "off", false, 0),
				onByOff(w.name, historyCost, func(s *bench.StageResult) float64 { return s.BrokerPerM }),
				onByOff(w.name+" p99", 0, func(s *bench.StageResult) float64 { return float64(s.Latency.P99) }),
			},
			measure: func(ctx context.Context, h *brokers.Builder, broker string, o options) (*bench.Result, error) {
				w.scenario.Duration = o.duration()
				return onAndOff(ctx, h, broker, w)
			},
		})
	}
	return all
}

// onByOff divides a figure of the node with the history by that of the other one in the same run.
func onByOff(name string, target float64, of func(*bench.StageResult) float64) figure {
	return figure{name: name, unit: "x off", target: target, of: func(r *bench.Result) float64 { return of(stage(r, "on")) / of(stage(r, "off")) }}
}

// onAndOff runs a flow on both nodes at the same time, and gives the stages "on" and "off". One
// after the other they would differ by what else the machine does, far more than by the history.
func onAndOff(ctx context.Context, h *brokers.Builder, broker string, w workload) (*bench.Result, error) {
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
