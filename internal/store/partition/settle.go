package partition

import "slices"

// Ack settles a leased message for its consumer group. The member can then receive another message,
// but nothing is delivered until the next Pump. Like the other methods that take a token, Ack does
// nothing and returns false if the token is no longer valid.
func (d *Dispatcher) Ack(t LeaseToken) bool {
	n := d.lookup(t, leaseInFlight)
	if n == 0 {
		return false
	}
	m := d.leases.at(n).member
	m.mayBeHung = false
	d.settleLease(m.groupState, n, causeSettled)
	return true
}

// Nack ends a lease and schedules the message for redelivery after the backoff. If the message has
// reached MaxDeliveries, it is dead-lettered instead. If the lease belongs to a stream cursor, Nack
// only settles the message.
func (d *Dispatcher) Nack(t LeaseToken, now int64) bool {
	n := d.lookup(t, leaseInFlight)
	if n == 0 {
		return false
	}
	s := d.leases.at(n)
	c := s.member.groupState
	s.member.mayBeHung = false
	switch {
	case c.stream:
		d.settleLease(c, n, causeSettled)
	case d.exhausted(s.count):
		d.failLastDelivery(c, n, MaxDeliveries, letterDetails{})
	default:
		due := now + d.m.settings.backoff(s.count)
		c.recordFailure(s.pendingDelivery, due)
		d.postpone(c, n, due)
	}
	return true
}

// postpone frees lease n. Its message, and later ones with its key, wait until the time due.
func (d *Dispatcher) postpone(c *groupDispatchState, n uint32, due int64) {
	s := d.leases.at(n)
	w := dispatchTimer{due: due, item: s.pendingDelivery}
	if s.key != 0 {
		c.keys.parkInOrder(s.key, s.pendingDelivery)
		c.keys.at(s.key).mode = keyWaiting
		c.keys.endLease(s.key)
		w.kind, w.ref = waitKey, s.key
	}
	c.waiting.push(w)
	d.free(c, n)
}

// Reject dead-letters a leased message immediately.
func (d *Dispatcher) Reject(t LeaseToken) bool { return d.RejectWithDetail(t, "") }

// RejectWithDetail is like Reject, and sets the Detail of the dead letter.
func (d *Dispatcher) RejectWithDetail(t LeaseToken, detail string) bool {
	n := d.lookup(t, leaseInFlight)
	if n == 0 {
		return false
	}
	m := d.leases.at(n).member
	m.mayBeHung = false
	d.failLastDelivery(m.groupState, n, Rejected, letterDetails{detail: detail})
	return true
}

// failLastDelivery is like makeDeadLetter, for a message that the member of lease n has failed.
func (d *Dispatcher) failLastDelivery(c *groupDispatchState, n uint32, why DeadLetterReason, x letterDetails) {
	t := d.leases.token(n)
	x.last.Consumer = d.leases.at(n).member.Name
	d.makeDeadLetter(c, n, why)
	if d.leases.lookup(t, leaseDeadLettering) != n {
		return
	}
	if d.details == nil {
		d.details = map[uint32]letterDetails{}
	}
	d.details[n] = x
}

// SetFailureCause sets FailedDelivery.Cause after a Nack or Reject. It does nothing unless that has
// made the message a dead letter.
func (d *Dispatcher) SetFailureCause(t LeaseToken, cause string) {
	n := d.lookup(t, leaseDeadLettering)
	if x, ok := d.details[n]; ok && x.last.Cause == "" {
		x.last.Cause = cause
		d.details[n] = x
	}
}

// Release ends the lease of a message that the member has not started processing, and makes the
// message available again. The delivery does not count toward MaxDeliveries. Leave does the same
// for all of a member's leases.
func (d *Dispatcher) Release(t LeaseToken) bool {
	n := d.lookup(t, leaseInFlight)
	if n == 0 {
		return false
	}
	d.release(d.leases.at(n).member.groupState, n, "")
	return true
}

// Fail ends the lease of a message that the member was processing when it lost its connection. The
// delivery counts toward MaxDeliveries, and the message is available again without a backoff. Call
// it before releasing the member's other messages, which are suspects too.
func (d *Dispatcher) Fail(t LeaseToken) bool {
	n := d.lookup(t, leaseInFlight)
	if n == 0 {
		return false
	}
	d.release(d.leases.at(n).member.groupState, n, "disconnected")
	return true
}

// lookup returns the lease number for a token, or 0 if the token is invalid or the lease is not in
// the given state.
func (d *Dispatcher) lookup(t LeaseToken, state leaseState) uint32 {
	d.sync()
	return d.leases.lookup(t, state)
}

