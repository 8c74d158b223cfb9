package sessionstore

import (
	"hash/fnv"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
)

// OutboxOrigin is the position of a message of QoS 2 in the outbox of its publisher's shard, while
// it is routed. One goroutine uses it.
type OutboxOrigin struct {
	Shard int
	Lane  uint16
	Seq   uint64 // from 1
	Floor uint64 // see Shard.Floor; where messages come in any order
	Term  uint64 // see Shard.Term

	outbox *Shard         // as this node has opened it; nil: the place has come from another node
	pinned []heldProposal // shards whose proposals it holds open
}

// Origin gives a place in the shard's outbox.
func (s *Shard) Origin(lane uint16, seq uint64) OutboxOrigin {
	return OutboxOrigin{Shard: s.index, Lane: lane, Seq: seq, Term: s.Term, outbox: s}
}

// Closed tells whether the outbox has ended on this node. Whoever opens it next routes the message
// again, and that may be this node in the same term, as when a handover has failed.
func (at *OutboxOrigin) Closed() bool { return at.outbox != nil && at.outbox.Closed() }

// Copy names the same place, and holds nothing open.
func (at *OutboxOrigin) Copy() OutboxOrigin {
	if at == nil {
		return OutboxOrigin{}
	}
	return OutboxOrigin{Shard: at.Shard, Lane: at.Lane, Seq: at.Seq, Floor: at.Floor, Term: at.Term, outbox: at.outbox}
}

// OfGroup is the place of the message as a member of a group gets it, which is told by its whole
// filter: that the session has it for itself says nothing of that. Lanes stay apart, as each has a
// floor of its own.
func (at *OutboxOrigin) OfGroup(filter string) OutboxOrigin {
	h := fnv.New32a()
	_, _ = h.Write([]byte{byte(at.Lane), byte(at.Lane >> 8)})
	_, _ = h.Write([]byte(filter))
	of := at.Copy()
	of.Lane = groupLanes | uint16(h.Sum32()%groupLanes)
	return of
}

// groupLanes is the first of the lanes that messages have of groups, by a hash of their filters and
// of the lanes that they are from.
const groupLanes = 1 << 15

// heldProposal is a shard whose proposal is held open while a message is being added to it.
type heldProposal struct {
	s     *Shard
	leads bool // to something that is written, or is written already
	again bool // it was here before
}

// Post takes the packet identifier of a message of QoS 2 from the client, and the message, which
// has to be routed: a place in a lane of the outbox. Places of all lanes are counted together, so
// that they tell the order of what a client has published by several.
func (s *Shard) Post(w CommitWaiters, sid uint64, id uint16, lane uint16, m *message.Message) (seq, generation uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	seq = s.post(sid, id, lane, m)
	p := s.mu.open
	s.changed(p, w)
	return seq, p.generation
}

// post is Post, to be followed by changed. The caller holds s.mu.
func (s *Shard) post(sid uint64, id uint16, lane uint16, m *message.Message) (seq uint64) {
	s.room(m)
	l := s.lane(lane)
	s.mu.posted++
	seq = s.mu.posted
	l.last, l.open = seq, append(l.open, seq)
	p := s.mu.open
	s.insist(p, m)
	p.data = appendOp(p.data, opOutbox, uint64(lane), seq, sid, uint64(id))
	p.data = appendSizedRecord(p.data, m, m.Sender)
	return seq
}

// WillID is the packet identifier of wills in the outbox.
const WillID = 1

// PostWill moves the will of a session to the outbox, as one change: whoever serves the session
// next finds it in one of the two places. head is the session without it. The packet identifier
// that every message there has is WillID, of a session that nobody has: from.
func (s *Shard) PostWill(w CommitWaiters, sid uint64, head *session.Snapshot, lane uint16, m *message.Message) (from, seq, generation uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	from = s.mu.next
	s.mu.next++
	seq = s.post(from, WillID, lane, m)
	p := s.mu.open
	p.data = appendOp(p.data, opFree, from, WillID)
	p.data = appendHeadOf(p.data, sid, head)
	// If it were refused and published all the same, the next owner could publish it again.
	p.essential = p.essential || s.set.shared && s.set.Grow(m.Size())
	s.changed(p, w)
	return from, seq, p.generation
}

