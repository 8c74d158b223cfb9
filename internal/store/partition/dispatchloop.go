package partition

import "errors"

// Pump expires overdue leases and delivers the available messages. Call it after Apply, after a
// member joins, leaves or gains capacity, after a message is settled or released, and at the time
// returned by NextDue.
//
// Each call does a bounded amount of work, so that one partition cannot starve the others. Pump
// returns true if work remains and it must be called again. It returns an error if a message could
// not be read for a consumer group. Delivery to that group stops at the unreadable message, and
// other groups continue.
func (d *Dispatcher) Pump(now int64) (more bool, err error) {
	d.sync()
	budget := d.budget
	d.expireLeases(now, &budget)
	n := len(d.groups)
	d.first = (d.first + 1) % max(n, 1)
	for i := range n {
		c := d.groups[(d.first+i)%n]
		if e := d.serve(c, now, &budget); e != nil && !errors.Is(e, ErrLater) {
			err = e
		}
	}
	if e := d.sweepExpired(now, &budget); e != nil {
		err = e
	}
	d.batch = lastReadBatch{} // the BatchSource may reuse the bytes after Pump returns
	return budget <= 0, err
}

// serve fires a group's due timers, sends its dead letters and delivers its messages.
func (d *Dispatcher) serve(c *groupDispatchState, now int64, budget *int) error {
	c.fireTimers(now)
	c.admitReturned()
	if err := d.sendDeadLetters(c); err != nil {
		return err
	}
	isPostponed := d.isPostponed && !d.hasOnlyLateMembers(c)
	for again := !d.m.settings.Paused && !d.held && !isPostponed; again; again = c.denied.hasMovedKey && *budget > 0 {
		c.denied.hasMovedKey = false
		if err := d.deliver(c, now, budget); err != nil {
			return err
		}
	}
	return d.sendDeadLetters(c) // the deliveries above may have produced more dead letters
}

// deliver offers messages to a group while at least one member has capacity.
func (d *Dispatcher) deliver(c *groupDispatchState, now int64, budget *int) error {
	if c.keys != nil {
		if err := d.serveRunQueues(c, now, budget); err != nil {
			return err
		}
	}
	c.retryDeferred()
	waitingLimit := d.waitingLimit()
	for len(c.open) > 0 && *budget > 0 && d.leases.used < MaxLeases && len(c.waiting) < waitingLimit && d.hasRoomForDenials(c, waitingLimit) {
		it, fresh, ok := d.peekDeliverable(c)
		if !ok {
			return nil
		}
		*budget--
		if err := d.serveNext(c, it, fresh, now); errors.Is(err, errNoMember) {
			*budget++ // another call of Pump would not get further
			return nil
		} else if err != nil {
			return err
		}
	}
	return nil
}

// waitingLimit returns how many messages of one group may wait for a delay or a backoff.
func (d *Dispatcher) waitingLimit() int { return maxWaiting / max(1, len(d.m.groups)) }

// errNoMember means that the next message must wait, although a member has capacity.
var errNoMember = errors.New("queue: no suitable member has capacity")

// serveNext delivers, defers or skips one message. The parameter fresh is true if the message is
// being considered for this consumer group for the first time. It is false for a redelivery, and
// for a delayed message that is now due.
func (d *Dispatcher) serveNext(c *groupDispatchState, it pendingDelivery, fresh bool, now int64) error {
	p := &c.retryLocation
	if fresh {
		p = &c.nextLocation
	}
	msg := &d.delivery.Message
	time, err := d.read(p, it.offset, msg)
	switch {
	case err != nil:
		return err
	case fresh && !c.accepts(msg) && !c.isDisplaced(it.offset, msg):
		c.consumeNext(fresh)
		c.recordSettled(it.offset, causeExcluded)
		return nil
	case d.isExpired(msg, time, now):
		c.consumeNext(fresh)
		c.recordSettled(it.offset, causeExpired)
		return nil
	case msg.NotBefore > now:
		c.consumeNext(fresh)
		c.waiting.push(dispatchTimer{due: msg.NotBefore, item: it})
		return nil
	case !fresh && len(c.denied.by) > 0 && c.denied.by[it.offset] != nil:
		d.serveDenied(c, it, time, now)
		return nil
	case c.keys == nil || msg.Key == 0:
		m := d.pickFor(c, it)
		if m == nil {
			return errNoMember
		}
		// Consume the message before the offer, because a denial makes it available again during
		// the offer.
		c.consumeNext(fresh)
		if !d.offer(c, m, it, time, now, 0) {
			c.restoreNext(it, fresh)
		}
		return nil
	}
	d.serveKey(c, it, fresh, time, now)
	return nil
}

