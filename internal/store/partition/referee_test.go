package partition

import (
	"bytes"
	"fmt"
	"slices"
)

// referee checks a dispatcher's behavior. It does not predict which member receives a message.
// Instead, it tracks the state of every message in every group, checks that each action is allowed,
// and checks after each Pump that no work was left undone.
type referee struct {
	n       *naive
	now     int64
	groups  map[string]*court
	outs    map[LeaseToken]*flight
	used    map[LeaseToken]bool
	decide  func() OfferResult
	linger  func() (longer int64, begun bool) // decides the outcome of an expiring lease
	overdue map[LeaseToken]bool               // leases for which Pump must call Overdue
	trouble string
}

type stage uint8

const (
	idle         stage = iota // deliverable, or not examined yet
	out                       // leased; due is the deadline, or 0 for no deadline
	waiting                   // waiting for redelivery until the time due
	dying                     // to be passed to the sink as a dead letter
	deadLettered              // passed to the sink as a dead letter
	stalled                   // storing the dead letter failed; retried at the time due
	over                      // settled, but not committed yet
)

type flight struct {
	group  string
	offset uint64
	stage  stage
	count  uint32
	due    int64
	token  LeaseToken
	member *seat
	reason DeadLetterReason
	loose  bool // was in flight when the dispatch mode changed
	// isRefused is set if a member has refused it, and there is no dead-letter queue. It must stay
	// unsettled, but need not be offered again.
	isRefused bool
	isSuspect bool // it was in flight when its member failed
}

type seat struct {
	id      uint64
	m       *GroupMember
	group   string
	window  int
	leased  int
	blocked bool
	isHung  bool // a lease has expired since it last responded
}

func (s *seat) open() bool { return !s.blocked && s.leased < s.window }

type court struct {
	id      uint64
	keyed   bool
	stream  bool
	flights map[uint64]*flight
	seats   []*seat
	home    map[KeyHash]*seat      // member assigned to each key since the last membership change
	done    map[uint64]settleCause // settlements that have not been proposed yet
	// late holds the offsets that had expired while a member had capacity. They stay expired even
	// if MaxAge is raised later.
	late map[uint64]bool
	// refusedKeys holds the keys of refused messages. They can move to any member.
	refusedKeys map[KeyHash]bool
}

func (r *referee) fault(format string, args ...any) {
	if r.trouble == "" {
		r.trouble = fmt.Sprintf(format, args...)
	}
}

// sync tracks created, deleted and moved groups, like Dispatcher.sync.
func (r *referee) sync() {
	for name, c := range r.groups {
		if g := r.n.group(name); g == nil || g.id != c.id {
			for t, fl := range r.outs {
				if fl.group == name {
					delete(r.outs, t)
				}
			}
			for _, s := range c.seats {
				s.leased, s.blocked, s.isHung = 0, false, false
			}
			if g == nil {
				delete(r.groups, name)
				continue
			}
			r.groups[name] = &court{id: g.id, stream: g.stream, seats: c.seats}
			r.groups[name].clear()
		}
	}
	for _, g := range r.n.groups {
		c := r.groups[g.name]
		if c == nil {
			c = &court{id: g.id, stream: g.stream}
			c.clear()
			r.groups[g.name] = c
		}
		if keyed := r.n.s.Dispatch == KeyOrdered && !g.stream; keyed != c.keyed {
			c.keyed, c.home = keyed, map[KeyHash]*seat{}
			for _, fl := range c.flights {
				fl.loose = fl.loose || keyed && fl.stage != idle
			}
		}
		for o := range c.flights {
			if g.settled[o] || o < r.n.start {
				if fl := c.flights[o]; fl.stage == idle || fl.stage == dying || fl.stage == over {
					delete(c.flights, o)
				}
			}
		}
	}
}

func (c *court) clear() {
	c.flights, c.home, c.done, c.late = map[uint64]*flight{}, map[KeyHash]*seat{}, map[uint64]settleCause{}, map[uint64]bool{}
	c.refusedKeys = map[KeyHash]bool{}
}

// isUnordered reports whether a refusal has taken the message m at offset o out of the usual order.
func (c *court) isUnordered(o uint64, m *naiveMessage) bool {
	return c.flights[o] != nil && c.flights[o].isRefused || c.keyed && m.Key != 0 && c.refusedKeys[m.Key]
}

func (r *referee) seat(group string, id uint64) *seat {
	for _, s := range r.groups[group].seats {
		if s.id == id {
			return s
		}
	}
	return nil
}