// outboxLane is one lane of a shard's outbox: the messages that one loop routes, in order.
type outboxLane struct {
	last uint64 // the last place that was used
	// places that may be routed again: what they hold is in the outbox, or may be; in ascending
	// order
	open []uint64
}

// lane gives one by its number. The caller holds s.mu.
func (s *Shard) lane(number uint16) *outboxLane {
	l := s.mu.lanes[number]
	if l == nil {
		l = new(outboxLane)
		s.mu.lanes[number] = l
	}
	return l
}

// Sent forgets a message of the outbox: it is on disk wherever it belongs.
func (s *Shard) Sent(p *OutboxOrigin) {
	w := &outboxRemovalWaiter{s, p.Lane, p.Seq}
	s.change(CommitWaiters{First: w}, func(q *proposal) { q.data = appendOp(q.data, opSent, uint64(p.Lane), p.Seq) })
}

// outboxRemovalWaiter waits until the outbox has forgotten a message.
type outboxRemovalWaiter struct {
	s    *Shard
	lane uint16
	seq  uint64
}

// Expect implements CommitWaiter.
func (w *outboxRemovalWaiter) Expect() {}

// Done implements CommitWaiter.
func (w *outboxRemovalWaiter) Done(_ uint64, err error) (again bool) {
	if err == nil {
		w.s.Vacate(w.lane, w.seq)
	}
	return err != nil
}

// Vacate tells that a place is not routed again: what Post was to store there was refused.
func (s *Shard) Vacate(lane uint16, seq uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.lane(lane)
	if i, ok := slices.BinarySearch(l.open, seq); ok {
		l.open = slices.Delete(l.open, i, i+1)
	}
}

// Floor gives the lowest place of a lane that may be routed again, also after a crash.
func (s *Shard) Floor(lane uint16) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.lane(lane)
	if len(l.open) > 0 {
		return l.open[0]
	}
	return l.last + 1
}

// pin holds the open proposal of a shard that a message on its way concerns, and notes that
// something of it is written there. The caller holds s.mu.
func (s *Shard) pin(at *OutboxOrigin) {
	if at != nil {
		at.pin(s).leads = true
		s.mu.open.essential = true // the node has promised to deliver it
	}
}

// pin gives what the place has of a shard. The caller holds s.mu.
func (at *OutboxOrigin) pin(s *Shard) *heldProposal {
	i := slices.IndexFunc(at.pinned, func(p heldProposal) bool { return p.s == s })
	if i < 0 {
		i = len(at.pinned)
		at.pinned = append(at.pinned, heldProposal{s: s})
		s.mu.pins++
	}
	return &at.pinned[i]
}

// outboxLaneID is a lane of some shard's outbox.
type outboxLaneID struct {
	shard int
	lane  uint16
}

// laneDedupState records which messages of a lane a shard has had, or does not need.
type laneDedupState struct {
	upTo   uint64   // all up to this place
	places []uint64 // and these, in ascending order
	gone   int      // places that were forgotten, and are still in tables
}

// forgetPlaces is how many places are forgotten in tables at a time.
const forgetPlaces = 256

// dedupByLane holds the laneDedupState of all lanes. A nil one has none.
type dedupByLane map[outboxLaneID]*laneDedupState

// from gives those of a lane, to be added to.
func (all dedupByLane) from(lane outboxLaneID) *laneDedupState {
	a := all[lane]
	if a == nil {
		a = new(laneDedupState)
		all[lane] = a
	}
	return a
}

// has tells whether a message was here.
func (all dedupByLane) has(at *OutboxOrigin) bool {
	a := all[outboxLaneID{at.Shard, at.Lane}]
	return a != nil && a.has(at)
}

// passed tells whether one that is behind a message in its lane was here.
func (all dedupByLane) passed(at *OutboxOrigin) bool {
	a := all[outboxLaneID{at.Shard, at.Lane}]
	return a != nil && len(a.places) > 0 && at.Seq < a.places[len(a.places)-1]
}