// isExpired reports whether a message must no longer be delivered, because it has passed its expiry
// time or is older than MaxAge. The parameter stored is the time at which the message was stored.
func (d *Dispatcher) isExpired(msg *Message, stored, now int64) bool {
	limit := d.m.settings.MaxAge
	return msg.Expires != 0 && now >= msg.Expires || limit > 0 && stored < now-limit
}

// serveKey delivers a message that has a partition key. The message must wait if an earlier message
// with that key is unsettled, or if the member that owns the key has no capacity. In that case,
// serveKey adds it to the key's list of parked messages; see keyOrderedDispatch.
func (d *Dispatcher) serveKey(c *groupDispatchState, it pendingDelivery, fresh bool, time, now int64) {
	k := c.keys
	key := d.delivery.Message.Key
	c.consumeNext(fresh)
	n := k.lookup(key)
	if n == 0 {
		n = k.add(key, keyInFlight)
	}
	m := k.ownerOf(k.at(n))
	if s := k.at(n); s.first == 0 && k.mayLease(s) && m.openIndex >= 0 && d.offer(c, m, it, time, now, n) {
		return
	}
	// A denied message may have waited for another member, and be older than the parked ones.
	if k.isPipelined {
		k.parkInOrder(n, it)
	} else {
		k.park(n, it)
	}
	// Unpark the oldest messages if the queue has dropped them meanwhile. Otherwise the list of a
	// key that is stuck for a long time would grow without limit.
	for s := k.at(n); s.mode != keyWaiting && s.first != s.last && c.contains(k.head(n).offset); {
		k.unpark(n)
	}
	k.advance(n)
}

// serveRunQueues delivers messages that were blocked by key ordering and have become deliverable.
// It serves each member that has capacity.
func (d *Dispatcher) serveRunQueues(c *groupDispatchState, now int64, budget *int) error {
	for i := 0; i < len(c.open); {
		m := c.open[i]
		for m.runFirst != 0 && m.openIndex >= 0 && *budget > 0 && d.leases.used < MaxLeases {
			*budget--
			if err := d.serveRunnableKey(c, m, now); err != nil {
				return err
			}
		}
		if m.openIndex >= 0 {
			i++ // otherwise m was removed from the list, and index i holds another member
		}
	}
	return nil
}

// serveRunnableKey delivers the oldest blocked message of the first key that is ready for member m.
func (d *Dispatcher) serveRunnableKey(c *groupDispatchState, m *GroupMember, now int64) error {
	k := c.keys
	n := m.runFirst
	it := k.head(n)
	if !k.mayLease(k.at(n)) { // the key has just moved, and its previous member has leases
		k.popRunnable(m)
		return nil
	}
	if k.ownerOf(k.at(n)) != m { // see moveKey
		k.advance(k.popRunnable(m))
		c.denied.hasMovedKey = true
		return nil
	}
	if c.contains(it.offset) { // purged, or dropped by retention
		k.popRunnable(m)
		k.unpark(n)
		k.advance(n)
		return nil
	}
	msg := &d.delivery.Message
	time, err := d.read(&c.retryLocation, it.offset, msg)
	if err != nil {
		return err
	}
	k.popRunnable(m)
	k.unpark(n)
	if d.isExpired(msg, time, now) {
		c.recordSettled(it.offset, causeExpired)
	} else if !d.offer(c, m, it, time, now, n) {
		k.parkInOrder(n, it)
	}
	k.advance(n)
	return nil
}

