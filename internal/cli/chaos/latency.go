package chaos

import (
	"slices"
	"time"
)

// latencies is a ring buffer of the most recent acknowledgement latencies.
type latencies struct {
	ring [1000]time.Duration
	next int
	full bool
}

func (l *latencies) add(d time.Duration) {
	l.ring[l.next] = d
	l.next++
	if l.next == len(l.ring) {
		l.next, l.full = 0, true
	}
}

// Latency returns the median and 99th percentile of the time from send to acknowledgement, over the
// last 1000 messages.
func (ledger *Ledger) Latency() (p50, p99 time.Duration) {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	all := ledger.recent.ring[:ledger.recent.next]
	if ledger.recent.full {
		all = ledger.recent.ring[:]
	}
	if len(all) == 0 {
		return 0, 0
	}
	all = slices.Sorted(slices.Values(all))
	return all[len(all)/2], all[len(all)*99/100]
}

// overdue is how long a message may remain undelivered after a later message with the same key was
// delivered. A message can arrive late like this if it was in flight to a consumer that
// disconnected.
const overdue = 30 * time.Second

// Missing returns the number of acknowledged messages that are presumably lost: they are still
// undelivered, although a later message with the same key was delivered more than 30 seconds ago.
// It can be called while the load is running.
func (ledger *Ledger) Missing() (n int) {
	ledger.mu.Lock()
	defer ledger.mu.Unlock()
	old := time.Since(ledger.began) - overdue
	for _, l := range ledger.lanes {
		for l.deliveredPrefix < len(l.messages) && l.messages[l.deliveredPrefix].delivered > 0 {
			l.deliveredPrefix++
		}
		waiting := 0
		for _, m := range l.messages[l.deliveredPrefix:] {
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