// available reports whether a message may be delivered to the group now.
func (r *referee) available(g *naiveGroup, o uint64) bool {
	if o < r.n.start || g.settled[o] {
		return false
	}
	m := &r.n.messages[o]
	if fl := r.groups[g.name].flights[o]; fl != nil && fl.stage != idle && !(fl.stage == waiting && fl.due <= r.now) {
		return false
	}
	return g.wants(m) && !r.over(m) && m.NotBefore <= r.now
}

// over reports whether a message has expired.
func (r *referee) over(m *naiveMessage) bool {
	return m.Expires != 0 && r.now >= m.Expires || r.n.s.MaxAge > 0 && m.time+r.n.s.MaxAge < r.now
}

// taken reports whether an unsettled message currently blocks the key.
func (r *referee) taken(c *court, key KeyHash) bool {
	for o, fl := range c.flights {
		if r.n.messages[o].Key != key || fl.loose {
			continue
		}
		switch fl.stage {
		case out, dying, deadLettered, stalled:
			return true
		case waiting:
			if fl.due > r.now && fl.count > 0 {
				return true
			}
		}
	}
	return false
}

func (r *referee) Deliver(d *Delivery) OfferResult {
	var s *seat
	var g *naiveGroup
	for _, h := range r.n.groups {
		if x := r.seat(h.name, d.Member); x != nil {
			s, g = x, h
		}
	}
	if s == nil {
		r.fault("delivery to %d, who is no member", d.Member)
		return Leased
	}
	c := r.groups[g.name]
	r.checkDelivery(d, g, c, s)
	verdict := r.decide()
	if verdict == NoRoom {
		s.blocked = true
		return verdict
	}
	fl := c.flights[d.Offset]
	if fl == nil {
		fl = &flight{group: g.name, offset: d.Offset}
		c.flights[d.Offset] = fl
	}
	r.used[d.Token] = true
	fl.token, fl.member, fl.count, fl.stage, fl.due, fl.loose = d.Token, s, d.Count, out, 0, false
	s.leased++
	if r.n.s.Lease > 0 && !g.stream {
		fl.due = r.now + r.n.s.Lease
	}
	r.outs[d.Token] = fl
	switch verdict {
	case Done:
		r.close(fl, causeSettled)
	case Unfit:
		fl.count--
		r.die(fl, TooLarge)
	}
	return verdict
}

func (r *referee) checkDelivery(d *Delivery, g *naiveGroup, c *court, s *seat) {
	count := uint32(1)
	if fl := c.flights[d.Offset]; fl != nil {
		count += fl.count
	}
	switch {
	case r.n.s.Paused:
		r.fault("delivery while paused")
	case !s.open():
		r.fault("delivery of %d to %d, who has no room", d.Offset, s.id)
	case d.Offset >= r.n.end() || !r.available(g, d.Offset):
		r.fault("%s gets %d, which is not available: %+v", g.name, d.Offset, c.flights[d.Offset])
	case d.Count != count:
		r.fault("%d is delivered for the %dth time, says it is the %dth", d.Offset, count, d.Count)
	case (d.Isolation == RequireAlone) != (c.flights[d.Offset] != nil && c.flights[d.Offset].isSuspect && r.last(&flight{count: count})):
		r.fault("%d is delivered with the isolation %d: %+v", d.Offset, d.Isolation, c.flights[d.Offset])
	case d.Token == 0 || d.Token >= 1<<48 || r.used[d.Token]:
		r.fault("token %d", d.Token)
	}
	if r.trouble != "" {
		return
	}
	m := &r.n.messages[d.Offset]
	r.same(m, &d.Message, d.Time)
	if c.isUnordered(d.Offset, m) {
		return
	}
	keyed := c.keyed && m.Key != 0
	if keyed && r.taken(c, m.Key) {
		r.fault("%s gets %d while another message of its key is out", g.name, d.Offset)
	}
	if home := c.home[m.Key]; keyed && home != nil && home != evacuated && home != s {
		r.fault("key of %d moved from %d to %d", d.Offset, home.id, s.id)
	} else if keyed && home != evacuated {
		c.home[m.Key] = s
	}
	for o := r.n.start; o < d.Offset; o++ {
		earlier, fl := &r.n.messages[o], c.flights[o]
		if r.over(earlier) {
			c.late[o] = true // skipped permanently: it had expired while a member had capacity
		}
		if !r.available(g, o) || c.late[o] || c.isUnordered(o, earlier) || c.keyed && (!keyed || earlier.Key != m.Key || earlier.NotBefore != 0 || fl != nil && fl.loose) {
			continue
		}
		r.fault("%s gets %d before %d", g.name, d.Offset, o)
	}
}

