package partition

import (
	"maps"
	"slices"
)

// OfferResult is the result of offering a message to a group member with DispatchSink.Deliver.
type OfferResult uint8

// OfferResult values.
const (
	// NoRoom means that the message was not sent. The member is offered no more messages until
	// Dispatcher.Unblock is called.
	NoRoom OfferResult = iota
	// Leased means that the message was sent. The caller reports the outcome later with Ack, Nack,
	// Reject, Release or Fail.
	Leased
	// Done means that the message was sent without acknowledgement (QoS 0) and is settled
	// immediately.
	Done
	// Unfit means that the member can never receive the message, because it is too large. The
	// message is dead-lettered.
	Unfit
	// Unroutable means that the member is a connector with no route for the message. The message is
	// dead-lettered. If maxPendingDeadLetters messages are already being dead-lettered, the message
	// is instead offered again later.
	Unroutable
	// Excluded means that the member applies the group's filter itself and the message does not
	// match. The message is settled, and counts as lost if no other group processes it.
	Excluded
	// Denied means that the member may not receive the message; see Dispatcher.Deny.
	Denied
	// NoRoomForKey is like NoRoom, but applies only to the message's key, and ends when a lease of
	// that key ends. It equals NoRoom if the key has no lease, or the dispatch mode tracks no keys.
	NoRoomForKey
)

// Delivery is a message that is offered to a group member.
type Delivery struct {
	// Member is the ID that was passed to Dispatcher.Join.
	Member uint64
	Token  LeaseToken
	Offset uint64
	// Time is when the message was stored, in Unix milliseconds.
	Time int64
	// Count is the delivery count within the group; it is 1 for the first delivery.
	Count     uint32
	Isolation Isolation // the sink enforces it, because a client can have several memberships
	Reference Reference
	// Message points into memory that is reused after the offer.
	Message Message
}

// DeadLetterReason is the reason why a message was dead-lettered.
type DeadLetterReason uint8

// DeadLetterReason values.
const (
	MaxDeliveries DeadLetterReason = iota
	Rejected
	TooLarge
	NoRoute
	FilterChanged
)

// String returns the value of the dead letter's dlq-reason property.
func (r DeadLetterReason) String() string {
	switch r {
	case Rejected:
		return "rejected"
	case TooLarge:
		return "too_large"
	case NoRoute:
		return "no_route"
	case FilterChanged:
		return "filter_changed"
	}
	return "max_deliveries"
}

// DeadLetter is a message to be published to the dead-letter queue.
type DeadLetter struct {
	Token LeaseToken
	Group string
	// GroupID is the group's GroupInfo.ID. It changes when the group may get the message again.
	GroupID uint64
	Offset  uint64
	Time    int64
	// Count is the number of times the message was delivered to the group.
	Count   uint32
	Reason  DeadLetterReason
	Detail  string // explanation passed to RejectWithDetail; may be empty
	Last    FailedDelivery
	Message Message
}

// FailedDelivery describes the delivery that made a message a dead letter. It is zero if there was
// none, or if it failed under an earlier leader.
type FailedDelivery struct {
	Consumer string // GroupMember.Name
	// Cause is "disconnected", "lease_expired", or a value passed to Dispatcher.SetFailureCause.
	Cause string
}

// letterDetails holds the fields of a DeadLetter that are not stored in its lease.
type letterDetails struct {
	detail string
	last   FailedDelivery
}

// ExpiringLease describes a lease that has reached its deadline.
type ExpiringLease struct {
	Member uint64
	Token  LeaseToken
	Offset uint64
	// Lease is the configured lease duration in milliseconds. Last is true if this is the last
	// allowed attempt: if the delivery counts toward MaxDeliveries, the message is dead-lettered.
	Lease int64
	Last  bool
}

