package partition

import (
	"bytes"

	"pgregory.net/rapid"
)

// This file has the simulation's crash step and its comparisons with the reference model.

// crash rebuilds the machine from a snapshot and the later commands. The leader's unreplicated
// state is lost, and the new leader's clock may be behind.
func (s *simulation) crash() {
	m := New()
	at := where{}
	if s.snapshotAt > 0 {
		at = s.order[s.snapshotAt-1]
	}
	lent := bytes.Clone(s.snapshot) // startup reuses this buffer, so Restore must not retain it
	if err := m.Restore(at.index, lent); err != nil {
		s.t.Fatal(err)
	}
	clear(lent)
	for _, w := range s.order[s.snapshotAt:] {
		lent = append(lent[:0], s.log[w]...)
		m.Apply(w.index, w.n, lent)
		clear(lent)
	}
	was := s.m.Snapshot(nil)
	if !bytes.Equal(was, m.Snapshot(nil)) {
		s.t.Fatalf("after replay\n%x, want\n%x", m.Snapshot(nil), was)
	}
	s.m = m
	if s.chance(50, "snapshot") {
		s.snapshot, s.snapshotAt = was, len(s.order)
	}
	inflight := s.inflight
	s.now = max(0, s.now+int64(rapid.SampledFrom([]int{0, 0, -400, -20, 300}).Draw(s.t, "other clock")))
	if s.chance(50, "publishes in flight are lost") {
		s.batches = nil
	}
	s.lead()
	if s.chance(50, "what was proposed may be committed yet") {
		s.inflight = inflight
	}
	for range rapid.SampledFrom([]int{6, 3, 1, 0}).Draw(s.t, "members that come back") {
		s.join()
	}
}

// lookAround compares the results of the machine's query methods with the model.
func (s *simulation) lookAround() {
	for o := range s.n.end() + 2 {
		p, ok := s.m.Locate(o)
		s.agree("located", ok, o >= s.n.start && o < s.n.end() && !s.n.removed[o])
		if ok {
			m := &s.n.messages[o]
			s.agree("position", p, LogPosition{m.index, p.Command, m.pos, m.time})
		}
	}
	f := s.from()
	s.agree("resolve", s.m.Resolve(f), s.n.resolve(f))
}

// compare compares the machine's state with the model's.
func (s *simulation) compare() {
	if s.f.trouble != "" {
		s.t.Fatal(s.f.trouble)
	}
	start, end := s.m.Offsets()
	s.agree("start", start, s.n.start)
	s.agree("end", end, s.n.end())
	s.agree("depth", s.m.Depth(), s.n.depth())
	s.agree("messages", s.m.Messages(), s.n.kept())
	s.agree("bytes", s.m.Bytes(), s.n.bytes())
	s.agree("pending bytes", s.m.PendingBytes(), s.n.pendingBytes())
	s.agree("dropped", s.m.Dropped(), s.n.dropped)
	s.agree("floor", s.m.Floor(), s.n.floorIndex())
	var want []GroupInfo
	for _, g := range s.n.groups {
		want = append(want, GroupInfo{g.id, g.name, g.filter, g.stream, g.floor(s.n), g.unsettled(s.n), g.active, g.done[0], g.done[1], g.done[2], Checkpoint{}, 0, false})
		own := s.m.byID(g.id)
		for o := s.n.start; o < end; o++ {
			s.agree("settled", own.contains(o), g.settled[o])
		}
	}
	s.agree("groups", s.m.Groups(nil), want)
	if due := s.f.earliest(); due > s.now {
		if got, ok := s.d.NextDue(); !ok || got > due {
			s.t.Fatalf("next due %d %v, want %d or before", got, ok, due)
		}
	}
	for name, c := range s.f.groups {
		leased := 0
		status, _ := s.d.Status(name) // call before Leased, because Status detects a seek
		for _, x := range c.seats {
			s.agree("leased", x.m.Leased(), x.leased)
			leased += x.leased
		}
		s.agree("status", []int{status.Members, status.Leased}, []int{len(c.seats), leased})
	}
}