func (r *referee) same(m *naiveMessage, got *Message, time int64) {
	if !bytes.Equal(m.Topic, got.Topic) || !bytes.Equal(m.Props, got.Props) || !bytes.Equal(m.Payload, got.Payload) || !bytes.Equal(m.Group, got.Group) ||
		m.Key != got.Key || m.Expires != got.Expires || m.QoS != got.QoS || m.Captured != got.Captured || m.Dedup != got.Dedup ||
		m.NotBefore != got.NotBefore || m.time != time {
		r.fault("message %+v came out as %+v at %d", m, got, time)
	}
}

// close settles an in-flight message.
func (r *referee) close(fl *flight, why settleCause) {
	r.leave(fl)
	fl.stage = over
	r.groups[fl.group].done[fl.offset] = why
}

// leave frees the message's slot in its member's window.
func (r *referee) leave(fl *flight) {
	delete(r.outs, fl.token)
	if fl.stage == out {
		fl.member.leased--
	}
}

func (r *referee) die(fl *flight, why DeadLetterReason) {
	switch {
	case r.groups[fl.group].stream:
		r.close(fl, causeSettled)
	case !r.n.s.DeadLetters:
		r.leave(fl)
		c := r.groups[fl.group]
		fl.stage, fl.isRefused = idle, true
		c.refusedKeys[r.n.messages[fl.offset].Key] = true
	default:
		r.leave(fl)
		fl.stage, fl.reason = dying, why
	}
}

// release ends a delivery without settling it. begun is true if the delivery counts.
func (r *referee) release(fl *flight, begun bool) {
	c, isConclusive := r.groups[fl.group], r.isConclusive(fl)
	for _, other := range r.outs {
		if begun && other.stage == out && other.member == fl.member && !c.stream && r.n.s.MaxDeliveries > 0 {
			other.isSuspect = true
		}
	}
	if begun && isConclusive && !c.stream {
		r.die(fl, MaxDeliveries)
		return
	}
	if !begun || r.last(fl) && !c.stream {
		fl.count--
	}
	r.leave(fl)
	fl.stage = idle
}

// last reports whether a message has reached MaxDeliveries.
func (r *referee) last(fl *flight) bool {
	return r.n.s.DeadLetters && r.n.s.MaxDeliveries > 0 && int64(fl.count) >= r.n.s.MaxDeliveries
}

// isConclusive reports whether a failure of its member makes a message a dead letter.
func (r *referee) isConclusive(fl *flight) bool {
	return r.last(fl) && (fl.isSuspect || fl.member.leased == 1)
}

// awaitsHealthyMember reports whether the group may wait, because only hung members have room for
// a suspect.
func (c *court) awaitsHealthyMember(fl *flight) bool {
	return fl != nil && fl.isSuspect && slices.ContainsFunc(c.seats, func(s *seat) bool { return !s.isHung }) &&
		!slices.ContainsFunc(c.seats, func(s *seat) bool { return !s.isHung && s.open() })
}

// evacuated is the home of a key whose member has let a lease expire.
var evacuated = new(seat)

func (r *referee) Overdue(o *ExpiringLease, now int64) (until int64, begun bool) {
	fl := r.outs[o.Token]
	if !r.overdue[o.Token] || fl.offset != o.Offset || fl.member.id != o.Member || o.Last != r.isConclusive(fl) || o.Lease != r.n.s.Lease {
		r.fault("overdue: %+v at %d, of %+v", o, now, fl)
		return 0, true
	}
	delete(r.overdue, o.Token)
	longer, begun := r.linger()
	if longer > 0 {
		fl.due = now + longer
		return fl.due, false
	}
	// The member may be hung, so the keys that wait for it can move to others, and return later.
	c := r.groups[fl.group]
	for _, m := range r.n.messages {
		if home := c.home[m.Key]; c.keyed && (home == nil || home == fl.member) {
			c.home[m.Key] = evacuated
		}
	}
	fl.member.isHung = true
	r.release(fl, begun)
	r.sync() // dropped messages are not dead-lettered
	return now, begun
}

func (r *referee) nack(fl *flight) {
	switch {
	case r.groups[fl.group].stream:
		r.close(fl, causeSettled)
	case r.last(fl):
		r.die(fl, MaxDeliveries)
	default:
		r.leave(fl)
		pause := r.n.s.Backoff
		for i := uint32(1); i < fl.count && pause < r.n.s.BackoffMax; i++ {
			pause = min(2*pause, r.n.s.BackoffMax)
		}
		fl.stage, fl.due = waiting, r.now+pause
	}
}