// DispatchSink receives the deliveries and dead letters of a Dispatcher. Its methods are called
// from Pump and must not call the Dispatcher. Their arguments, including the message bytes, are
// valid only during the call.
type DispatchSink interface {
	Deliver(d *Delivery) OfferResult
	// Overdue is called when a lease reaches its deadline. It can extend the lease, for example
	// because the member was busy with earlier messages. To do so, it returns a new deadline that
	// is later than the current time.
	//
	// Otherwise the lease ends, and the second result reports whether the member had started
	// processing the message. Only then does the delivery count toward MaxDeliveries.
	//
	// The current time (now) and the new deadline (until) are both on the lease clock; see
	// Dispatcher.SetLag.
	Overdue(o *ExpiringLease, now int64) (until int64, begun bool)
	// DeadLetter publishes l to the dead-letter queue. The implementation must report the outcome
	// later. On success, it calls Dispatcher.DeadLetterStored, which settles the message. Otherwise
	// it calls Dispatcher.DeadLetterFailed.
	DeadLetter(l *DeadLetter)
}

const (
	// pumpBudget is the maximum number of messages that one Pump call examines.
	pumpBudget = 4096

	// maxWaiting is the maximum number of messages that wait for a backoff or a delivery delay.
	// Each group has an equal share, at which its deliveries pause until one of them is due.
	maxWaiting = 1 << 20
)

// Dispatcher delivers the messages of a partition to consumers. It runs only on the leader. Its
// leases are not replicated and are lost when leadership ends.
type Dispatcher struct {
	m             *Machine
	log           BatchSource
	sink          DispatchSink
	configVersion uint64
	groups        []*groupDispatchState // in the same order as Machine.groups
	leases        leaseTable
	budget        int // set to pumpBudget; tests lower it
	first         int // index of the group that Pump serves first

	removedMembers []uint64 // members of deleted consumer groups; see DrainRemovedMembers
	batch          lastReadBatch
	delivery       Delivery
	deadLetter     DeadLetter
	details        map[uint32]letterDetails // by lease number
	lag            int64                    // in milliseconds; see SetLag
	trimmed        int64                    // when a proposal last triggered MaxAge retention
	held           bool                     // deliveries are suspended; see Hold
	isPostponed    bool                     // see Postpone
	olderKeys      *OlderKeys               // see HoldKeys
	sweep          expirySweep
	hasLetterRoom  func() bool // see LimitDeadLetters; may be nil
}

// NewDispatcher returns a Dispatcher for the messages in m, with no members and no leases.
func NewDispatcher(m *Machine, log BatchSource, sink DispatchSink) *Dispatcher {
	d := &Dispatcher{m: m, log: log, sink: sink, budget: pumpBudget}
	d.sync()
	return d
}

// SetLag sets the lag of the lease clock, in milliseconds. Lease deadlines are measured on the
// lease clock. Its time is the current time, as given to the Dispatcher's methods, minus the lag.
//
// A node cannot receive acknowledgements while it is paused. After each pause, the caller therefore
// increases the lag by the length of the pause, which extends all leases by that amount.
func (d *Dispatcher) SetLag(ms int64) { d.lag = ms }

// LimitDeadLetters makes Pump pass dead letters to the sink only while hasRoom returns true. The
// caller must call Pump again once there is room.
func (d *Dispatcher) LimitDeadLetters(hasRoom func() bool) { d.hasLetterRoom = hasRoom }

// Hold(true) suspends deliveries, and Hold(false) resumes them.
func (d *Dispatcher) Hold(on bool) { d.held = on }

// Postpone is like Hold, for the time in which another partition has older messages. The two are
// independent. Late members are exempt while no other is connected, because nothing takes the older
// messages then.
func (d *Dispatcher) Postpone(on bool) { d.isPostponed = on }

// Held reports whether deliveries are suspended by Hold.
func (d *Dispatcher) Held() bool { return d.held }

// Idle reports whether no message is leased and all settlements have been returned by Proposal.
func (d *Dispatcher) Idle() bool {
	for _, c := range d.groups {
		if c.deadLetterHolder.leased > 0 || slices.ContainsFunc(c.members, func(m *GroupMember) bool { return m.leased > 0 }) {
			return false
		}
	}
	return !d.Unproposed()
}

// CountLeases returns the number of messages in flight.
func (d *Dispatcher) CountLeases() int { return d.leases.used }

