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

// Result is the outcome of checking one workload.
type Result struct {
	Name string `json:"name,omitempty"` // workload name; empty for the queue
	MessageCounts
	Lost       int `json:"lost"`    // acknowledged but never delivered
	Duplicated int `json:"doubled"` // stored twice, or redelivered where that is forbidden
	// Reordered counts messages that were stored or delivered before an earlier message from the
	// same publisher, or stored at the same offset as another message.
	Reordered int `json:"reordered"`
	Unsent    int `json:"unsent"` // delivered but never published
	// Unacknowledged counts messages that the broker never acknowledged, although they were retried
	// for minutes after the last fault.
	Unacknowledged int `json:"unanswered,omitempty"`
	// Unexplained counts queue redeliveries that no injected fault explains. They are allowed,
	// because a partition can also change leaders for other reasons, such as an overloaded machine.
	Unexplained int `json:"unexplained"`
	// SessionsLost counts durable sessions that were missing when their client reconnected.
	SessionsLost int            `json:"forgotten,omitempty"`
	Failovers    []FailoverTime `json:"failovers"`
	// Compared is the number of Raft log entries that were compared byte by byte across all nodes,
	// before each fault and at the end. ReplicaDiffs describes the differences found.
	Compared     uint64   `json:"compared,omitempty"`
	ReplicaDiffs []string `json:"unequal,omitempty"`
	// Refusals counts rejected publishes by reason.
	Refusals map[string]int `json:"refusals,omitempty"`
	Examples []string       `json:"examples,omitempty"` // descriptions of the first violations

	// SkippedChecks lists the checks that could not be run against an external broker.
	SkippedChecks []string `json:"left_out,omitempty"`
	// Others holds the results of the workloads other than the queue.
	Others []*Result `json:"others,omitempty"`
}

// FailoverTime is how long the slowest partition was unavailable after a fault.
type FailoverTime struct {
	Cause string  `json:"cause"`
	After float64 `json:"after"` // seconds since the load began
	Took  float64 `json:"took"`  // in milliseconds; -1 if a partition never recovered
}

// Check compares the acknowledged messages with the delivered messages and returns the result. Its
// running time is roughly linear in the number of messages.
func (ledger *Ledger) Check() *Result {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	result := &Result{Name: ledger.name, MessageCounts: ledger.counts, Failovers: []FailoverTime{}, Refusals: maps.Clone(ledger.refusals)}
	w := ledger.violations
	w.examples = slices.Clone(w.examples)
	type place struct {
		partition int
		offset    uint64
		name      [2]int
	}
	var places []place
	for i, l := range ledger.lanes {
		last := -1
		for n := range l.messages {
			m := &l.messages[n]
			// An acknowledged message that was never delivered counts as lost, with two exceptions.
			// A retained message may have been replaced before anyone received it. Messages for
			// clean-session subscribers are checked separately for each connection; see
			// subscriberConnection.
			if m.acked && m.delivered == 0 && ledger.guarantee != newest && ledger.guarantee != connected {
				w.record(&w.Lost, "message %s, acknowledged at %.1f s%s, was never delivered%s", nameOf(i, n), float64(m.ackedAt)/1000, l.describePosition(m), ledger.missedBy(m))
			}
			if !m.placed {
				continue
			}
			places = append(places, place{l.partition, m.offset, [2]int{i, n}})
			if last >= 0 && l.messages[last].offset > m.offset {
				w.record(&w.Reordered, "message %s is stored out of order at offset %d of partition %d, ahead of the earlier message %s", nameOf(i, n), m.offset, l.partition, nameOf(i, last))
			}
			last = n
		}
	}
	slices.SortFunc(places, func(a, b place) int { return cmp.Or(a.partition-b.partition, cmp.Compare(a.offset, b.offset)) })
	for i := range places[min(1, len(places)):] {
		if a, b := &places[i], &places[i+1]; a.partition == b.partition && a.offset == b.offset {
			w.record(&w.Reordered, "messages %s and %s are both stored at offset %d of partition %d", nameOf(a.name[0], a.name[1]), nameOf(b.name[0], b.name[1]), a.offset, a.partition)
		}
	}
	result.Lost = w.Lost
	result.Duplicated = w.Duplicated
	result.Reordered = w.Reordered
	result.Unsent = w.Unsent
	result.Unexplained = w.Unexplained
	result.SessionsLost = w.SessionsLost
	result.Examples = w.examples
	for _, o := range ledger.outages {
		f := FailoverTime{Cause: o.Cause, After: o.At.Sub(ledger.began).Seconds(), Took: -1}
		if len(o.recovery) == ledger.partitions {
			f.Took = float64(ledger.outageDuration(o)) / float64(time.Millisecond)
		}
		result.Failovers = append(result.Failovers, f)
	}
	return result
}

// Err returns an error that describes all violations, such as lost, duplicated or reordered
// messages and diverging replicas. It returns nil if all guarantees held.
func (r *Result) Err() error {
	var errs []error
	if r.Lost+r.Duplicated+r.Reordered+r.Unsent+r.SessionsLost > 0 {
		errs = append(errs, fmt.Errorf("%d lost, %d duplicated, %d reordered, %d received but never sent, %d sessions lost:\n  %s",
			r.Lost, r.Duplicated, r.Reordered, r.Unsent, r.SessionsLost, strings.Join(r.Examples, "\n  ")))
	}
	if r.Unacknowledged > 0 {
		errs = append(errs, fmt.Errorf("%d messages were never acknowledged", r.Unacknowledged))
	}
	if len(r.ReplicaDiffs) > 0 {
		errs = append(errs, fmt.Errorf("replicas are inconsistent:\n  %s", strings.Join(r.ReplicaDiffs, "\n  ")))
	}
	for _, o := range r.Others {
		if err := o.Err(); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", o.Name, err))
		}
	}
	return errors.Join(errs...)
}

// failoverTimes returns the failover times for a fault in milliseconds, in ascending order. An
// outage that never ended counts as +Inf.
func (r *Result) failoverTimes(cause string) (list []float64) {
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

// Times returns how many times the named fault was injected.
func (r *Result) Times(cause string) int { return len(r.failoverTimes(cause)) }

// Quantile returns the given percentile of the failover times for a fault, in milliseconds. It
// returns 0 if the fault was never injected.
func (r *Result) Quantile(cause string, percent int) float64 {
	took := r.failoverTimes(cause)
	if len(took) == 0 {
		return 0
	}
	return took[min(len(took)-1, len(took)*percent/100)]
}

// Worst returns the longest failover time among the given faults, in milliseconds.
func (r *Result) Worst(causes ...string) (highest float64) {
	for _, c := range causes {
		highest = max(highest, r.Quantile(c, 100))
	}
	return highest
}
