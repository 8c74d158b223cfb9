package partition

import "slices"

// OfferResult is what became of a message that a member was offered.
type OfferResult uint8

// The verdicts.
const (
	// NoRoom: it was not sent. The member is offered nothing until Dispatcher.Room.
	NoRoom OfferResult = iota
	// Leased: it was sent, and Ack, Nack, Reject, Release or Fail will say how
	// that ended.
	Leased
	// Done: it was sent, at most once, and counts as settled.
	Done
	// Unfit: the member can never take it. It becomes a dead letter.
	Unfit
)

// Delivery is a message for a member.
type Delivery struct {
	// Member is what Join was told.
	Member uint64
	Token  LeaseToken
	Offset uint64
	// Time is when the message was stored, Unix milliseconds.
	Time int64
	// Count is the number of this delivery to the group, from 1.
	Count   uint32
	Message Message
}

// DeadLetterReason says why a message became a dead letter.
type DeadLetterReason uint8

// The reasons.
const (
	MaxDeliveries DeadLetterReason = iota
	Rejected
	TooLarge
)

// String gives what stands in dlq-reason.
func (r DeadLetterReason) String() string {
	switch r {
	case Rejected:
		return "rejected"
	case TooLarge:
		return "too_large"
	}
	return "max_deliveries"
}

// DeadLetter is a message to be published to the dead-letter queue.
type DeadLetter struct {
	Token  LeaseToken
	Group  string
	Offset uint64
	Time   int64
	// Count is how often it was delivered to the group.
	Count   uint32
	Reason  DeadLetterReason
	Message Message
}

// ExpiringLease is a message whose lease runs out.
type ExpiringLease struct {
	Member uint64
	Token  LeaseToken
	Offset uint64
	// Lease is the setting, in milliseconds. Last says that the message becomes a
	// dead letter if this delivery counts.
	Lease int64
	Last  bool
}

// DispatchSink takes what a Dispatcher gives out. It is called from within Pump and must
// not call the Dispatcher. What it is given, and the bytes of the message, are
// valid during the call only.
type DispatchSink interface {
	Deliver(d *Delivery) OfferResult
	// Overdue tells until when a member keeps a message whose lease runs out now,
	// since it was busy with others before it; or else, with a time that is not
	// after now, whether the member had begun with it, so that it was a delivery.
	// Both are in the time that leases go by, see Dispatcher.Lag.
	Overdue(o *ExpiringLease, now int64) (until int64, begun bool)
	// DeadLetter publishes one. When it is stored, Dispatcher.DeadLetterStored settles
	// the message; when that failed, DeadLetterFailed.
	DeadLetter(l *DeadLetter)
}

// pumpBudget bounds the messages that one Pump looks at, readAhead those that
// key-ordered dispatch parks per group while it looks for one that can go out.
const (
	pumpBudget = 4096
	readAhead  = 8192

	// maxWaiting bounds the messages of a group that wait for a backoff or a
	// delay. At the limit the group gets nothing until one is due.
	maxWaiting = 1 << 20
)

// Dispatcher hands the messages of a partition out, on the replica that leads.
// What it knows beside the Machine (who has what, and how often it was delivered)
// ends with the leadership.
type Dispatcher struct {
	m      *Machine
	log    BatchSource
	sink   DispatchSink
	shape  uint64
	groups []*groupDispatchState // as in the machine
	leases leaseTable
	ahead  int // readAhead, less in tests
	budget int // pumpBudget, less in tests
	first  int // the group that Pump begins with

	gone       []uint64 // see Gone
	batch      lastReadBatch
	delivery   Delivery
	deadLetter DeadLetter
	lag        int64 // see Lag
	trimmed    int64 // when it was last proposed that old messages go
	held       bool  // see Hold
}

// NewDispatcher begins to dispatch what the machine holds. Nothing is out.
func NewDispatcher(m *Machine, log BatchSource, sink DispatchSink) *Dispatcher {
	d := &Dispatcher{m: m, log: log, sink: sink, ahead: readAhead, budget: pumpBudget}
	d.sync()
	return d
}

// Lag says by how many milliseconds the time that the Dispatcher is told is ahead of the one that
// leases go by. It grows with each pause in which the node could not hear that something was
// settled, so that leases last as much longer.
func (d *Dispatcher) Lag(ms int64) { d.lag = ms }

// Hold has Pump deliver nothing, or go on.
func (d *Dispatcher) Hold(on bool) { d.held = on }

// Held tells what Hold was told last.
func (d *Dispatcher) Held() bool { return d.held }

// Idle tells whether no message is with a member, and nothing is settled that was not proposed.
func (d *Dispatcher) Idle() bool {
	for _, c := range d.groups {
		if c.dying.leased > 0 || slices.ContainsFunc(c.members, func(m *GroupMember) bool { return m.leased > 0 }) {
			return false
		}
	}
	return !d.Unproposed()
}

// Unproposed tells whether something was settled since the last Proposal.
func (d *Dispatcher) Unproposed() bool {
	for _, c := range d.groups {
		for why := range c.done {
			if len(c.done[why]) > 0 {
				return true
			}
		}
	}
	return false
}

// Join adds a consumer to a group, with room for window messages at a time. The
// group must have been made: the error is ErrNoGroup. id is for the owner, who
// sees to it that a consumer joins once.
func (d *Dispatcher) Join(group string, id uint64, window int) (*GroupMember, error) {
	c := d.named(group)
	if c == nil {
		return nil, ErrNoGroup
	}
	m := &GroupMember{id: id, window: window}
	c.enter(m)
	return m, nil
}

