package partition

import "slices"

// Ack settles a message for its group. Like the others below it gives false, and
// does nothing, when the token names nothing (any more). The member's room is free
// at once, but nothing is delivered before Pump.
func (d *Dispatcher) Ack(t LeaseToken) bool {
	n := d.lookup(t, leaseOut)
	if n == 0 {
		return false
	}
	d.close(d.leases.at(n).member.of, n, causeSettled)
	return true
}

// Nack gives a message back, to be delivered again after the backoff.
func (d *Dispatcher) Nack(t LeaseToken, now int64) bool {
	n := d.lookup(t, leaseOut)
	if n == 0 {
		return false
	}
	s := d.leases.at(n)
	c := s.member.of
	switch {
	case c.stream:
		d.close(c, n, causeSettled)
	case d.exhausted(s.count):
		d.makeDeadLetter(c, n, MaxDeliveries)
	default:
		w := dispatchTimer{due: now + d.m.settings.backoff(s.count), item: s.pendingDelivery}
		if s.key != 0 {
			c.keys.parkFirst(s.key, s.pendingDelivery)
			c.keys.at(s.key).mode = keyWaiting
			w.kind, w.ref = waitKey, s.key
		}
		c.waiting.push(w)
		d.free(c, n)
	}
	return true
}

// Reject makes a message a dead letter at once.
func (d *Dispatcher) Reject(t LeaseToken) bool {
	n := d.lookup(t, leaseOut)
	if n == 0 {
		return false
	}
	d.makeDeadLetter(d.leases.at(n).member.of, n, Rejected)
	return true
}

// Release gives back a message that a member was sent and had not begun with, as
// Leave does with all of them. It was no delivery.
func (d *Dispatcher) Release(t LeaseToken) bool {
	n := d.lookup(t, leaseOut)
	if n == 0 {
		return false
	}
	d.release(d.leases.at(n).member.of, n, false)
	return true
}

// Fail gives back a message that a member was at when it was lost. It was a
// delivery, and is available again at once.
func (d *Dispatcher) Fail(t LeaseToken) bool {
	n := d.lookup(t, leaseOut)
	if n == 0 {
		return false
	}
	d.release(d.leases.at(n).member.of, n, true)
	return true
}

// lookup gives the lease of a token in a state, 0 if there is none.
func (d *Dispatcher) lookup(t LeaseToken, state leaseState) uint32 {
	d.sync()
	return d.leases.lookup(t, state)
}

// exhausted tells whether a message was delivered as often as may be.
func (d *Dispatcher) exhausted(deliveries uint32) bool {
	most := d.m.settings.MaxDeliveries
	return most > 0 && int64(deliveries) >= most
}

// close settles a message.
func (d *Dispatcher) close(c *groupDispatchState, n uint32, why settleCause) {
	s := d.leases.at(n)
	c.finish(s.offset, why)
	if s.key != 0 {
		c.keys.settle(s.key)
	}
	d.free(c, n)
}

// free ends a lease.
func (d *Dispatcher) free(c *groupDispatchState, n uint32) {
	m := d.leases.at(n).member
	d.leases.unlimit(n)
	d.leases.withdraw(n)
	d.leases.put(n)
	if m != &c.dying {
		c.update(m)
	}
}

// release ends a delivery that came to nothing. begun says that it counts.
func (d *Dispatcher) release(c *groupDispatchState, n uint32, begun bool) {
	switch s := d.leases.at(n); {
	case !begun:
		s.count--
	case d.exhausted(s.count) && !c.stream:
		d.makeDeadLetter(c, n, MaxDeliveries)
		return
	}
	d.back(c, n)
}

// back makes a message that is out ready again.
func (d *Dispatcher) back(c *groupDispatchState, n uint32) {
	s := d.leases.at(n)
	if s.key != 0 {
		c.keys.parkFirst(s.key, s.pendingDelivery)
		c.keys.run(s.key)
	} else {
		c.ready.push(s.pendingDelivery)
	}
	d.free(c, n)
}

// expireLeases releases what was out too long.
func (d *Dispatcher) expireLeases(now int64, budget *int) {
	now -= d.lag
	for n := d.leases.first(); n != 0 && *budget > 0; n = d.leases.first() {
		s := d.leases.at(n)
		if s.deadline > now {
			return
		}
		*budget--
		until, begun := d.sink.Overdue(&ExpiringLease{
			Member: s.member.id, Token: d.leases.token(n), Offset: s.offset, Lease: d.m.settings.Lease, Last: d.exhausted(s.count),
		}, now)
		if until > now {
			d.leases.unlimit(n)
			d.leases.limit(n, until)
			continue
		}
		d.release(s.member.of, n, begun)
	}
}

// deadLetterPause is the least time between two tries to store a dead letter.
const deadLetterPause = 1000

