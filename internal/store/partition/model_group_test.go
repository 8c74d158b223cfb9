package partition

import (
	"math"
	"slices"

	"pgregory.net/rapid"
)

// from draws a random start position for a group.
func (s *simulation) from() StartPosition {
	f := StartPosition{Kind: StartKind(s.upTo(3, "from"))}
	switch f.Kind {
	case AtOffset:
		f.Value = uint64(s.upTo(int(s.n.end())+3, "offset"))
	case AtTime:
		f.Value = uint64(max(0, s.now-int64(s.upTo(500, "ago"))))
	}
	return f
}

func (s *simulation) name() string {
	return rapid.SampledFrom([]string{"g", "h", "i", "stream"}).Draw(s.t, "group")
}

func (s *simulation) create() {
	g := GroupSpec{Name: s.name(), From: s.from()}
	g.Filter = rapid.SampledFrom([]string{"", "#", "a/#", "+/b"}).Draw(s.t, "filter")
	g.Stream = (g.Name == "stream") != s.chance(5, "of the other kind")
	r := s.apply(AppendCreateGroup(nil, &g))
	if g.Filter == "" {
		g.Filter = "#"
	}
	old := s.n.group(g.Name)
	switch {
	case old != nil && (old.filter != g.Filter || old.stream != g.Stream):
		s.agree("create", r.Err, ErrFilter)
		return
	case old == nil && len(s.n.groups) >= s.n.s.maxGroups():
		s.agree("create", r.Err, ErrTooManyGroups)
		return
	case old == nil:
		at := s.n.resolve(g.From)
		old = &naiveGroup{name: g.Name, filter: g.Filter, stream: g.Stream}
		s.n.from(old, at)
	}
	s.agree("create", r, CommandResult{Value: old.id})
	s.f.sync()
}

func (s *simulation) delete() {
	if !s.chance(30, "really") {
		return
	}
	name := s.name()
	r := s.apply(AppendDeleteGroup(nil, name))
	g := s.n.group(name)
	if g == nil {
		s.agree("delete", r.Err, ErrNoGroup)
		return
	}
	s.agree("delete", r, CommandResult{Value: g.id})
	s.n.groups = slices.DeleteFunc(s.n.groups, func(o *naiveGroup) bool { return o == g })
	s.n.collect()
	s.f.sync()
}

func (s *simulation) seek() {
	if !s.chance(30, "really") {
		return
	}
	name, to := s.name(), s.from()
	r := s.apply(AppendSeek(nil, name, to))
	g := s.n.group(name)
	if g == nil {
		s.agree("seek", r.Err, ErrNoGroup)
		return
	}
	s.n.from(g, s.n.resolve(to))
	s.agree("seek", r, CommandResult{Value: g.id})
	s.f.sync()
}

func (s *simulation) purge() {
	if !s.chance(30, "really") {
		return
	}
	before := uint64(math.MaxUint64)
	if s.chance(70, "not all") {
		before = s.n.start + uint64(s.upTo(5, "purge"))
	}
	r := s.apply(AppendPurge(nil, before))
	had := s.n.dropped
	for s.n.start < min(before, s.n.end()) {
		s.n.drop()
	}
	s.n.pass()
	s.n.collect()
	s.agree("purge", r, CommandResult{Value: s.n.dropped - had})
	s.f.sync()
}

func (s *simulation) remove() {
	var offsets []uint64
	for o := max(1, s.n.start) - 1; o < s.n.end()+2; o++ {
		if s.chance(20, "remove") {
			offsets = append(offsets, o)
		}
	}
	r := s.apply(AppendRemove(nil, offsets))
	s.agree("remove", r, CommandResult{Value: s.n.remove(offsets)})
	s.f.sync()
}

func (s *simulation) some(limit int, label string) int64 {
	if s.chance(65, "no "+label) {
		return 0
	}
	return int64(1 + s.upTo(limit-1, label))
}

// pause draws a random backoff, which is usually not 0.
func (s *simulation) pause() int64 {
	if s.chance(25, "no backoff") {
		return 0
	}
	return int64(20 + s.upTo(60, "backoff"))
}

func (s *simulation) configure() {
	set := Settings{
		MaxAge: s.some(400, "max age"), MaxBytes: s.some(600, "max bytes"), MaxDepth: s.some(20, "max depth"), Lease: s.some(100, "lease"),
		MaxDeliveries: s.some(3, "max deliveries"), Backoff: s.pause(), DedupWindow: s.some(200, "window"), DedupLimit: s.some(3, "limit"),
		MaxGroups: s.some(4, "max groups"), MaxMessageSize: s.some(10, "max message size"), DeadLetters: s.chance(70, "dead letters"), Paused: s.chance(10, "paused"),
		Dispatch: s.usual, Retention: Retention(s.upTo(1, "retention")),
	}
	if set.Retention == RetainWork {
		set.Overflow = OverflowPolicy(s.upTo(1, "overflow"))
	}
	if s.chance(20, "another dispatch") {
		set.Dispatch = 1 - s.usual
	}
	if s.chance(50, "growing backoff") {
		set.BackoffMax = 3 * set.Backoff
	}
	if s.chance(20, "a short queue") {
		set.Retention, set.Overflow, set.MaxDepth, set.MaxAge = RetainWork, DropOldest, int64(1+s.upTo(8, "its depth")), 0
	}
	s.change(set)
}

// retime changes the settings that can be changed at any time without losing messages.
func (s *simulation) retime() {
	set := s.n.s
	set.Lease, set.MaxDeliveries, set.Paused = s.some(100, "lease"), s.some(3, "max deliveries"), s.chance(10, "paused")
	if s.chance(15, "the other dispatch") {
		set.Dispatch = 1 - set.Dispatch
	}
	s.change(set)
}

func (s *simulation) change(set Settings) {
	s.agree("configure", s.apply(AppendConfigure(nil, &set)), CommandResult{})
	s.n.s = set
	s.n.collect()
	s.n.expire()
	s.n.makeRoom()
	s.f.sync()
}