func (c *groupDispatchState) enter(m *GroupMember) {
	m.of, m.place = c, -1
	c.members = append(c.members, m)
	c.update(m)
	if c.keys != nil {
		c.keys.join(m, c.members)
	}
}

// Leave takes a member out. What it had is released at once, and was no delivery:
// if it was lost while it was at one of them, tell Fail of that before.
func (d *Dispatcher) Leave(m *GroupMember) {
	d.sync()
	c := m.of
	if c == nil {
		return
	}
	m.window = 0
	c.update(m)
	for i, o := range c.members {
		if o == m {
			c.members = append(c.members[:i], c.members[i+1:]...)
			break
		}
	}
	if c.keys != nil {
		c.keys.leave(m, c.members)
	}
	for m.first != 0 {
		d.release(c, m.first, false)
	}
	m.of = nil
}

// Room says that a member may have room again, after a verdict of NoRoom.
func (d *Dispatcher) Room(m *GroupMember) {
	m.blocked = false
	if m.of != nil {
		m.of.update(m)
	}
}

// Resize changes how many messages a member may have at a time. With 0 it gets
// nothing and keeps what it has.
func (d *Dispatcher) Resize(m *GroupMember, window int) {
	m.window = window
	if m.of != nil {
		m.of.update(m)
	}
}

// sync follows groups that came, went or moved, and settings.
func (d *Dispatcher) sync() {
	if d.shape == d.m.shape {
		return
	}
	d.shape = d.m.shape
	old := d.groups
	d.groups = make([]*groupDispatchState, 0, len(d.m.groups))
	hint := 0
	for _, g := range d.m.groups {
		var c *groupDispatchState
		// Most stand in the order of before.
		for n := range old {
			if i := (hint + n) % len(old); old[i] != nil && old[i].consumerGroup == g {
				c, old[i], hint = old[i], nil, i+1
				break
			}
		}
		switch {
		case c == nil:
			c = d.begin(g)
		case c.number != g.id: // it was moved
			members := c.members
			d.end(c)
			c = d.begin(g)
			for _, m := range members {
				c.enter(m)
			}
		case (c.keys != nil) != d.keyed(g):
			d.rekey(c)
		}
		d.groups = append(d.groups, c)
	}
	for _, c := range old {
		if c != nil {
			for _, m := range c.members {
				d.gone = append(d.gone, m.id)
			}
			d.end(c)
		}
	}
}

// Gone appends to dst what Join was told of members whose group was deleted, each once. Pump
// notices that.
func (d *Dispatcher) Gone(dst []uint64) []uint64 {
	dst = append(dst, d.gone...)
	d.gone = d.gone[:0]
	return dst
}

// named gives the consumers of a group, nil if there is none.
func (d *Dispatcher) named(group string) *groupDispatchState {
	d.sync()
	for _, c := range d.groups {
		if c.name == group {
			return c
		}
	}
	return nil
}

func (d *Dispatcher) begin(g *consumerGroup) *groupDispatchState {
	c := &groupDispatchState{consumerGroup: g, number: g.id, next: g.floor}
	if d.keyed(g) {
		c.keys = newKeys()
	}
	return c
}

func (d *Dispatcher) keyed(g *consumerGroup) bool {
	return d.m.settings.Dispatch == KeyOrdered && !g.stream
}

// rekey changes the dispatch of a group. What is out stays out, in no order from
// now on.
func (d *Dispatcher) rekey(c *groupDispatchState) {
	if c.keys == nil {
		c.keys = newKeys()
		for i, m := range c.members {
			c.keys.join(m, c.members[:i+1])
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
	for _, m := range append(c.members[:len(c.members):len(c.members)], &c.dying) {
		m.slots, m.runFirst, m.runLast = 0, 0, 0
		for n := m.first; n != 0; n = d.leases.at(n).down {
			d.leases.at(n).key = 0
		}
	}
}

// end forgets what is out. Tokens name nothing any more.
func (d *Dispatcher) end(c *groupDispatchState) {
	for _, m := range append(c.members[:len(c.members):len(c.members)], &c.dying) {
		for m.first != 0 {
			n := m.first
			d.leases.unlimit(n)
			d.leases.withdraw(n)
			d.leases.put(n)
		}
		*m = GroupMember{id: m.id, window: m.window, place: -1}
	}
}

// GroupStatus describes a group on the leader.
type GroupStatus struct {
	Members int
	// Leased messages are out; Waiting ones wait for a backoff or a delay, Ready
	// ones could be delivered again, Parked ones are held back by the order of
	// their keys or for a member without room; Dying ones become dead letters.
	Leased, Waiting, Ready, Parked, Dying int
}

// Status gives the status of a group; ok is false when there is none.
func (d *Dispatcher) Status(group string) (s GroupStatus, ok bool) {
	c := d.named(group)
	if c == nil {
		return s, false
	}
	s = GroupStatus{Members: len(c.members), Waiting: len(c.waiting), Ready: len(c.ready), Dying: c.dying.leased}
	for _, m := range c.members {
		s.Leased += m.leased
	}
	if c.keys != nil {
		s.Parked = c.keys.parked.used
	}
	return s, true
}

// Gone tells that the member's group was deleted, or that it has left.
func (m *GroupMember) Gone() bool { return m.of == nil }
