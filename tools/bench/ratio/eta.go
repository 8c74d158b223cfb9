package main

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// turn is one workload on one broker. Each turn runs once per round.
type turn struct {
	workload *workload
	broker   string
}

// eta records how long each turn takes, to estimate the remaining time.
type eta struct {
	began  time.Time
	rounds int
	turns  []turn
	took   map[turn]time.Duration
	lost   map[turn]bool // turns that lost over 10% of their messages; later rounds skip them
}

func newETA(chosen []workload, o options) *eta {
	p := &eta{began: time.Now(), rounds: o.rounds, took: map[turn]time.Duration{}, lost: map[turn]bool{}}
	for i := range chosen {
		for _, b := range o.brokers {
			if chosen[i].appliesTo(b) {
				p.turns = append(p.turns, turn{&chosen[i], b})
			}
		}
	}
	return p
}

// record stores the duration of a finished turn. It also records whether the turn lost too many
// messages, in which case later rounds skip it.
func (e *eta) record(t turn, began time.Time, r *bench.Result) {
	e.took[t] = time.Since(began)
	e.lost[t] = r.Check.Lost*10 > r.Check.Expected
}

// remaining estimates how long a range of turns will take. The arguments are, in order, the first
// round, the first turn within that round, and the last round, which is included in full. Turns and
// rounds count from 0. A turn that has not run yet is assumed to take the average time.
func (e *eta) remaining(round, next, last int) time.Duration {
	var known, all time.Duration
	for _, d := range e.took {
		known += d
	}
	average := known / time.Duration(max(1, len(e.took)))
	for r := round; r <= last; r++ {
		for i, t := range e.turns {
			d, ok := e.took[t]
			switch {
			case r == round && i < next, e.lost[t]:
			case ok:
				all += d
			default:
				all += average
			}
		}
	}
	return all
}

// progress returns the progress line to print after turn i of a round has finished.
func (e *eta) progress(round, i int) string {
	return fmt.Sprintf("%6s, %6s left  round %d of %d, %d of %d", clockTime(time.Since(e.began)), clockTime(e.remaining(round, i+1, e.rounds-1)),
		round+1, e.rounds, i+1, len(e.turns))
}

func clockTime(d time.Duration) string {
	s := int(d.Seconds())
	return fmt.Sprintf("%d:%02d", s/60, s%60)
}
