package partition

import (
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/topic"
)

// naive is a simple, unoptimized reference model of the replicated state. It holds every message
// ever stored and a map of settled offsets per group.
type naive struct {
	s        Settings
	now      int64
	start    uint64
	messages []naiveMessage // indexed by offset
	pieces   []uint64       // size in bytes of each contiguous range that a batch stored
	groups   []*naiveGroup
	nextID   uint64
	known    []dedupEntry
	arrived  map[DedupOrigin]uint64 // the keys have Floor set to 0
	removed  map[uint64]bool
	dropped  uint64
	applied  uint64
}

type naiveMessage struct {
	Message
	index uint64
	pos   int
	time  int64
	piece int
}

type naiveGroup struct {
	id      uint64
	name    string
	filter  string
	stream  bool
	settled map[uint64]bool // settled offsets among the stored messages
	active  int64
	done    [causes]uint64
}

func (n *naive) end() uint64 { return uint64(len(n.messages)) }

func (n *naive) group(name string) *naiveGroup {
	for _, g := range n.groups {
		if g.name == name {
			return g
		}
	}
	return nil
}

func (g *naiveGroup) unsettled(n *naive) (left uint64) {
	for o := n.start; o < n.end(); o++ {
		if !g.settled[o] {
			left++
		}
	}
	return left
}

func (g *naiveGroup) floor(n *naive) uint64 {
	o := n.start
	for o < n.end() && g.settled[o] {
		o++
	}
	return o
}

func (g *naiveGroup) wants(m *naiveMessage) bool {
	return (len(m.Group) == 0 || string(m.Group) == g.name) && (g.filter == "#" || len(m.Topic) > 0 && topic.Match([]byte(g.filter), m.Topic))
}

func (n *naive) pinning() (list []*naiveGroup) {
	for _, g := range n.groups {
		if !g.stream {
			list = append(list, g)
		}
	}
	return list
}

func (n *naive) depth() uint64 {
	deepest, groups := uint64(0), n.pinning()
	if n.s.Retention == RetainLog || len(groups) == 0 {
		return n.kept()
	}
	for _, g := range groups {
		deepest = max(deepest, g.unsettled(n))
	}
	return deepest
}

// kept returns the number of stored messages.
func (n *naive) kept() (kept uint64) {
	for o := n.start; o < n.end(); o++ {
		if !n.removed[o] {
			kept++
		}
	}
	return kept
}

// pass advances the start offset past removed messages.
func (n *naive) pass() {
	for n.start < n.end() && n.removed[n.start] {
		n.advance()
	}
}

func (n *naive) remove(offsets []uint64) (removed uint64) {
	for _, o := range offsets {
		if o < n.start || o >= n.end() || n.removed[o] {
			continue
		}
		n.removed[o] = true
		removed++
		for _, g := range n.groups {
			g.settled[o] = true
		}
	}
	n.dropped += removed
	n.pass()
	n.collect()
	return removed
}

func (n *naive) bytes() (sum uint64) {
	last := -1
	for _, m := range n.messages[n.start:] {
		if m.piece != last {
			last = m.piece
			sum += n.pieces[last]
		}
	}
	return sum
}

// collect drops, one at a time, the oldest messages that every group has settled.
func (n *naive) collect() {
	for n.s.Retention == RetainWork && n.start < n.end() && len(n.pinning()) > 0 {
		for _, g := range n.pinning() {
			if !g.settled[n.start] {
				return
			}
		}
		n.advance()
		n.pass()
	}
}

// size returns a stored message's equal share of the bytes of its piece. The first messages take
// the remainder.
func (n *naive) size(offset uint64) uint64 {
	piece, count, before := n.messages[offset].piece, uint64(0), uint64(0)
	for o := n.start; o < n.end(); o++ {
		if n.messages[o].piece == piece {
			if count++; o < offset {
				before++
			}
		}
	}
	if before < n.pieces[piece]%count {
		return n.pieces[piece]/count + 1
	}
	return n.pieces[piece] / count
}

// isPending reports whether a stored message counts against MaxBytes under RetainWork.
func (n *naive) isPending(offset uint64) bool {
	if len(n.pinning()) == 0 {
		return !n.removed[offset]
	}
	return slices.ContainsFunc(n.pinning(), func(g *naiveGroup) bool { return !g.settled[offset] })
}

func (n *naive) pendingBytes() uint64 {
	sum := n.bytes()
	for o := n.start; o < n.end() && n.s.Retention == RetainWork; o++ {
		if !n.isPending(o) {
			sum -= n.size(o)
		}
	}
	return sum
}

// advance removes the oldest message. Under RetainLog, its bytes count until its piece is gone.
func (n *naive) advance() {
	if n.s.Retention == RetainWork {
		n.pieces[n.messages[n.start].piece] -= n.size(n.start)
	}
	n.start++
}

func (n *naive) drop() {
	if !n.removed[n.start] && (n.s.Retention == RetainLog || n.isPending(n.start)) {
		n.dropped++
	}
	n.advance()
}