func (r *referee) DeadLetter(l *DeadLetter) {
	c := r.groups[l.Group]
	if c == nil || c.flights[l.Offset] == nil {
		r.fault("dead letter %d of %q", l.Offset, l.Group)
		return
	}
	fl := c.flights[l.Offset]
	again := fl.stage == stalled && fl.due <= r.now
	if fl.stage != dying && !again || fl.reason != l.Reason || fl.count != l.Count || fl.token != l.Token {
		r.fault("dead letter %+v of %+v", l, fl)
	}
	r.same(&r.n.messages[l.Offset], &l.Message, l.Time)
	fl.stage = deadLettered
}

// before is called before each Pump.
func (r *referee) before(now int64) {
	r.now = now
	r.sync()
	r.overdue = map[LeaseToken]bool{}
	for t, fl := range r.outs {
		if fl.stage == out && fl.due != 0 && fl.due <= now {
			r.overdue[t] = true
		}
	}
	for _, c := range r.groups {
		for o, fl := range c.flights {
			switch {
			case fl.due > now:
			case fl.stage == waiting:
				fl.stage = idle
			case fl.stage == stalled && (o < r.n.start || r.n.group(fl.group).settled[o]):
				delete(c.flights, o)
			}
		}
	}
}

// after checks that Pump left no work undone. home returns the member that owns a key.
func (r *referee) after(home func(group string, key KeyHash) *GroupMember) {
	if len(r.overdue) > 0 {
		r.fault("expired leases were not reported: %v", r.overdue)
	}
	for _, g := range r.n.groups {
		c := r.groups[g.name]
		for o, fl := range c.flights {
			gone := o < r.n.start || g.settled[o]
			if (fl.stage == dying || fl.stage == stalled && fl.due <= r.now) && !gone {
				r.fault("dead letter %d of %s was not given out", o, g.name)
			}
		}
		open := 0
		for _, s := range c.seats {
			if s.open() {
				open++
			}
		}
		for o, fl := range c.flights {
			if r.available(g, o) && c.awaitsHealthyMember(fl) {
				open = 0
			}
		}
		if r.n.s.Paused || open == 0 {
			continue
		}
		for o := r.n.start; o < r.n.end(); o++ {
			m := &r.n.messages[o]
			if r.over(m) {
				c.late[o] = true
			}
			if !r.available(g, o) || c.late[o] || c.isUnordered(o, m) {
				continue
			}
			if c.keyed && m.Key != 0 {
				at := c.of(home(g.name, m.Key))
				if at == nil {
					r.fault("%s has members, and the key of %d is with none of them", g.name, o)
					return
				}
				if r.taken(c, m.Key) || !at.open() {
					continue
				}
			}
			r.fault("%s has room and %d was not delivered", g.name, o)
		}
	}
}

// of returns the referee's state for a member.
func (c *court) of(m *GroupMember) *seat {
	for _, s := range c.seats {
		if s.m == m {
			return s
		}
	}
	return nil
}

// proposed checks a settle command, section by section.
func (r *referee) proposed(id uint64, why settleCause, offsets []uint64) {
	for _, g := range r.n.groups {
		if g.id != id {
			continue
		}
		c := r.groups[g.name]
		for _, o := range offsets {
			expected, some := c.done[o]
			delete(c.done, o)
			m := &r.n.messages[o]
			switch {
			case o < r.n.start || g.settled[o]:
			case some && expected == why:
			case !some && why == causeExcluded && !g.wants(m):
			case !some && why == causeExpired && (r.over(m) || c.late[o]):
				c.flights[o] = &flight{stage: over}
			default:
				r.fault("%s settles %d (%d), which it should not", g.name, o, why)
			}
			if !g.wants(m) {
				c.flights[o] = &flight{stage: over}
			}
		}
	}
}

// complete checks that every settlement was proposed.
func (r *referee) complete() {
	for _, g := range r.n.groups {
		for o := range r.groups[g.name].done {
			if o >= r.n.start && !g.settled[o] {
				r.fault("%s was done with %d, and it was not proposed", g.name, o)
			}
		}
		clear(r.groups[g.name].done)
	}
}

// earliest returns the time of the next timer or deadline, or 0 if there is none.
func (r *referee) earliest() (due int64) {
	for _, c := range r.groups {
		for _, fl := range c.flights {
			if t := fl.due; (fl.stage == out || fl.stage == waiting || fl.stage == stalled) && t != 0 && (due == 0 || t < due) {
				due = t
			}
		}
	}
	return due
}
