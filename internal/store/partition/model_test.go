package partition

import (
	"bytes"
	"flag"
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// The model test applies every operation both to a Machine with a Dispatcher and to a naive
// reference model with a referee. It compares their observable state after each step. It also
// rebuilds the machine from an older snapshot and the later commands, and requires a byte-identical
// result.

type where struct {
	index uint64
	n     int
}

type simulation struct {
	t     *rapid.T
	m     *Machine
	d     *Dispatcher
	n     *naive
	f     *referee
	log   map[where][]byte
	order []where
	last  where
	now   int64

	snapshot   []byte // the state after the first snapshotAt commands
	snapshotAt int
	inflight   [][]byte // commands that are proposed but not committed
	batches    []*batch // batches that are proposed but not committed
	stale      []LeaseToken
	nextSeat   uint64
	usual      DispatchMode
	number     int
	lanes      [2]struct{ number, last, floor uint64 } // state of two senders, for DedupOrigin

	// These fields simulate a BatchSource. Returned bytes are overwritten by the next read, and
	// some entries are not in memory at first.
	lent  []byte
	slow  bool
	later bool // ErrLater was returned since the last Pump
}

// batch is a proposed append command.
type batch struct {
	data  []byte
	group string // the only consumer group that receives the batch; "" means all
	now   int64
	ms    []Message
	sizes []int
}

func TestModel(t *testing.T) {
	// Bugs that need an unusual configuration and a sequence of events take a few hundred runs to
	// appear. Use -rapid.checks to change the number of runs.
	if f := flag.Lookup("rapid.checks"); tier.IsFull() && f.Value.String() == f.DefValue {
		f.Value.Set("250")
		defer f.Value.Set(f.DefValue)
	}
	actions := []struct {
		weight int
		name   string
		do     func(*simulation)
	}{
		{20, "publish", (*simulation).publish},
		{6, "land", (*simulation).land},
		{25, "pump", (*simulation).pump},
		{40, "end", (*simulation).end},
		{8, "funeral", (*simulation).funeral},
		{10, "clock", (*simulation).clock},
		{6, "propose", (*simulation).propose},
		{6, "commit", (*simulation).commit},
		{12, "room", (*simulation).room},
		{3, "join", (*simulation).join},
		{2, "leave", (*simulation).leave},
		{2, "resize", (*simulation).resize},
		{2, "look around", (*simulation).lookAround},
		{4, "crash", (*simulation).crash},
		{1, "create", (*simulation).create},
		{1, "delete", (*simulation).delete},
		{1, "seek", (*simulation).seek},
		{1, "purge", (*simulation).purge},
		{1, "remove", (*simulation).remove},
		{1, "configure", (*simulation).configure},
		{2, "retime", (*simulation).retime},
	}
	var wheel []int
	for i, a := range actions {
		for range a.weight {
			wheel = append(wheel, i)
		}
	}
	play := func(t *rapid.T, usual DispatchMode) {
		s := &simulation{t: t, m: New(), n: &naive{arrived: map[DedupOrigin]uint64{}, removed: map[uint64]bool{}}, log: map[where][]byte{}, now: 1000, last: where{index: 1}, usual: usual}
		s.lanes[1].number = 1 << 20
		s.lead()
		s.configure()
		for range 3 {
			s.create()
			s.join()
			s.join()
			s.join()
		}
		for range rapid.SampledFrom([]int{30, 150, 400}).Draw(t, "steps") {
			a := actions[rapid.SampledFrom(wheel).Draw(t, "action")]
			t.Log(a.name)
			a.do(s)
			s.compare()
		}
	}
	for name, usual := range map[string]DispatchMode{"shared": Shared, "key ordered": KeyOrdered} {
		t.Run(name, func(t *testing.T) {
			tier.CheckProperty(t, func(t *rapid.T) { play(t, usual) })
		})
	}
}

func (s *simulation) upTo(n int, label string) int { return rapid.IntRange(0, n).Draw(s.t, label) }

// chance returns true with the given probability in percent. rapid favors small numbers, so the
// value is drawn from its uniformly distributed bits.
func (s *simulation) chance(percent int, label string) bool { return evenly.Draw(s.t, label) < percent }

var evenly = rapid.Custom(func(t *rapid.T) (n int) {
	for range 7 {
		n *= 2
		if rapid.Bool().Draw(t, "bit") {
			n++
		}
	}
	return n * 100 / 128
})

func (s *simulation) Command(index uint64, n int) ([]byte, error) {
	data, ok := s.log[where{index, n}]
	if !ok || index < s.m.Floor() {
		return nil, fmt.Errorf("nothing at %d/%d, the floor is %d", index, n, s.m.Floor())
	}
	s.spoil()
	if s.slow && s.chance(20, "not in memory") {
		s.later = true
		return nil, ErrLater
	}
	s.lent = bytes.Clone(data)
	return s.lent, nil
}

// spoil overwrites the bytes last lent to the dispatcher, to expose any use after they become
// invalid.
func (s *simulation) spoil() {
	for i := range s.lent {
		s.lent[i] = 0xff
	}
	s.lent = nil
}

func (s *simulation) lead() {
	s.f = &referee{n: s.n, groups: map[string]*court{}, outs: map[LeaseToken]*flight{}, used: map[LeaseToken]bool{}}
	s.f.decide = func() OfferResult {
		return rapid.SampledFrom([]OfferResult{Leased, Leased, Leased, Leased, Done, NoRoom, Unfit}).Draw(s.t, "verdict")
	}
	s.f.linger = func() (int64, bool) {
		return rapid.SampledFrom([]int64{0, 0, 10, 100}).Draw(s.t, "longer"), s.chance(50, "begun")
	}
	s.d = NewDispatcher(s.m, s, s.f)
	// The referee follows one leader. TestFailuresSurviveANewLeader covers the next one.
	for _, c := range s.d.groups {
		c.inheritedFailures, c.suspects = nil, nil
	}
	s.d.budget = rapid.SampledFrom([]int{1, 3, pumpBudget}).Draw(s.t, "budget")
	s.f.sync()
	s.inflight, s.stale = nil, nil
}

func (s *simulation) apply(data []byte) CommandResult {
	if s.chance(30, "next command of the entry") && len(s.order) > 0 {
		s.last.n++
	} else {
		s.last = where{s.last.index + uint64(1+s.upTo(2, "gap")), 0}
	}
	s.log[s.last] = data
	s.order = append(s.order, s.last)
	s.n.applied = s.last.index
	return s.m.Apply(s.last.index, s.last.n, data)
}

func (s *simulation) agree(what string, got, want any) {
	if !(fmt.Sprint(got) == fmt.Sprint(want)) {
		s.t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

func (s *simulation) message() Message {
	s.number++
	m := Message{Payload: fmt.Append(nil, s.number), QoS: byte(s.upTo(2, "qos")), Captured: s.chance(10, "captured")}
	m.Topic = []byte(rapid.SampledFrom([]string{"", "a", "a/b", "b", "a/b/c"}).Draw(s.t, "topic"))
	if s.chance(20, "props") {
		m.Props = []byte("props")
	}
	switch s.upTo(3, "key") {
	case 1:
		m.Key = KeyOf(m.Topic)
	case 2, 3:
		m.Key = KeyOf([]byte{'k', byte(s.upTo(2, "which key"))})
	}
	if s.chance(15, "delayed") {
		m.NotBefore = s.now + int64(1+s.upTo(300, "delay"))
	}
	if s.chance(15, "expires") {
		m.Expires = s.now + int64(s.upTo(300, "expiry"))
	}
	if s.chance(25, "dedup") {
		m.Dedup = DedupOf([]byte{byte(s.upTo(3, "dedup id"))})
	}
	if s.chance(20, "origin") {
		m.Origin = s.origin()
	}
	return m
}

// origin returns the origin of a new message, or of a retried message whose outcome is unknown. It
// occasionally raises a lane's floor.
func (s *simulation) origin() DedupOrigin {
	l := &s.lanes[s.upTo(1, "lane")]
	if s.chance(20, "floor moves") {
		l.floor = uint64(s.upTo(int(l.last-l.floor), "by")) + l.floor
	}
	seq := l.floor + uint64(s.upTo(int(l.last-l.floor)+2, "seq")) + 1
	l.last = max(l.last, seq)
	return DedupOrigin{Lane: uint32(l.number), Seq: seq, Floor: l.floor + 1}
}

// publish proposes a batch. Most batches are committed immediately. The rest are committed later by
// land, after other commands, or never.
func (s *simulation) publish() {
	var b Batch
	settings := s.m.Settings()
	p := &batch{now: max(0, s.now-int64(s.upTo(3, "clock of another leader")))}
	b.Begin(nil, &settings, p.now)
	if s.chance(15, "for one group") {
		p.group = s.name()
		b.SetGroup(p.group)
	}
	for range 1 + s.upTo(5, "messages") {
		m := s.message()
		before := b.Size()
		_, err := b.Add(&m)
		size := int64(len(m.Topic) + len(m.Props) + len(m.Payload))
		if limit := settings.MaxMessageSize; limit > 0 && size > limit {
			s.agree("add", err, ErrTooLarge)
			continue
		}
		s.agree("add", err, nil)
		p.sizes = append(p.sizes, b.Size()-before)
		if m.NotBefore <= p.now {
			m.NotBefore = 0
		}
		if m.Expires != 0 {
			m.Expires = max(m.Expires, p.now)
		}
		if p.group != "" {
			m.Group = []byte(p.group)
		}
		p.ms = append(p.ms, m)
	}
	if len(p.ms) == 0 {
		return
	}
	p.data = b.Command()
	s.batches = append(s.batches, p)
	if s.chance(85, "committed at once") {
		for len(s.batches) > 0 {
			s.land()
		}
	}
}

// land commits the oldest uncommitted batch.
func (s *simulation) land() {
	if len(s.batches) == 0 {
		return
	}
	p := s.batches[0]
	s.batches = s.batches[1:]
	refuses := s.m.RejectsAll(p.data)
	_, _, succeeds := s.m.Succeeds(p.data, 0, 0)
	r := s.apply(p.data)
	if g := s.n.group(p.group); p.group != "" && (g == nil || g.stream) {
		s.agree("for a group that is not there", r, CommandResult{Err: ErrNoGroup})
		return
	}
	want := s.n.append(s.last.index, p.now, p.ms, p.sizes)
	s.agree("publish", r.Err, nil)
	full := true
	for i := range p.ms {
		s.agree("outcome", r.Outcome(i), want[i])
		full = full && want[i].Status == Full
	}
	if refuses && !full {
		s.t.Fatalf("what was to be refused was stored: %v", want)
	}
	if succeeds && slices.ContainsFunc(want[:len(p.ms)], func(o AppendOutcome) bool { return o.Status != Stored }) {
		s.t.Fatalf("what was to succeed was not stored: %v", want)
	}
	s.f.sync()
}

func (s *simulation) seats() (list []*seat) {
	for _, name := range slices.Sorted(maps.Keys(s.f.groups)) {
		list = append(list, s.f.groups[name].seats...)
	}
	return list
}

// window draws a member's window size. It corrects for rapid's bias toward small numbers, because a
// member without capacity exercises nothing.
func (s *simulation) window() int {
	if s.chance(10, "no room") {
		return 0
	}
	return 1 + s.upTo(5, "window")
}

func (s *simulation) join() {
	name := s.name()
	window := s.window()
	s.nextSeat++
	m, err := s.d.Join(name, s.nextSeat, window)
	c := s.f.groups[name]
	if c == nil {
		s.agree("join", err, ErrNoGroup)
		return
	}
	s.agree("join", err, nil)
	c.seats = append(c.seats, &seat{id: s.nextSeat, m: m, group: name, window: window})
	c.home = map[KeyHash]*seat{}
}

func (s *simulation) aSeat() *seat {
	if seats := s.seats(); len(seats) > 0 {
		return seats[s.upTo(len(seats)-1, "member")]
	}
	return nil
}

func (s *simulation) leave() {
	x := s.aSeat()
	if x == nil {
		return
	}
	c := s.f.groups[x.group]
	s.d.Leave(x.m)
	for _, fl := range s.f.outs {
		if fl.stage == out && fl.member == x {
			s.f.release(fl, false)
		}
	}
	c.seats = slices.DeleteFunc(c.seats, func(o *seat) bool { return o == x })
	c.home = map[KeyHash]*seat{}
	s.agree("left", x.m.Removed(), true)
}

func (s *simulation) resize() {
	if x := s.aSeat(); x != nil {
		x.window = s.window()
		s.d.Resize(x.m, x.window)
	}
}

func (s *simulation) room() {
	if x := s.aSeat(); x != nil {
		x.blocked = false
		s.d.Unblock(x.m)
	}
}

func (s *simulation) pump() {
	s.f.before(s.now)
	s.slow = s.chance(30, "slow log")
	for more, calls := true, 0; more || s.later; calls++ {
		if calls == 10_000 {
			s.t.Fatal("the dispatcher always has more work")
		}
		s.slow = s.slow && !s.later // an entry that was being loaded is available on the next read
		s.later = false
		var err error
		more, err = s.d.Pump(s.now)
		s.spoil()
		if err != nil {
			s.t.Fatal(err)
		}
	}
	s.slow = false
	s.f.after(func(group string, key KeyHash) *GroupMember {
		keys := s.d.findGroup(group).keys
		if n := keys.lookup(key); n != 0 {
			return keys.ownerOf(keys.at(n))
		}
		return keys.memberOf(key)
	})
}

// token returns a lease token, which may be valid or invalid.
func (s *simulation) token() (LeaseToken, *flight) {
	tokens := slices.Sorted(maps.Keys(s.f.outs))
	tokens = slices.DeleteFunc(tokens, func(t LeaseToken) bool { return s.f.outs[t].stage != out })
	switch {
	case len(tokens) > 0 && s.chance(90, "a good token"):
		t := tokens[s.upTo(len(tokens)-1, "token")]
		s.stale = append(s.stale, t)
		return t, s.f.outs[t]
	case len(s.stale) > 0:
		t := s.stale[s.upTo(len(s.stale)-1, "stale token")]
		if fl := s.f.outs[t]; fl != nil && fl.stage == out {
			return t, fl
		}
		return t, nil
	}
	return LeaseToken(s.upTo(100, "wild token")) << slotBits, nil
}

func (s *simulation) end() {
	t, fl := s.token()
	var ok bool
	var end func(*flight)
	switch s.upTo(9, "end") {
	case 0, 5, 6:
		ok, end = s.d.Nack(t, s.now), func(fl *flight) { s.f.now, fl.member.isHung = s.now, false; s.f.nack(fl) }
	case 1:
		ok, end = s.d.Reject(t), func(fl *flight) { fl.member.isHung = false; s.f.die(fl, Rejected) }
	case 2:
		ok, end = s.d.Release(t), func(fl *flight) { s.f.release(fl, false) }
	case 3:
		ok, end = s.d.Fail(t), func(fl *flight) { s.f.release(fl, true) }
	default:
		ok, end = s.d.Ack(t), func(fl *flight) { fl.member.isHung = false; s.f.close(fl, causeSettled) }
	}
	s.agree("token known", ok, fl != nil)
	if fl != nil {
		end(fl)
	}
	s.agree("token known again", s.d.Ack(t), false)
	s.f.sync()
}

func (s *simulation) funeral() {
	var list []*flight
	for _, name := range slices.Sorted(maps.Keys(s.f.groups)) {
		c := s.f.groups[name]
		for _, o := range slices.Sorted(maps.Keys(c.flights)) {
			if fl := c.flights[o]; fl.stage == deadLettered {
				list = append(list, fl)
			}
		}
	}
	if len(list) == 0 {
		return
	}
	fl := list[s.upTo(len(list)-1, "dead letter")]
	if s.chance(70, "stored") {
		s.agree("dead letter stored", s.d.DeadLetterStored(fl.token), true)
		s.f.close(fl, causeDeadLetter)
	} else {
		s.agree("dead letter failed", s.d.DeadLetterFailed(fl.token, s.now), true)
		fl.stage = stalled
		pause := s.n.s.Backoff
		for i := uint32(1); i < fl.count && pause < s.n.s.BackoffMax; i++ {
			pause = min(2*pause, s.n.s.BackoffMax)
		}
		fl.due = s.now + max(deadLetterPause, pause)
	}
	s.agree("dead letter stored again", s.d.DeadLetterStored(fl.token), false)
	s.f.sync()
}

// section is one section of a settle command.
type section struct {
	group   uint64
	why     settleCause
	offsets []uint64
}

func parseSettle(t *rapid.T, data []byte) (now int64, list []section) {
	d := wire.Decoder{Rest: data[2:]}
	if data[1] == kindFailAndSettle {
		d = skipFailures(d)
	}
	if _, ok := checkSettle(d); data[1] != kindSettle && data[1] != kindFailAndSettle || !ok {
		t.Fatalf("bad settle command %x", data)
	}
	now = d.Number()
	for n := d.Uvarint(); n > 0; n-- {
		x := section{group: d.Uvarint(), why: settleCause(d.Byte())}
		at := uint64(0)
		for k := d.Uvarint(); k > 0; k-- {
			at += d.Uvarint()
			for size := d.Uvarint(); size > 0; size-- {
				x.offsets = append(x.offsets, at)
				at++
			}
		}
		list = append(list, x)
	}
	return now, list
}

// parseRemove returns the offsets of a remove command. ok is false for any other command.
func parseRemove(data []byte) (offsets []uint64, ok bool) {
	if len(data) < 2 || data[1] != kindRemove {
		return nil, false
	}
	d, next := wire.Decoder{Rest: data[2:]}, uint64(0)
	for n := d.Uvarint(); n > 0; n-- {
		offsets = append(offsets, next+d.Uvarint())
		next = offsets[len(offsets)-1] + 1
	}
	return offsets, true
}

func (s *simulation) propose() {
	s.f.now = s.now
	for {
		data, more := s.d.Proposal(nil, s.now)
		if offsets, ok := parseRemove(data); ok {
			for _, o := range offsets {
				expires := s.n.messages[o].Expires
				s.agree("swept message has expired", expires != 0 && expires <= max(s.now, s.n.now), true)
			}
			s.inflight = append(s.inflight, data)
		} else if data != nil {
			_, list := parseSettle(s.t, data)
			for _, x := range list {
				s.f.proposed(x.group, x.why, x.offsets)
			}
			s.inflight = append(s.inflight, data)
		}
		if !more {
			break
		}
	}
	s.f.complete()
}

func (s *simulation) commit() {
	if len(s.inflight) == 0 {
		s.propose()
	}
	for range s.upTo(len(s.inflight), "commit") {
		data := s.inflight[0]
		if !s.chance(10, "unknown outcome") {
			s.inflight = s.inflight[1:]
		}
		if offsets, ok := parseRemove(data); ok {
			r := s.apply(data)
			s.agree("swept", r, CommandResult{Value: s.n.remove(offsets)})
			s.f.sync()
			continue
		}
		now, list := parseSettle(s.t, data)
		var done uint64
		count := func() (sum uint64) {
			for _, g := range s.n.groups {
				for _, n := range g.done {
					sum += n
				}
			}
			return sum
		}
		before := count()
		s.n.now = max(s.n.now, now)
		for _, x := range list {
			s.n.settle(now, x.group, x.why, x.offsets)
		}
		done = count() - before
		s.n.expire()
		s.n.collect()
		s.agree("settled", s.apply(data), CommandResult{Value: done})
		s.f.sync()
	}
}

func (s *simulation) clock() {
	if s.chance(40, "to what is due") {
		if due, ok := s.d.NextDue(); ok && due > s.now {
			s.now = due
			return
		}
	}
	s.now += int64(s.upTo(150, "time"))
}
