package main

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// The estimate uses the measured time of finished turns and the average for the rest. It excludes
// turns that later rounds skip.
func TestRemainingTimeEstimate(t *testing.T) {
	p := newETA([]workload{{name: "a"}, {name: "b", stores: true}}, options{brokers: []string{"floor", "millrace", "nats"}, rounds: 3})
	if len(p.turns) != 5 { // the floor skips workloads that need storage
		t.Fatalf("%d turns", len(p.turns))
	}
	p.took[p.turns[0]], p.took[p.turns[1]] = 10*time.Second, 20*time.Second
	if got, want := p.remaining(0, 2, 2), 3*(20+10+3*15)*time.Second-30*time.Second; got != want {
		t.Errorf("%v left, want %v", got, want)
	}
	p.record(p.turns[2], time.Now(), &bench.Result{Check: bench.DeliveryCheck{Expected: 100, Lost: 10}})
	p.record(p.turns[3], time.Now(), &bench.Result{Check: bench.DeliveryCheck{Expected: 100, Lost: 11}})
	if p.lost[p.turns[2]] || !p.lost[p.turns[3]] {
		t.Error("only turns that lost more than 10% of their messages should be skipped")
	}
	p.took[p.turns[3]] = time.Hour
	if got := p.remaining(2, 4, 2); got > time.Hour {
		t.Errorf("%v left, as if all turns were run", got)
	}
}