// Unproposed reports whether there are settlements or failures that Proposal has not returned.
func (d *Dispatcher) Unproposed() bool {
	for _, c := range d.groups {
		for why := range c.done {
			if len(c.done[why]) > 0 {
				return true
			}
		}
	}
	return d.hasCheckpoints() || d.countFailingGroups() > 0
}

// Join adds a consumer to a group. window is the maximum number of messages that the consumer may
// have in flight. The caller chooses id, which identifies the member in deliveries, and must ensure
// that a consumer joins only once. Join returns ErrNoGroup if the group does not exist.
func (d *Dispatcher) Join(group string, id uint64, window int) (*GroupMember, error) {
	c := d.findGroup(group)
	if c == nil {
		return nil, ErrNoGroup
	}
	m := &GroupMember{id: id, window: window}
	c.addMember(m)
	return m, nil
}

func (s *groupDispatchState) addMember(m *GroupMember) {
	m.groupState, m.openIndex = s, -1
	s.members = append(s.members, m)
	s.hasLateMembers = s.hasLateMembers || m.from > 0
	s.forgetDenials()
	s.update(m)
	if s.keys != nil && !m.suspended {
		s.keys.join(m, s.keyOwners())
	}
}

// keyOwners returns the members among which the keys are divided.
func (s *groupDispatchState) keyOwners() []*GroupMember {
	return slices.DeleteFunc(slices.Clone(s.members), func(m *GroupMember) bool { return m.suspended })
}

// Leave removes a member from its group and releases its leases without counting them as
// deliveries. If the consumer lost its connection while processing a message, call Fail for that
// message first.
func (d *Dispatcher) Leave(m *GroupMember) {
	d.sync()
	c := m.groupState
	if c == nil {
		return
	}
	m.window, c.denied.hasOpened = 0, true
	c.update(m)
	if i := slices.Index(c.members, m); i >= 0 {
		c.members = append(c.members[:i], c.members[i+1:]...)
	}
	if m.from > 0 {
		c.noteLateMembers()
	}
	if c.keys != nil {
		c.keys.leave(m, c.keyOwners())
	}
	for m.first != 0 {
		d.release(c, m.first, "")
	}
	m.groupState = nil
}

// Choose returns the ID of the member for a message that is not stored. That is the member that has
// the key, or else the one that got the previous message. ok is false if none is connected.
func (d *Dispatcher) Choose(group string, key KeyHash) (id uint64, ok bool) {
	c := d.findGroup(group)
	if c == nil {
		return 0, false
	}
	var m *GroupMember
	if k := c.keys; k == nil {
		if c.last == nil || c.last.Removed() || c.last.suspended {
			c.last = nil
			if i := slices.IndexFunc(c.members, func(m *GroupMember) bool { return !m.suspended }); i >= 0 {
				c.last = c.members[i]
			}
		}
		m = c.last
	} else if n := k.lookup(key); n == 0 {
		m = k.memberOf(key)
	} else if s := k.at(n); s.leased > 0 && !s.holder.Removed() && !s.holder.suspended {
		m = s.holder
	} else {
		m = k.ownerOf(s)
	}
	if m == nil {
		return 0, false
	}
	return m.id, true
}

// Unblock resumes offering messages to a member for which Deliver returned NoRoom.
func (d *Dispatcher) Unblock(m *GroupMember) {
	m.blocked = false
	if m.groupState != nil {
		m.groupState.update(m)
	}
}

// SetSuspended records whether a member is offline. It then keeps its leases, which it may still
// settle, but its keys go to the other members. The caller must also set its window.
func (d *Dispatcher) SetSuspended(m *GroupMember, suspended bool) {
	if m.suspended == suspended {
		return
	}
	m.suspended = suspended
	if m.groupState != nil {
		m.groupState.forgetDenials()
	}
	switch c := m.groupState; {
	case c == nil || c.keys == nil:
	case suspended:
		c.keys.leave(m, c.keyOwners())
	default:
		c.keys.join(m, c.keyOwners())
	}
}

// Resize sets the maximum number of messages that a member may have in flight. With a window of 0,
// the member keeps its leases but receives no new messages.
func (d *Dispatcher) Resize(m *GroupMember, window int) {
	m.window = window
	if m.groupState != nil {
		m.groupState.update(m)
	}
}

