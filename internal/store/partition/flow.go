package partition

import "iter"

// GroupFlow describes how the deliveries of a consumer group keep up with its messages.
type GroupFlow struct {
	ID   uint64
	Name string
	// IsBuffered is for the caller to set if the members keep leased messages waiting, as a
	// connector does. The length of a lease then says nothing about them.
	IsBuffered bool
	// Undelivered counts the messages that the dispatcher has not reached, or that wait for the
	// member that owns their key.
	Undelivered uint64
	Leased      int    // messages in flight
	Leases      uint64 // deliveries that have awaited an acknowledgement so far
}

// Flows yields the consumer groups that have members. A stream reads at its own pace, so it is left
// out.
func (d *Dispatcher) Flows() iter.Seq[GroupFlow] {
	return func(yield func(GroupFlow) bool) {
		for _, c := range d.groups {
			// More deliveries would not help a group whose messages wait for their time.
			if c.stream || len(c.members) == 0 || len(c.waiting) >= d.waitingLimit() {
				continue
			}
			f := GroupFlow{ID: c.id, Name: c.name, Undelivered: d.m.end - min(c.next, d.m.end), Leases: c.leaseCount}
			if c.keys != nil {
				f.Undelivered += uint64(c.keys.parked.used)
			}
			for _, m := range c.members {
				f.Leased += m.leased
			}
			if !yield(f) {
				return
			}
		}
	}
}
