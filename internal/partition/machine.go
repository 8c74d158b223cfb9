package partition

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/internal/wire"
)

// Machine is the replicated state of one partition. Its owner guards it and the
// Dispatcher on it with one mutex.
type Machine struct {
	settings Settings
	// now is the latest time that a command brought.
	now int64
	// Messages are kept from start on; the next one gets the offset end. head is
	// the run of start while start < end, bytes the size of the runs from head.
	start, end uint64
	head       indexCursor
	index      offsetIndex
	bytes      uint64
	// groups are in ascending order of their ids.
	groups []*consumerGroup
	names  map[string]*consumerGroup
	// removed are the messages that were dropped one by one; its floor is start. Every group has
	// settled them.
	removed settledOffsets
	nextID  uint64
	dedup   dedupWindow
	// origins are not forgotten by time.
	origins dedupOriginTable
	// dropped counts messages that retention or an overflow took, or a purge.
	dropped uint64

	// What follows is no part of a snapshot.
	applied uint64 // index of the latest entry
	filters int    // groups, cursors of streams aside, that leave something out
	shape   uint64 // changes with every group that comes, goes or moves, and with the settings
	pool    bitmapBlockPool
}

// New gives the machine of an empty partition with no limits.
func New() *Machine {
	return &Machine{nextID: 1, names: map[string]*consumerGroup{}, origins: dedupOriginTable{}}
}

// CommandResult is the answer to one command.
type CommandResult struct {
	// Value is the offset of a batch's first message, a group's number, or a
	// number of messages, as the command says.
	Value uint64
	// Err is nil or one of the refusals of this package. A batch has none even
	// when all its messages were refused, unless it was malformed.
	Err error
	// Outcomes is nil when the messages of a batch were all stored, at the
	// offsets Value, Value+1 and so on. Else there is one per message.
	Outcomes []AppendOutcome
}

// AppendOutcome is what became of one message of a batch.
type AppendOutcome struct {
	Status AppendStatus
	// Offset is that of the message, or of the first one with its DedupID.
	Offset uint64
}

// AppendStatus is the kind of an AppendOutcome.
type AppendStatus uint8

// The kinds.
const (
	Stored AppendStatus = iota
	Duplicate
	Full
)

// Outcome tells what became of the message at a position of a batch that was
// applied without an error.
func (r *CommandResult) Outcome(position int) AppendOutcome {
	if r.Outcomes == nil {
		return AppendOutcome{Stored, r.Value + uint64(position)}
	}
	return r.Outcomes[position]
}

// Apply applies a command of the log: the n-th one (from 0) of the entry at
// index. Commands come in the order of the log. data is not kept. Whatever data
// holds, Apply does not panic, and a refused command changes nothing but the
// time.
func (m *Machine) Apply(index uint64, n int, data []byte) CommandResult {
	m.applied = index
	if len(data) < 2 || data[0] != commandVersion {
		return CommandResult{Err: ErrUnknown}
	}
	d := wire.Decoder{Rest: data[2:]}
	switch data[1] {
	case kindAppend:
		return m.appendBatch(index, uint32(n), data)
	case kindSettle:
		return m.settle(d)
	case kindCreateGroup:
		return m.createGroup(&d)
	case kindDeleteGroup:
		return m.deleteGroup(&d)
	case kindSeek:
		return m.seek(&d)
	case kindPurge:
		return m.purge(&d)
	case kindConfigure:
		return m.configure(&d)
	case kindRemove:
		return m.remove(d)
	}
	return CommandResult{Err: ErrUnknown}
}

// Applied is the index of the newest entry that was applied.
func (m *Machine) Applied() uint64 { return m.applied }

// Floor is the lowest index of the log whose entry is still needed.
func (m *Machine) Floor() uint64 {
	if m.start == m.end {
		return m.applied + 1
	}
	return m.head.run.index
}

// Settings gives the settings in force.
func (m *Machine) Settings() Settings { return m.settings }

// Offsets gives the offset of the oldest message kept, and that of the next one
// to come.
func (m *Machine) Offsets() (start, end uint64) { return m.start, m.end }