// sync updates the dispatch state after the Machine has created or deleted consumer groups, applied
// a seek, or changed a filter or its settings.
func (d *Dispatcher) sync() {
	if d.configVersion == d.m.configVersion {
		return
	}
	d.configVersion = d.m.configVersion
	old := d.groups
	d.groups = make([]*groupDispatchState, 0, len(d.m.groups))
	hint := 0
	for _, g := range d.m.groups {
		var c *groupDispatchState
		// Search old for the existing state of g. The groups are mostly in the same order as
		// before, so start after the position at which the previous group was found.
		for n := range old {
			if i := (hint + n) % len(old); old[i] != nil && old[i].consumerGroup == g {
				c, old[i], hint = old[i], nil, i+1
				break
			}
		}
		switch {
		case c == nil:
			c = d.newGroupState(g)
		case c.number != g.id: // a seek gave the group a new ID
			members, filter := c.members, c.joinedFilter
			d.closeGroup(c)
			c = d.newGroupState(g)
			c.joinedFilter = filter
			for _, m := range members {
				c.addMember(m)
			}
		case (c.keys != nil) != d.isKeyOrdered(g):
			d.toggleKeyOrdering(c)
		}
		if c.keys != nil {
			c.keys.isPipelined, c.keys.older = d.m.settings.Dispatch == KeyPipelined, d.olderKeys
		}
		if c.joinedFilter != string(g.filter) {
			c.joinedFilter = string(g.filter)
			for _, m := range slices.Clone(c.members) {
				d.Leave(m)
				d.removedMembers = append(d.removedMembers, m.id)
			}
		}
		d.groups = append(d.groups, c)
	}
	for _, c := range old {
		if c != nil {
			for _, m := range c.members {
				d.removedMembers = append(d.removedMembers, m.id)
			}
			d.closeGroup(c)
		}
	}
}

// DrainRemovedMembers appends to dst the IDs of the members whose group was deleted or has a new
// filter. Each ID is returned only once. Call it after Pump, which detects such groups.
func (d *Dispatcher) DrainRemovedMembers(dst []uint64) []uint64 {
	dst = append(dst, d.removedMembers...)
	d.removedMembers = d.removedMembers[:0]
	return dst
}

// findGroup returns the dispatch state of the named group, or nil if the group does not exist.
func (d *Dispatcher) findGroup(group string) *groupDispatchState {
	d.sync()
	for _, c := range d.groups {
		if c.name == group {
			return c
		}
	}
	return nil
}

func (d *Dispatcher) newGroupState(g *consumerGroup) *groupDispatchState {
	c := &groupDispatchState{consumerGroup: g, number: g.id, next: g.floor, inheritedFailures: maps.Clone(g.failures)}
	if len(g.failures) > 0 {
		c.suspects = inheritSuspects(g.failures)
	}
	if d.isKeyOrdered(g) {
		c.keys = newKeys()
	}
	return c
}

func (d *Dispatcher) isKeyOrdered(g *consumerGroup) bool {
	return (d.m.settings.Dispatch == KeyOrdered || d.m.settings.Dispatch == KeyPipelined) && !g.stream
}

// toggleKeyOrdering turns key-ordered dispatch on or off for a group. Existing leases stay valid,
// but are not subject to key ordering.
func (d *Dispatcher) toggleKeyOrdering(c *groupDispatchState) {
	if c.keys == nil {
		c.keys = newKeys()
		owners := c.keyOwners()
		for i, m := range owners {
			c.keys.join(m, owners[:i+1])
		}
		return
	}
	k := c.keys
	c.keys = nil
	for i := range c.waiting {
		if w := &c.waiting[i]; w.kind == waitKey {
			k.unpark(w.ref)
			w.kind, w.ref = waitMessage, 0
		}
	}
	for i := range k.states {
		for s := &k.states[i]; s.first != 0; k.unpark(uint32(i + 1)) {
			c.ready.push(k.head(uint32(i + 1)))
		}
	}
	for _, m := range append(c.members[:len(c.members):len(c.members)], &c.deadLetterHolder) {
		m.slots = 0
		m.runFirst = 0
		m.runLast = 0
		for n := m.first; n != 0; n = d.leases.at(n).down {
			d.leases.at(n).key = 0
		}
	}
}

