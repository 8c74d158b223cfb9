package chaos

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// Result is what came of a load.
type Result struct {
	Name string `json:"name,omitempty"` // of the kind of messages; "": those of the queue
	MessageCounts
	Lost    int `json:"lost"`    // acknowledged, and never delivered
	Doubled int `json:"doubled"` // stored twice
	// stored before one that the same publisher had sent earlier, or in its place
	Reordered int `json:"reordered"`
	Unsent    int `json:"unsent"` // delivered, and never sent
	// Unanswered were published again and again until the end, minutes after the last thing was
	// done to the cluster, and never acknowledged.
	Unanswered int `json:"unanswered,omitempty"`
	// Unexplained are deliveries of what had come before, though nothing was done to the cluster
	// since. A queue may do so when a partition gets another leader, as on a machine that is
	// overloaded.
	Unexplained int `json:"unexplained"`
	// sessions that a client had, and did not find again
	Forgotten int            `json:"forgotten,omitempty"`
	Failovers []FailoverTime `json:"failovers"`
	// Compared is how many entries of logs were held against each other, byte by byte, on all
	// nodes: before each thing that was done to them, and at the end. Unequal says where they were
	// not the same.
	Compared uint64   `json:"compared,omitempty"`
	Unequal  []string `json:"unequal,omitempty"`
	// how often a publish was refused, by reason
	Refusals map[string]int `json:"refusals,omitempty"`
	Examples []string       `json:"examples,omitempty"` // of what is wrong

	// LeftOut is what could not be tried, as the nodes are somebody else's.
	LeftOut []string `json:"left_out,omitempty"`
	// Others are what came of the other messages of a load, by kind.
	Others []*Result `json:"others,omitempty"`
}

// FailoverTime is how long a partition took no messages after something was done to the cluster:
// the longest one.
type FailoverTime struct {
	Cause string  `json:"cause"`
	After float64 `json:"after"` // seconds since the load began
	Took  float64 `json:"took"`  // milliseconds; -1: not all partitions took messages again
}

// Judge holds what was acknowledged against what was delivered. It takes a time in proportion to
// the number of messages, nearly.
func (r *Ledger) Judge() *Result {
	r.mu.Lock()
	defer r.mu.Unlock()
	result := &Result{Name: r.name, MessageCounts: r.counts, Failovers: []FailoverTime{}, Refusals: maps.Clone(r.refusals)}
	w := r.wrong
	w.examples = slices.Clone(w.examples)
	type place struct {
		partition int
		offset    uint64
		name      [2]int
	}
	var places []place
	for i, l := range r.lanes {
		last := -1
		for n := range l.messages {
			m := &l.messages[n]
			// of those that were replaced nobody needs to hear, and see subscriberConnection
			if m.acked && m.delivered == 0 && r.owed != newest && r.owed != connected {
				w.note(&w.Lost, "message %s, acknowledged at %.1f s%s, never came%s", nameOf(i, n), float64(m.after)/1000, l.where(m), r.missedBy(m))
			}
			if !m.placed {
				continue
			}
			places = append(places, place{l.partition, m.offset, [2]int{i, n}})
			if last >= 0 && l.messages[last].offset > m.offset {
				w.note(&w.Reordered, "message %s is at %d of partition %d, before the earlier %s", nameOf(i, n), m.offset, l.partition, nameOf(i, last))
			}
			last = n
		}
	}
	slices.SortFunc(places, func(a, b place) int { return cmp.Or(a.partition-b.partition, cmp.Compare(a.offset, b.offset)) })
	for i := range places[min(1, len(places)):] {
		if a, b := &places[i], &places[i+1]; a.partition == b.partition && a.offset == b.offset {
			w.note(&w.Reordered, "messages %s and %s are both at %d of partition %d", nameOf(a.name[0], a.name[1]), nameOf(b.name[0], b.name[1]), a.offset, a.partition)
		}
	}
	result.Lost, result.Doubled, result.Reordered, result.Unsent = w.Lost, w.Doubled, w.Reordered, w.Unsent
	result.Unexplained, result.Forgotten, result.Examples = w.Unexplained, w.Forgotten, w.examples
	for _, o := range r.outages {
		f := FailoverTime{Cause: o.Cause, After: o.At.Sub(r.began).Seconds(), Took: -1}
		if len(o.back) == r.partitions {
			f.Took = float64(r.longest(o)) / float64(time.Millisecond)
		}
		result.Failovers = append(result.Failovers, f)
	}
	return result
}

// Err is nil if the promise held: nothing that was acknowledged is lost, nothing is there twice,
// and everything in its order.
func (r *Result) Err() error {
	var errs []error
	if r.Lost+r.Doubled+r.Reordered+r.Unsent+r.Forgotten > 0 {
		errs = append(errs, fmt.Errorf("%d lost, %d doubled, %d reordered, %d never sent, %d sessions forgotten:\n  %s",
			r.Lost, r.Doubled, r.Reordered, r.Unsent, r.Forgotten, strings.Join(r.Examples, "\n  ")))
	}
	if r.Unanswered > 0 {
		errs = append(errs, fmt.Errorf("%d were never acknowledged", r.Unanswered))
	}
	if len(r.Unequal) > 0 {
		errs = append(errs, fmt.Errorf("the nodes do not keep the same:\n  %s", strings.Join(r.Unequal, "\n  ")))
	}
	for _, o := range r.Others {
		if err := o.Err(); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", o.Name, err))
		}
	}
	return errors.Join(errs...)
}

// took gives the failover times of a cause in milliseconds, the shortest first. An outage that did
// not end took for ever.
func (r *Result) took(cause string) (list []float64) {
	for _, f := range r.Failovers {
		if f.Cause == cause && f.Took >= 0 {
			list = append(list, f.Took)
		} else if f.Cause == cause {
			list = append(list, math.Inf(1))
		}
	}
	slices.Sort(list)
	return list
}

// Times is how often something was done to the cluster.
func (r *Result) Times(cause string) int { return len(r.took(cause)) }

// Quantile gives the failover time of a cause, in milliseconds, that so many of 100 did not exceed;
// 0 if there was none.
func (r *Result) Quantile(cause string, percent int) float64 {
	took := r.took(cause)
	if len(took) == 0 {
		return 0
	}
	return took[min(len(took)-1, len(took)*percent/100)]
}

// Worst is the longest failover of some causes, in milliseconds.
func (r *Result) Worst(causes ...string) (most float64) {
	for _, c := range causes {
		most = max(most, r.Quantile(c, 100))
	}
	return most
}