// has tells whether a message was here. What is below its floor has been everywhere: if such a one
// comes yet, it was sent by a node that died or stood still, and overtaken by what its successor
// sent.
func (a *laneDedupState) has(at *OutboxOrigin) bool {
	_, here := slices.BinarySearch(a.places, at.Seq)
	return here || at.Seq <= a.upTo
}

// add notes a message that was not here.
func (a *laneDedupState) add(at *OutboxOrigin) {
	i, _ := slices.BinarySearch(a.places, at.Seq)
	a.places = slices.Insert(a.places, i, at.Seq)
	if at.Floor > a.upTo+1 {
		below, _ := slices.BinarySearch(a.places, at.Floor)
		a.places = slices.Delete(a.places, 0, below)
		a.upTo, a.gone = at.Floor-1, a.gone+below
	}
}

// arrive writes down that a message was here. The caller holds s.mu.
func (s *Shard) arrive(at *OutboxOrigin) {
	p, from := s.mu.open, outboxLaneID{at.Shard, at.Lane}
	if !s.set.exact {
		upTo := at.Seq
		if was := s.mu.arrived[from]; was != nil {
			upTo = max(upTo, was.upTo)
		}
		p.data = appendOp(p.data, opOrigin, uint64(at.Shard), uint64(at.Lane), upTo)
		return
	}
	was, floor := s.mu.arrived.from(from), uint64(0)
	if was.gone >= forgetPlaces {
		was.gone, floor = 0, was.upTo+1
	}
	p.data = appendOp(p.data, opPassed, uint64(at.Shard), uint64(at.Lane), at.Seq, floor)
}

// Repeated tells whether a message was here before, or is just coming by another way. Then Arrive
// waits until that is on disk.
func (s *Shard) Repeated(at *OutboxOrigin) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.IndexFunc(at.pinned, func(p heldProposal) bool { return p.s == s }); i >= 0 {
		return at.pinned[i].again
	}
	if s.had(at) {
		return true
	}
	if s.set.exact {
		s.mu.arrived.from(outboxLaneID{at.Shard, at.Lane}).add(at)
		at.pin(s) // whoever finds it here waits for what comes of it
	}
	return false
}

// QoS2DedupCache remembers in memory which messages of outboxes were delivered, as long as they may
// come again. It is for those who forget with the process. Any goroutine may use it.
type QoS2DedupCache struct {
	mu sync.Mutex
	of dedupByLane // guarded by mu
}

// Add notes a message; false: it was noted before, or is late. Each owner of an outbox sends a
// lane in order, and begins with what may not have come. So what is behind one that came later was
// for others, who were here before: those who are here now have subscribed since.
func (s *QoS2DedupCache) Add(at *OutboxOrigin) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.of.has(at) || at.Lane < groupLanes && s.of.passed(at) {
		return false
	}
	if s.of == nil {
		s.of = dedupByLane{}
	}
	s.of.from(outboxLaneID{at.Shard, at.Lane}).add(at)
	return true
}

// Has tells whether a message was noted.
func (s *QoS2DedupCache) Has(at *OutboxOrigin) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.of.has(at)
}

// Delivered tells whether a message was here before, without expecting it. Then Arrive waits until
// that is on disk.
func (s *Shard) Delivered(at *OutboxOrigin) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.had(at)
}

// had is Delivered. The caller holds s.mu.
func (s *Shard) had(at *OutboxOrigin) bool {
	if !s.mu.arrived.has(at) {
		return false
	}
	s.pin(at)
	at.pin(s).again = true
	return true
}

// Arrive ends the way of a message: in every shard that it concerned it is written down that it has
// been there, with the same proposal. waiter gives who is told when it is on disk there; it must be
// known to nobody yet.
func (at *OutboxOrigin) Arrive(waiter func(*Shard) CommitWaiter) {
	for _, p := range at.pinned {
		s := p.s
		s.mu.Lock()
		s.mu.pins--
		if p.leads {
			s.arrive(at)
			s.changed(s.mu.open, CommitWaiters{First: waiter(s)})
		} else {
			s.set.touch(s.index, false) // others may have waited for this
		}
		s.mu.Unlock()
	}
	at.pinned = nil
}
