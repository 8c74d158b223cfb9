package chaos

import (
	"slices"
	"time"
)

// latencies are those of the last messages that were acknowledged.
type latencies struct {
	ring [1000]time.Duration
	next int
	full bool
}

func (l *latencies) add(d time.Duration) {
	l.ring[l.next] = d
	if l.next++; l.next == len(l.ring) {
		l.next, l.full = 0, true
	}
}

// Latency tells how long the last thousand messages took from being sent to being acknowledged:
// half of them, and all but one in a hundred, took no longer.
func (r *Ledger) Latency() (p50, p99 time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := r.recent.ring[:r.recent.next]
	if r.recent.full {
		all = r.recent.ring[:]
	}
	if len(all) == 0 {
		return 0, 0
	}
	all = slices.Sorted(slices.Values(all))
	return all[len(all)/2], all[len(all)*99/100]
}

// overdue is how long after its successor a message may come: it can have been with a consumer that
// was lost.
const overdue = 30 * time.Second

// Missing counts, while the load goes on, the messages that were acknowledged and did not come
// though later ones of their lane have, half a minute ago.
func (r *Ledger) Missing() (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	old := time.Since(r.began) - overdue
	for _, l := range r.lanes {
		for l.whole < len(l.messages) && l.messages[l.whole].delivered > 0 {
			l.whole++
		}
		waiting := 0
		for _, m := range l.messages[l.whole:] {
			switch {
			case m.delivered == 0 && m.acked:
				waiting++
			case m.delivered > 0 && m.delivered < old:
				n += waiting
				waiting = 0
			}
		}
	}
	return n
}