// offer offers the message in Dispatcher.delivery to member m through the sink, and handles the
// result. If the member has no capacity, offer marks it or the key as blocked and returns false.
func (d *Dispatcher) offer(c *groupDispatchState, m *GroupMember, it pendingDelivery, time, now int64, key uint32) bool {
	if f, ok := c.inheritedFailures[it.offset]; ok {
		it.count = f.count
		if f.retryAt > now || d.exhausted(f.count) {
			d.resumeFailure(c, m, it, key, f)
			return true
		}
	}
	n := d.leases.allocate()
	l := &d.delivery
	l.Member, l.Token, l.Offset, l.Time, l.Count = m.id, d.leases.token(n), it.offset, time, it.count+1
	l.Isolation, l.Reference = d.isolationOf(c, it), Reference{d.batch.index, d.batch.run, d.batch.last}
	verdict, why := Unroutable, NoRoute
	switch {
	case it.offset < d.firstOffsetFor(m): // m owns the message's key
		verdict = Denied
	case !c.isDisplaced(it.offset, &l.Message):
		verdict = d.sink.Deliver(l)
	case d.m.settings.Retention == RetainLog || d.m.isOnlyHolder(c.consumerGroup, it.offset):
		// The group's new filter excludes the message. It needs no dead letter, because it stays
		// in the queue.
		verdict = Excluded
	default:
		why = FilterChanged
	}
	if verdict == Unroutable && c.deadLetterHolder.leased >= maxPendingDeadLetters {
		verdict, c.throttled = NoRoom, true
	}
	if verdict == NoRoomForKey && key != 0 && c.keys.at(key).leased > 0 {
		d.leases.put(n)
		c.keys.at(key).isFull = true
		return false
	}
	if verdict == NoRoom || verdict == NoRoomForKey {
		d.leases.put(n)
		m.blocked = true
		c.update(m)
		return false
	}
	s := d.beginLease(c, m, n, pendingDelivery{it.offset, it.count + 1, it.lead}, key)
	switch verdict {
	case Done:
		d.settleLease(c, n, causeSettled)
	case Excluded:
		d.settleLease(c, n, causeExcluded)
	case Denied:
		d.deny(c, n)
	case Unfit:
		s.count-- // the message was not sent, so this is not a delivery
		d.makeDeadLetter(c, n, TooLarge)
	case Unroutable:
		s.count--
		d.makeDeadLetter(c, n, why)
	default:
		c.leaseCount++
		if lease := d.m.settings.Lease; lease > 0 && !c.stream {
			d.leases.setDeadline(n, now-d.lag+lease)
		}
		c.update(m)
	}
	return true
}

// beginLease gives the allocated lease n to member m.
func (d *Dispatcher) beginLease(c *groupDispatchState, m *GroupMember, n uint32, it pendingDelivery, key uint32) *lease {
	s := d.leases.at(n)
	s.pendingDelivery, s.key, s.state = it, key, leaseInFlight
	d.leases.link(n, m)
	if key != 0 {
		state := c.keys.at(key)
		state.leased, state.holder = state.leased+1, m
	}
	if c.inheritedFailures != nil {
		c.inheritedFailures.forget(offsetRange{it.offset, it.offset + 1})
	}
	return s
}

// fireTimers handles the group's backoff, delay and dead-letter retry timers that are due.
func (s *groupDispatchState) fireTimers(now int64) {
	for len(s.waiting) > 0 && s.waiting[0].due <= now {
		switch w := s.waiting.pop(); w.kind {
		case waitMessage:
			s.ready.push(w.item)
		case waitKey:
			s.keys.makeRunnable(w.ref)
		case waitDeadLetter:
			s.deadLetters = append(s.deadLetters, w.ref)
		}
	}
}

// NextDue returns the time, in Unix milliseconds, of the next lease deadline, timer or
// expiry. The caller must call Pump and Proposal at that time. ok is false if nothing is scheduled.
func (d *Dispatcher) NextDue() (due int64, ok bool) {
	d.sync()
	earlier := func(t int64) {
		if !ok || t < due {
			due, ok = t, true
		}
	}
	if n := d.leases.first(); n != 0 {
		earlier(d.leases.at(n).deadline + d.lag)
	}
	for _, c := range d.groups {
		if len(c.waiting) > 0 {
			earlier(c.waiting[0].due)
		}
	}
	if t, some := d.findSweepDue(); some {
		earlier(t)
	}
	if t, some := d.m.retentionDue(); some {
		earlier(max(t, d.trimmed+trimPause))
	}
	return due, ok
}

// PostponeTrim records that the caller cannot use Proposal now, for example because an earlier
// command is in flight. If messages have exceeded MaxAge, NextDue then names a later time for them.
func (d *Dispatcher) PostponeTrim(now int64) {
	if due, ok := d.m.retentionDue(); ok && now >= max(due, d.trimmed+trimPause) {
		d.trimmed = now
	}
}
