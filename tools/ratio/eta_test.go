package main

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/bench"
)

// What is left counts known turns as they were, others as the average, and leaves out those that
// are not run again.
func TestPace(t *testing.T) {
	p := newPace([]workload{{name: "a"}, {name: "b", stores: true}}, options{brokers: []string{"floor", "millrace", "nats"}, rounds: 3})
	if len(p.turns) != 5 { // the floor stores nothing
		t.Fatalf("%d turns", len(p.turns))
	}
	p.took[p.turns[0]], p.took[p.turns[1]] = 10*time.Second, 20*time.Second
	if got, want := p.left(0, 2, 2), 3*(20+10+3*15)*time.Second-30*time.Second; got != want {
		t.Errorf("%v left, want %v", got, want)
	}
	p.note(p.turns[2], time.Now(), &bench.Result{Check: bench.DeliveryCheck{Expected: 100, Lost: 10}})
	p.note(p.turns[3], time.Now(), &bench.Result{Check: bench.DeliveryCheck{Expected: 100, Lost: 11}})
	if p.lost[p.turns[2]] || !p.lost[p.turns[3]] {
		t.Error("not who lost more than a tenth is left out")
	}
	p.took[p.turns[3]] = time.Hour
	if got := p.left(2, 4, 2); got > time.Hour {
		t.Errorf("%v left, as if all turns were run", got)
	}
}