// Messages is the number of messages that are kept.
func (m *Machine) Messages() uint64 { return m.end - m.start - m.removed.n }

// Bytes is the size of the encoded messages that are kept; those of a batch count
// until the last of it goes.
func (m *Machine) Bytes() uint64 { return m.bytes }

// Dropped counts the messages taken by retention, overflow and purges.
func (m *Machine) Dropped() uint64 { return m.dropped }

// Groups appends what there is to tell of every group to dst, in the order in
// which they were made or moved.
func (m *Machine) Groups(dst []GroupInfo) []GroupInfo {
	for _, g := range m.groups {
		dst = append(dst, g.info(m.end))
	}
	return dst
}

// GroupCount is the number of groups, cursors of streams included.
func (m *Machine) GroupCount() int { return len(m.groups) }

// Group finds a group by its name.
func (m *Machine) Group(name string) (GroupInfo, bool) {
	if g := m.names[name]; g != nil {
		return g.info(m.end), true
	}
	return GroupInfo{}, false
}

// LogPosition is where a message stands in the log.
type LogPosition struct {
	Index   uint64 // of the entry
	Command int    // within the entry
	Message int    // within the batch
	Time    int64  // when it was stored, Unix milliseconds
}

// Next gives the first offset from there on whose message is kept; without one, that of the next
// message to come.
func (m *Machine) Next(from uint64) uint64 { return min(m.removed.next(from, m.end, false), m.end) }

// Locate gives the position of a message that is kept.
func (m *Machine) Locate(offset uint64) (LogPosition, bool) {
	if offset >= m.end || m.removed.has(offset) {
		return LogPosition{}, false
	}
	r := &m.head.run
	if offset >= r.end() {
		c := m.index.find(offset)
		r = &c.run
	}
	return LogPosition{r.index, int(r.command), int(r.pos + uint32(offset-r.first)), r.time}, true
}

// Resolve gives the offset that a group made now would start at.
func (m *Machine) Resolve(f StartPosition) uint64 {
	switch f.Kind {
	case Latest:
		return m.end
	case AtOffset:
		return min(max(f.Value, m.start), m.end)
	case AtTime:
		if m.start == m.end || int64(f.Value) <= m.head.run.time {
			return m.start
		}
		return m.index.after(int64(f.Value), m.start)
	}
	return m.start
}

// place gives the index of a group, or where it would be.
func (m *Machine) place(id uint64) (int, bool) {
	return slices.BinarySearchFunc(m.groups, id, func(g *consumerGroup, id uint64) int { return cmp.Compare(g.id, id) })
}

// byID finds a group, nil if it is gone.
func (m *Machine) byID(id uint64) *consumerGroup {
	if i, ok := m.place(id); ok {
		return m.groups[i]
	}
	return nil
}

func (m *Machine) tick(now int64) { m.now = max(m.now, now) }

func (m *Machine) settle(d wire.Decoder) CommandResult {
	if !checkSettle(d) {
		return CommandResult{Err: ErrMalformed}
	}
	m.tick(d.Number())
	done := uint64(0)
	for sections := d.Uvarint(); sections > 0; sections-- {
		g := m.byID(d.Uvarint())
		if g != nil {
			g.active = m.now
		}
		c := settleCause(d.Byte())
		end := uint64(0)
		for spans := d.Uvarint(); spans > 0; spans-- {
			s := offsetRange{lo: end + d.Uvarint()}
			s.hi = s.lo + d.Uvarint()
			if end = s.hi; g != nil && s.lo < m.end {
				fresh := g.set(offsetRange{s.lo, min(s.hi, m.end)}, &m.pool)
				g.done[c] += fresh
				done += fresh
			}
		}
	}
	m.expire()
	m.collect()
	return CommandResult{Value: done}
}