func (n *naive) expire() {
	for len(n.known) > 0 && n.known[0].time <= n.now-n.s.DedupWindow {
		n.known = n.known[1:]
	}
	for n.s.MaxAge > 0 && n.start < n.end() && n.messages[n.start].time < n.now-n.s.MaxAge {
		n.dropPiece()
	}
}

func (n *naive) dropPiece() {
	for piece := n.messages[n.start].piece; n.start < n.end() && n.messages[n.start].piece == piece; {
		n.drop()
	}
	n.pass()
	n.collect()
}

func (n *naive) makeRoom() {
	if n.s.Retention != RetainLog && n.s.Overflow != DropOldest {
		return
	}
	for n.s.MaxDepth > 0 && n.depth() > uint64(n.s.MaxDepth) {
		n.drop()
	}
	n.pass()
	n.collect()
	for n.s.Retention == RetainWork && n.s.MaxBytes > 0 && n.start+1 < n.end() && n.pendingBytes() > uint64(n.s.MaxBytes) {
		n.drop()
		n.pass()
		n.collect()
	}
	for n.s.MaxBytes > 0 && n.start < n.end() && n.s.Retention == RetainLog && n.bytes() > uint64(n.s.MaxBytes) && n.messages[n.start].piece != n.messages[n.end()-1].piece {
		n.dropPiece()
	}
}

func (n *naive) append(index uint64, now int64, ms []Message, sizes []int) (outcomes []AppendOutcome) {
	n.now = max(n.now, now)
	n.expire()
	before, pending := n.depth(), n.pendingBytes()
	stored, hole := uint64(0), true
	for i, m := range ms {
		out := AppendOutcome{}
		id := m.Dedup
		if n.s.DedupWindow == 0 {
			id = DedupID{}
		}
		origin := DedupOrigin{Lane: m.Origin.Lane, Seq: m.Origin.Seq}
		first, again := n.arrived[origin]
		if again {
			out = AppendOutcome{Duplicate, first}
		}
		if id != (DedupID{}) && !again {
			for _, k := range n.known {
				if k.id == id {
					out = AppendOutcome{Duplicate, k.offset}
				}
			}
			if out.Status == Stored && len(n.known) >= n.s.dedupLimit() {
				out = AppendOutcome{Status: Full}
			}
		}
		if out.Status == Stored && n.s.Retention == RetainWork && n.s.Overflow == Reject &&
			(n.s.MaxDepth > 0 && before+stored >= uint64(n.s.MaxDepth) || n.s.MaxBytes > 0 && pending+uint64(sizes[i]) > uint64(n.s.MaxBytes)) {
			out = AppendOutcome{Status: Full}
		}
		if out.Status == Stored {
			if hole || n.s.Retention == RetainWork && n.s.MaxBytes > 0 && sizes[i] != sizes[i-1] {
				n.pieces = append(n.pieces, 0)
			}
			hole = false
			stored++
			pending += uint64(sizes[i])
			out.Offset = n.end()
			n.pieces[len(n.pieces)-1] += uint64(sizes[i])
			n.messages = append(n.messages, naiveMessage{m, index, i, n.now, len(n.pieces) - 1})
			n.leaveOut(out.Offset)
			if id != (DedupID{}) {
				n.known = append(n.known, dedupEntry{id, out.Offset, n.now})
			}
		} else {
			hole, pending = true, n.pendingBytes() // excludes filtered messages
		}
		if origin.Seq != 0 && out.Status != Full {
			n.arrived[origin] = out.Offset
		}
		outcomes = append(outcomes, out)
	}
	n.collect()
	n.makeRoom()
	return outcomes
}

// leaveOut settles a message for the groups whose filter excludes it.
func (n *naive) leaveOut(offset uint64) {
	for _, g := range n.pinning() {
		if !g.wants(&n.messages[offset]) {
			g.settled[offset] = true
			g.done[causeSettled]++
		}
	}
}

func (n *naive) settle(now int64, id uint64, c settleCause, offsets []uint64) {
	n.now = max(n.now, now)
	for _, g := range n.groups {
		if g.id != id {
			continue
		}
		g.active = n.now
		for _, o := range offsets {
			if o >= n.start && o < n.end() && !g.settled[o] {
				g.settled[o] = true
				g.done[c.counted()]++
			}
		}
	}
}

func (n *naive) resolve(f StartPosition) uint64 {
	at := n.start
	switch f.Kind {
	case Latest:
		at = n.end()
	case AtOffset:
		at = min(n.end(), max(n.start, f.Value))
	case AtTime:
		for at < n.end() && n.messages[at].time < int64(f.Value) {
			at++
		}
	}
	return at
}

// from assigns a group a new ID and a start offset.
func (n *naive) from(g *naiveGroup, at uint64) {
	g.settled = maps.Clone(n.removed)
	for o := n.start; o < at; o++ {
		g.settled[o] = true
	}
	n.nextID++
	g.id, g.active = n.nextID, n.now
	for i, o := range n.groups {
		if o == g {
			n.groups = append(n.groups[:i], n.groups[i+1:]...)
			break
		}
	}
	n.groups = append(n.groups, g)
	n.collect()
}

func (n *naive) floorIndex() uint64 {
	if n.start == n.end() {
		return n.applied + 1
	}
	return n.messages[n.start].index
}