// closeGroup frees all leases of a group, which invalidates their tokens, and detaches its members.
func (d *Dispatcher) closeGroup(c *groupDispatchState) {
	for _, m := range append(c.members[:len(c.members):len(c.members)], &c.deadLetterHolder) {
		for m.first != 0 {
			n := m.first
			d.leases.clearDeadline(n)
			d.leases.unlink(n)
			d.leases.put(n)
		}
		*m = GroupMember{Name: m.Name, suspended: m.suspended, since: m.since, from: m.from, id: m.id, window: m.window, openIndex: -1}
	}
}

// Memory estimates the bytes of the dispatch state.
func (d *Dispatcher) Memory() int64 {
	const groupBytes, messageBytes, parkedBytes = 500, 64, 24
	messages, parked := d.leases.used, 0
	for _, c := range d.groups {
		messages += len(c.waiting) + len(c.ready) + len(c.older.ready) + len(c.inheritedFailures) + len(c.suspects) + len(c.denied.by)
		parked += len(c.denied.unwanted)
		if c.keys != nil {
			parked += len(c.keys.parked.nodes)
		}
	}
	return int64(len(d.groups)*groupBytes + messages*messageBytes + parked*parkedBytes)
}

// GroupStatus describes the dispatch state of a consumer group on the leader.
type GroupStatus struct {
	Members   int
	Suspended int // the members that are offline
	// These fields count messages. Leased messages are in flight. Waiting messages wait for a
	// backoff or a delivery delay. Ready messages can be delivered as soon as a member has
	// capacity. Parked messages are blocked by key ordering or by a member whose window is full.
	// Dying messages are being dead-lettered.
	Leased, Waiting, Ready, Parked, Dying int
	// Unwanted counts the messages that no connected member may receive.
	Unwanted int
	// Withheld counts the messages that are too old for all connected members; see SetSince.
	Withheld uint64
	// Undispatched counts the messages that are not in flight yet, except those that are parked or
	// unwanted.
	Undispatched uint64
}

// Status returns the status of a group. ok is false if the group does not exist.
func (d *Dispatcher) Status(group string) (s GroupStatus, ok bool) {
	c := d.findGroup(group)
	if c == nil {
		return s, false
	}
	s = GroupStatus{Members: len(c.members), Waiting: len(c.waiting), Ready: len(c.ready) + len(c.older.ready), Dying: c.deadLetterHolder.leased}
	s.Unwanted, s.Withheld = len(c.denied.unwanted), d.countWithheld(c)
	for _, m := range c.members {
		s.Leased += m.leased
		if m.suspended {
			s.Suspended++
		}
	}
	if c.keys != nil {
		s.Parked = c.keys.parked.used
	}
	s.Undispatched = min(c.unsettled(d.m.end), d.countUnexamined(c)+uint64(s.Waiting+s.Ready+len(c.denied.deferred)))
	return s, true
}

// CountUnsettled returns the number of messages that a group has not settled. Unlike
// GroupInfo.Unsettled, it omits those whose settlement is not committed yet.
func (d *Dispatcher) CountUnsettled(group string) uint64 {
	s, ok := d.Status(group)
	if !ok {
		return 0
	}
	c := d.findGroup(group)
	examined := s.Leased + s.Waiting + s.Ready + s.Parked + s.Dying + s.Unwanted + len(c.denied.deferred)
	return min(c.unsettled(d.m.end), d.countUnexamined(c)+uint64(examined))
}

// countUnexamined returns the number of unsettled messages that the dispatcher has not read.
func (d *Dispatcher) countUnexamined(c *groupDispatchState) uint64 {
	n := c.countUnsettledIn(c.next, d.m.end)
	for _, r := range c.older.passed {
		n += c.countUnsettledIn(r.lo, r.hi)
	}
	return n
}

// Removed reports whether the member has left, or its group was deleted or has a new filter.
func (m *GroupMember) Removed() bool { return m.groupState == nil }