// exhausted reports whether a delivery count has reached MaxDeliveries.
func (d *Dispatcher) exhausted(deliveries uint32) bool {
	limit := d.m.settings.MaxDeliveries
	return limit > 0 && int64(deliveries) >= limit && d.m.settings.DeadLetters
}

// settleLease settles the message of lease n and frees the lease.
func (d *Dispatcher) settleLease(c *groupDispatchState, n uint32, why settleCause) {
	s := d.leases.at(n)
	c.recordSettled(s.offset, why)
	if s.key != 0 {
		c.keys.endLease(s.key)
	}
	d.free(c, n)
}

// free ends lease n and updates the capacity of the member that held it. If the lease belonged to a
// pending dead letter, free may also unblock the group's members. Members can be blocked when the
// number of pending dead letters reaches maxPendingDeadLetters. free unblocks them once that number
// has fallen to half of the limit.
func (d *Dispatcher) free(c *groupDispatchState, n uint32) {
	m := d.leases.at(n).member
	d.leases.clearDeadline(n)
	d.leases.unlink(n)
	d.leases.put(n)
	if m != &c.deadLetterHolder {
		c.update(m)
	} else if c.throttled && m.leased <= maxPendingDeadLetters/2 {
		c.throttled = false
		for _, member := range c.members {
			d.Unblock(member)
		}
	}
}

// maxPendingDeadLetters is the number of dead letters in progress at which a group stops
// dead-lettering unroutable messages. Each holds a lease, and a whole backlog can become unroutable
// at once.
const maxPendingDeadLetters = 128

// release ends lease n without settling the message. cause is a FailedDelivery.Cause if the member
// had started processing the message, and otherwise empty. With a cause, the delivery counts toward
// MaxDeliveries, and the message is dead-lettered if it reaches that limit. A last attempt that is
// not conclusive is repeated.
func (d *Dispatcher) release(c *groupDispatchState, n uint32, cause string) {
	s := d.leases.at(n)
	isLast, isConclusive := d.exhausted(s.count) && !c.stream, d.isConclusive(s)
	if cause != "" {
		d.suspectAll(c, s.member)
	}
	switch {
	case cause == "" || isLast && !isConclusive:
		s.count--
	case isLast:
		d.failLastDelivery(c, n, MaxDeliveries, letterDetails{last: FailedDelivery{Cause: cause}})
		return
	default:
		c.recordFailure(s.pendingDelivery, 0)
	}
	d.requeue(c, n)
}

// requeue frees lease n and makes its message available for redelivery.
func (d *Dispatcher) requeue(c *groupDispatchState, n uint32) {
	s := d.leases.at(n)
	if s.key != 0 {
		c.keys.parkInOrder(s.key, s.pendingDelivery)
		c.keys.endLease(s.key)
	} else {
		c.ready.push(s.pendingDelivery)
	}
	d.free(c, n)
}

// expireLeases releases the leases that have passed their deadline. It first calls the sink's
// Overdue method for each such lease, and keeps the lease if that method returns a deadline in the
// future.
func (d *Dispatcher) expireLeases(now int64, budget *int) {
	now -= d.lag
	for n := d.leases.first(); n != 0 && *budget > 0; n = d.leases.first() {
		s := d.leases.at(n)
		if s.deadline > now {
			return
		}
		*budget--
		until, begun := d.sink.Overdue(&ExpiringLease{
			Member: s.member.id, Token: d.leases.token(n), Offset: s.offset, Lease: d.m.settings.Lease, Last: d.isConclusive(s),
		}, now)
		if until > now {
			d.leases.clearDeadline(n)
			d.leases.setDeadline(n, until)
			continue
		}
		cause := ""
		if begun {
			cause = "lease_expired"
		}
		s.member.mayBeHung = true
		if s.key != 0 {
			s.member.groupState.evacuateKeys(s.member, s.key)
		}
		d.release(s.member.groupState, n, cause)
	}
}

// deadLetterPause is the minimum time between two attempts to store a dead letter, in milliseconds.
const deadLetterPause = 1000

// makeDeadLetter starts dead-lettering the message of lease n. The message's key stays blocked
// until the dead letter is stored, so that later messages cannot overtake it.
func (d *Dispatcher) makeDeadLetter(c *groupDispatchState, n uint32, why DeadLetterReason) {
	s := d.leases.at(n)
	switch {
	case c.stream:
		d.settleLease(c, n, causeSettled)
		return
	case !d.m.settings.DeadLetters: // the message is a dead letter already, and stays for others
		s.count++ // deny takes a delivery back
		d.deny(c, n)
		return
	}
	// Replicate the failure, because the dead-letter queue may stay full for a long time, and a new
	// leader must not restart the delivery count.
	if why == MaxDeliveries || why == Rejected {
		c.recordFailure(s.pendingDelivery, 0)
	}
	m := s.member
	d.leases.clearDeadline(n)
	d.leases.unlink(n)
	c.update(m)
	c.deadLetterHolder.groupState = c
	d.leases.link(n, &c.deadLetterHolder)
	s.state, s.reason = leaseDeadLettering, why
	delete(d.details, n) // left by an earlier lease whose message was purged
	c.deadLetters = append(c.deadLetters, n)
}