// makeDeadLetter makes a dead letter of a message. Its key stays taken until that is stored,
// so that nothing overtakes it.
func (d *Dispatcher) makeDeadLetter(c *groupDispatchState, n uint32, why DeadLetterReason) {
	switch {
	case c.stream:
		d.close(c, n, causeSettled)
		return
	case !d.m.settings.DeadLetters:
		d.close(c, n, causeDeadLetter)
		return
	}
	s := d.leases.at(n)
	m := s.member
	d.leases.unlimit(n)
	d.leases.withdraw(n)
	c.update(m)
	c.dying.of = c
	d.leases.give(n, &c.dying)
	s.state, s.reason = leaseDying, why
	c.deadLetters = append(c.deadLetters, n)
}

// sendDeadLetters gives out the dead letters of a group.
func (d *Dispatcher) sendDeadLetters(c *groupDispatchState) error {
	for i, n := range c.deadLetters {
		s := d.leases.at(n)
		s.state = leaseDying
		if c.has(s.offset) { // purged, or dropped by retention
			d.close(c, n, causeDeadLetter)
			continue
		}
		l := &d.deadLetter
		time, err := d.read(&c.again, s.offset, &l.Message)
		if err != nil {
			c.deadLetters = c.deadLetters[:copy(c.deadLetters, c.deadLetters[i:])]
			return err
		}
		l.Token, l.Group, l.Offset, l.Time, l.Count, l.Reason = d.leases.token(n), c.name, s.offset, time, s.count, s.reason
		d.sink.DeadLetter(l)
	}
	c.deadLetters = c.deadLetters[:0]
	return nil
}

// DeadLetterStored says that a dead letter is stored: the message is settled.
func (d *Dispatcher) DeadLetterStored(t LeaseToken) bool {
	n := d.lookup(t, leaseDying)
	if n == 0 {
		return false
	}
	d.close(d.leases.at(n).member.of, n, causeDeadLetter)
	return true
}

// DeadLetterFailed says that a dead letter could not be stored. It is given out again
// after the backoff, a second at least.
func (d *Dispatcher) DeadLetterFailed(t LeaseToken, now int64) bool {
	n := d.lookup(t, leaseDying)
	if n == 0 {
		return false
	}
	s := d.leases.at(n)
	s.state = leaseStalled
	due := now + max(deadLetterPause, d.m.settings.backoff(s.count))
	s.member.of.waiting.push(dispatchTimer{due: due, item: s.pendingDelivery, ref: n, kind: waitDeadLetter})
	return true
}

const (
	// maxSpans bounds a settle command: what is more goes into the next one.
	maxSpans = 8192
	// trimPause is the least time between two proposals to drop old messages.
	trimPause = 1000
)

// Proposal appends to dst the command that settles what was settled since the
// last call, and gives nil when there is nothing to propose. The owner must
// propose it until it is committed or the leadership ends: for this Dispatcher it
// has happened. Proposing it twice does no harm. more says that there is another.
func (d *Dispatcher) Proposal(dst []byte, now int64) (command []byte, more bool) {
	d.sync()
	sections, room := 0, maxSpans
	for _, c := range d.groups {
		for why := range c.done {
			if len(c.done[why]) > 0 && room > 0 {
				c.done[why] = mergeSpans(c.done[why])
				room -= min(room, len(c.done[why]))
				sections++
			}
		}
	}
	if due, ok := d.m.retentionDue(); sections == 0 && (!ok || due > now || now < d.trimmed+trimPause) {
		return nil, false
	} else if ok && due <= now {
		d.trimmed = now
	}
	dst = appendSettleHead(dst, now, sections)
	room = maxSpans
	for _, c := range d.groups {
		for why := range c.done {
			spans := c.done[why]
			if len(spans) == 0 {
				continue
			}
			if room == 0 {
				return dst, true
			}
			n := min(room, len(spans))
			dst = appendSettleSection(dst, c.number, settleCause(why), spans[:n])
			room -= n
			c.done[why] = spans[:copy(spans, spans[n:])]
			more = more || n < len(spans)
		}
	}
	return dst, more
}

// mergeSpans sorts spans and joins those that touch.
func mergeSpans(spans []offsetRange) []offsetRange {
	if len(spans) < 2 {
		return spans
	}
	slices.SortFunc(spans, func(a, b offsetRange) int {
		switch {
		case a.lo < b.lo:
			return -1
		case a.lo > b.lo:
			return 1
		}
		return 0
	})
	out := spans[:1]
	for _, s := range spans[1:] {
		if last := &out[len(out)-1]; s.lo <= last.hi {
			last.hi = max(last.hi, s.hi)
		} else {
			out = append(out, s)
		}
	}
	return out
}