func (m *Machine) createGroup(d *wire.Decoder) CommandResult {
	g := &consumerGroup{}
	stream := d.Byte()
	g.stream, g.name, g.filter = stream == 1, d.Text(), []byte(d.Text())
	var from StartPosition
	from.decode(d)
	if !d.Done() || stream > 1 || len(g.name) == 0 || len(g.name) > maxGroupName || !validFilter(g.filter) {
		return CommandResult{Err: ErrMalformed}
	}
	g.filter = normalFilter(g.filter)
	if old := m.names[g.name]; old != nil {
		if !bytes.Equal(old.filter, g.filter) || old.stream != g.stream {
			return CommandResult{Value: old.id, Err: ErrFilter}
		}
		return CommandResult{Value: old.id}
	}
	if len(m.groups) >= m.settings.maxGroups() {
		return CommandResult{Err: ErrTooManyGroups}
	}
	g.floor = m.Resolve(from)
	m.enter(g)
	m.collect()
	return CommandResult{Value: g.id}
}

// enter gives a group a new number and puts it behind the others.
func (m *Machine) enter(g *consumerGroup) {
	for at := m.removed.next(g.floor, m.end, true); at < m.end; {
		to := m.removed.next(at, m.end, false)
		g.set(offsetRange{at, to}, &m.pool)
		at = m.removed.next(to, m.end, true)
	}
	g.id, g.active = m.nextID, m.now
	m.nextID++
	m.add(g)
}

func (m *Machine) add(g *consumerGroup) {
	m.groups = append(m.groups, g)
	m.names[g.name] = g
	if g.sifts() {
		m.filters++
	}
	m.shape++
}

// leave takes a group out.
func (m *Machine) leave(g *consumerGroup) {
	i, _ := m.place(g.id)
	m.groups = slices.Delete(m.groups, i, i+1)
	delete(m.names, g.name)
	if g.sifts() {
		m.filters--
	}
	m.shape++
}

func (m *Machine) deleteGroup(d *wire.Decoder) CommandResult {
	name := d.Text()
	if !d.Done() {
		return CommandResult{Err: ErrMalformed}
	}
	g := m.names[name]
	if g == nil {
		return CommandResult{Err: ErrNoGroup}
	}
	m.leave(g)
	m.collect()
	return CommandResult{Value: g.id}
}

func (m *Machine) seek(d *wire.Decoder) CommandResult {
	name := d.Text()
	var to StartPosition
	to.decode(d)
	if !d.Done() {
		return CommandResult{Err: ErrMalformed}
	}
	g := m.names[name]
	if g == nil {
		return CommandResult{Err: ErrNoGroup}
	}
	m.leave(g)
	g.settledOffsets = settledOffsets{floor: m.Resolve(to)}
	m.enter(g)
	m.collect()
	return CommandResult{Value: g.id}
}

func (m *Machine) purge(d *wire.Decoder) CommandResult {
	before := d.Uvarint()
	if !d.Done() {
		return CommandResult{Err: ErrMalformed}
	}
	had := m.dropped
	m.discard(min(before, m.end))
	return CommandResult{Value: m.dropped - had}
}

// remove takes a copy of the reader, to look at the whole command first.
func (m *Machine) remove(d wire.Decoder) CommandResult {
	check := d
	at := uint64(0)
	for n := check.Count(1); n > 0 && at < maxSetting; n-- {
		at += check.Uvarint() + 1
	}
	if at >= maxSetting || !check.Done() {
		return CommandResult{Err: ErrMalformed}
	}
	had := m.dropped
	at = 0
	for n := d.Count(1); n > 0; n-- {
		at += d.Uvarint()
		if at >= m.end {
			break
		}
		m.dropped += m.removed.set(offsetRange{at, at + 1}, &m.pool)
		for _, g := range m.groups {
			g.set(offsetRange{at, at + 1}, &m.pool)
		}
		at++
	}
	m.advance(m.start)
	m.collect()
	return CommandResult{Value: m.dropped - had}
}

func (m *Machine) configure(d *wire.Decoder) CommandResult {
	var s Settings
	s.decode(d)
	s.decodeMore(d)
	if !d.Done() {
		return CommandResult{Err: ErrMalformed}
	}
	m.settings = s
	m.shape++
	m.collect()
	m.expire()
	m.makeRoom()
	return CommandResult{}
}