// sendDeadLetters passes the queued dead letters of a group to the sink.
func (d *Dispatcher) sendDeadLetters(c *groupDispatchState) error {
	for i, n := range c.deadLetters {
		s := d.leases.at(n)
		s.state = leaseDeadLettering
		if c.contains(s.offset) { // purged, or dropped by retention
			d.settleLease(c, n, causeDeadLetter)
			continue
		}
		if d.hasLetterRoom != nil && !d.hasLetterRoom() {
			c.deadLetters = slices.Delete(c.deadLetters, 0, i)
			return nil
		}
		l := &d.deadLetter
		time, err := d.read(&c.retryLocation, s.offset, &l.Message)
		if err != nil {
			c.deadLetters = c.deadLetters[:copy(c.deadLetters, c.deadLetters[i:])]
			return err
		}
		l.Token, l.Group, l.Offset, l.Time, l.Count, l.Reason = d.leases.token(n), c.name, s.offset, time, s.count, s.reason
		l.GroupID, l.Detail, l.Last = c.number, d.details[n].detail, d.details[n].last
		d.sink.DeadLetter(l)
	}
	c.deadLetters = c.deadLetters[:0]
	return nil
}

// DeadLetterStored records that a dead letter was stored, and settles the original message.
func (d *Dispatcher) DeadLetterStored(t LeaseToken) bool {
	n := d.lookup(t, leaseDeadLettering)
	if n == 0 {
		return false
	}
	delete(d.details, n)
	d.settleLease(d.leases.at(n).member.groupState, n, causeDeadLetter)
	return true
}

// DeadLetterFailed records that a dead letter could not be stored. It is retried after the backoff,
// or after one second if that is longer.
func (d *Dispatcher) DeadLetterFailed(t LeaseToken, now int64) bool {
	n := d.lookup(t, leaseDeadLettering)
	if n == 0 {
		return false
	}
	s := d.leases.at(n)
	s.state = leaseStalled
	due := now + max(deadLetterPause, d.m.settings.backoff(s.count))
	s.member.groupState.waiting.push(dispatchTimer{due: due, item: s.pendingDelivery, ref: n, kind: waitDeadLetter})
	return true
}

const (
	// maxSpans is the maximum number of offset ranges in a settle command. Further ranges go into
	// the next command.
	maxSpans = 8192
	// trimPause is the minimum time, in milliseconds, between two proposals whose only purpose is
	// to make the Machine drop messages that are older than MaxAge.
	trimPause = 1000
)

// Proposal appends to dst a settle command for the settlements and failed deliveries since the
// previous call. It returns nil if there is nothing to propose. The second result is true if more
// remain for another call. If the expiry sweep has found expired messages, Proposal instead appends
// a command that removes them, and leaves the settlements for the next call.
//
// The Dispatcher already treats the messages in the returned command as settled, so the caller must
// retry the command until it is committed or leadership ends. The command is idempotent.
func (d *Dispatcher) Proposal(dst []byte, now int64) (command []byte, more bool) {
	d.sync()
	if len(d.sweep.expired) > 0 {
		return d.appendExpiredRemoval(dst), d.Unproposed()
	}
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
	if due, ok := d.m.retentionDue(); sections == 0 && !d.Unproposed() && (!ok || due > now || now < d.trimmed+trimPause) {
		return nil, false
	} else if ok && due <= now {
		d.trimmed = now
	}
	dst = d.appendProposalHead(dst, now, sections)
	more = d.countFailingGroups() > 0
	room = maxSpans
	for _, c := range d.groups {
		for why := range c.done {
			spans := c.done[why]
			if len(spans) == 0 {
				continue
			}
			if room == 0 {
				return d.appendCheckpoints(dst), true
			}
			n := min(room, len(spans))
			dst = appendSettleSection(dst, c.number, settleCause(why), spans[:n])
			room -= n
			c.done[why] = spans[:copy(spans, spans[n:])]
			more = more || n < len(spans)
		}
	}
	return d.appendCheckpoints(dst), more
}

// mergeSpans sorts spans and merges adjacent or overlapping ones, in place.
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
