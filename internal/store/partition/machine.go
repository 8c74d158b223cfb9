package partition

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
)

// Machine is the replicated state of one partition. It is not safe for concurrent use: the caller
// guards it and its Dispatcher with one mutex.
type Machine struct {
	settings Settings
	// now is the latest timestamp of any applied command, in Unix milliseconds.
	now int64
	// The partition stores the offsets in [start, end). If that range is not empty, head points to
	// the offsetRun that contains start. bytes is the total size of that offsetRun and all later
	// ones.
	start, end uint64
	head       indexCursor
	index      offsetIndex
	bytes      uint64
	// groups are in ascending order of their ids.
	groups []*consumerGroup
	names  map[string]*consumerGroup
	// removed holds the offsets that were dropped individually, by AppendRemove or a relocation.
	// Every group treats these offsets as settled. The value of removed.floor always equals the
	// partition's start offset.
	removed settledOffsets
	// accounted holds the offsets of a work queue that a group has processed, dead-lettered or
	// found expired, or that are counted as lost. Its floor is at least the start offset.
	accounted settledOffsets
	nextID    uint64
	dedup     dedupWindow
	// origins deduplicates retried messages. Unlike entries in dedup, its entries do not expire
	// over time.
	origins dedupOriginTable
	// dropped counts the messages dropped by retention, overflow, purge or removal.
	dropped uint64
	pending pendingState
	retired retiredMessages
	births  births.Index // see indexBirths
	// expiringEnd tells the expiry sweep where to stop: no message from this offset on expires.
	expiringEnd uint64

	// The remaining fields are not part of a snapshot.
	applied uint64 // log index of the last applied entry
	filters int    // number of groups for which hasFilter is true
	// configVersion is incremented when a consumer group is added, deleted or moved by a seek, or
	// its filter or the settings change.
	configVersion uint64
	pool          bitmapBlockPool
	losses        Losses
	// longestAddressee is the length of the longest group name in any batch applied since the
	// restore.
	longestAddressee int
}

// New returns the Machine of an empty partition with no limits.
func New() *Machine {
	return &Machine{nextID: 1, names: map[string]*consumerGroup{}, origins: dedupOriginTable{}}
}

// CommandResult is the result of applying one command.
type CommandResult struct {
	// Value depends on the command. It is the offset of a batch's first message, a group ID, or a
	// number of messages.
	Value uint64
	// Err is nil or one of this package's errors. Rejected messages in a batch are reported in
	// Outcomes, not in Err, even if every message was rejected.
	Err error
	// Outcomes has one element per message of a batch. It is nil if all messages were stored, at
	// consecutive offsets starting at Value.
	Outcomes []AppendOutcome
}

// AppendOutcome is the result of appending one message of a batch.
type AppendOutcome struct {
	Status AppendStatus
	// Offset is the offset of the stored message or, for a duplicate, of the original.
	Offset uint64
}

// AppendStatus indicates whether a message was stored, and otherwise why not.
type AppendStatus uint8

// AppendStatus values.
const (
	Stored AppendStatus = iota
	Duplicate
	Full
	Moved // the partition is sealed, and the message belongs in the next layout of its backlog
)

// Outcome returns the result for the message at the given position of a batch. Err must be nil.
func (r *CommandResult) Outcome(position int) AppendOutcome {
	if r.Outcomes == nil {
		return AppendOutcome{Stored, r.Value + uint64(position)}
	}
	return r.Outcomes[position]
}

// Apply applies command number n, counted from 0, of the log entry at index. Commands must be
// applied in log order. Apply does not retain data and does not panic on any input. A command that
// fails changes nothing except the machine's time.
//
// ErrUnknown means that the command is from a newer version. The caller must not apply any later
// command.
func (m *Machine) Apply(index uint64, n int, data []byte) CommandResult {
	r := m.applyCommand(index, n, data)
	m.trimRetired()
	if r.Err != nil && errors.Is(r.Err, ErrMalformed) && usesUnknownEncoding(data) {
		r.Err = ErrUnknown
	}
	return r
}

func (m *Machine) applyCommand(index uint64, n int, data []byte) CommandResult {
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
	case kindFailAndSettle:
		return m.failAndSettle(d)
	case kindCreateGroup, kindSetGroup:
		return m.createGroup(&d, data[1] == kindSetGroup)
	case kindDeleteGroup:
		return m.deleteGroup(&d)
	case kindSeek:
		return m.seek(&d)
	case kindPurge:
		return m.purge(&d)
	case kindConfigure:
		return m.configure(&d)
	case kindClaim, kindFinalClaim:
		return m.claim(d, data[1] == kindFinalClaim)
	case kindRemove:
		return m.remove(d)
	case kindDropUnmatched:
		return m.applyDropUnmatched(&d)
	case kindMove:
		r := m.remove(d)
		m.dropped -= r.Value
		return r
	}
	return CommandResult{Err: ErrUnknown}
}

// Applied returns the log index of the last applied entry.
func (m *Machine) Applied() uint64 { return m.applied }

// Floor returns the lowest log index that is still needed. Earlier entries may be deleted.
func (m *Machine) Floor() uint64 {
	floor := m.applied + 1
	if m.start < m.end {
		floor, _ = m.index.floor(&m.head)
	}
	if r := &m.retired; r.count > 0 {
		retired, _ := r.index.floor(&r.head)
		floor = min(floor, retired)
	}
	return floor
}

// Settings returns the current settings.
func (m *Machine) Settings() Settings { return m.settings }

// Offsets returns the offset of the oldest stored message and the offset that the next message will
// get.
func (m *Machine) Offsets() (start, end uint64) { return m.start, m.end }

// Messages returns the number of stored messages.
func (m *Machine) Messages() uint64 { return m.end - m.start - m.removed.n }

// Bytes returns the encoded size of all stored messages, settled or not. PendingBytes returns the
// size that counts against MaxBytes.
func (m *Machine) Bytes() uint64 { return m.bytes }

// Dropped returns the number of messages dropped by retention, overflow, purge or removal.
func (m *Machine) Dropped() uint64 { return m.dropped }

// Groups appends a GroupInfo for every group to dst, in ascending order of group ID.
func (m *Machine) Groups(dst []GroupInfo) []GroupInfo {
	for _, g := range m.groups {
		dst = append(dst, g.info(m.end))
	}
	return dst
}

// GroupCount returns the number of groups, including stream cursors.
func (m *Machine) GroupCount() int { return len(m.groups) }

// Group returns the group with the given name and reports whether it exists.
func (m *Machine) Group(name string) (GroupInfo, bool) {
	if g := m.names[name]; g != nil {
		return g.info(m.end), true
	}
	return GroupInfo{}, false
}

// LogPosition is the location of a message in the log.
type LogPosition struct {
	Index   uint64 // log index of the entry
	Command int    // position of the command in the entry
	Message int    // position of the message in the batch
	Time    int64  // when the message was stored, in Unix milliseconds
}

// Next returns the offset of the first stored message at or after the given offset. If there is no
// such message, it returns the end offset.
func (m *Machine) Next(from uint64) uint64 { return min(m.removed.next(from, m.end, false), m.end) }

// Locate returns the log position of the message at offset. It returns false if that message is not
// stored.
func (m *Machine) Locate(offset uint64) (LogPosition, bool) {
	if offset >= m.end || m.removed.contains(offset) {
		return LogPosition{}, false
	}
	r := &m.head.run
	if offset >= r.end() {
		c := m.index.find(offset)
		r = &c.run
	}
	return r.position(offset), true
}

// BytesBetween returns the encoded size of the stored messages at the offsets [from, to). The
// result can be too high: if a command stored messages both inside and outside the range, all of
// them may be counted.
func (m *Machine) BytesBetween(from, to uint64) (bytes uint64) {
	from = max(from, m.start)
	if from >= min(to, m.end) {
		return 0
	}
	for c, ok := m.index.find(from), true; ok && c.run.first < to && c.run.end() > from; ok = m.index.next(&c) {
		bytes += c.run.bytes
	}
	return bytes
}

// Resolve returns the offset at which a group created now with the start position f would start.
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
		return m.index.findByTime(int64(f.Value), m.start, m.end)
	}
	return m.start
}

// searchGroup returns the index in groups at which the ID is or would be inserted, and whether it
// was found.
func (m *Machine) searchGroup(id uint64) (int, bool) {
	return slices.BinarySearchFunc(m.groups, id, func(g *consumerGroup, id uint64) int { return cmp.Compare(g.id, id) })
}

// byID returns the group with the given ID, or nil if it does not exist.
func (m *Machine) byID(id uint64) *consumerGroup {
	if i, ok := m.searchGroup(id); ok {
		return m.groups[i]
	}
	return nil
}

// Time returns the latest timestamp of any applied command, in Unix milliseconds.
func (m *Machine) Time() int64 { return m.now }

func (m *Machine) tick(now int64) { m.now = max(m.now, now) }

func (m *Machine) settle(d wire.Decoder) CommandResult {
	checkpoints, ok := checkSettle(d)
	if !ok {
		return CommandResult{Err: ErrMalformed}
	}
	m.tick(d.Number())
	m.applyCheckpoints(checkpoints)
	done := uint64(0)
	m.eachSpan(d, func(g *consumerGroup, c settleCause, s offsetRange) {
		m.accountFor(g, c, s)
		if c.counted() == causeSettled && g.checkpoint.Retains {
			m.forgetUnreadable(g)
			g.recordAcknowledged(s)
		}
		g.forget(s)
		fresh := g.set(s, &m.pool)
		g.done[c.counted()] += fresh
		done += fresh
		m.countSettleLoss(c, fresh)
	})
	m.expire()
	m.collect()
	if m.tracksPending() { // done last, to skip the messages that collect has dropped
		m.eachSpan(d, func(_ *consumerGroup, _ settleCause, s offsetRange) { m.markSettled(s.lo, s.hi) })
	}
	return CommandResult{Value: done}
}

// eachSpan calls f for each offset range of a well-formed settle command, and marks the range's
// consumer group as active. It skips ranges whose group does not exist. d is positioned after the
// command's time.
func (m *Machine) eachSpan(d wire.Decoder, f func(*consumerGroup, settleCause, offsetRange)) {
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
			end = s.hi
			if g != nil && s.lo < m.end {
				f(g, c, offsetRange{s.lo, min(s.hi, m.end)})
			}
		}
	}
}

func (m *Machine) createGroup(d *wire.Decoder, mayChangeFilter bool) CommandResult {
	var spec GroupSpec
	if !spec.decode(d) {
		return CommandResult{Err: ErrMalformed}
	}
	g := &consumerGroup{name: spec.Name, filter: normalFilter([]byte(spec.Filter)), stream: spec.Stream, isCasual: spec.IsCasual}
	if old := m.names[g.name]; old != nil {
		differs := !bytes.Equal(old.filter, g.filter)
		if old.stream != g.stream || differs && (g.stream || !mayChangeFilter) {
			return CommandResult{Value: old.id, Err: ErrFilter}
		}
		if differs {
			m.changeFilter(old, g.filter)
		}
		old.isCasual = old.isCasual && g.isCasual
		return CommandResult{Value: old.id}
	}
	if len(m.groups) >= m.settings.maxGroups() {
		return CommandResult{Err: ErrTooManyGroups}
	}
	g.floor = m.Resolve(spec.From)
	isKept := m.keepsUnmatched() && g.hasFilter()
	if !g.stream && m.settings.Retention == RetainWork && !m.hasHolder() && !isKept {
		// This is the queue's first consumer group. No group will receive the pending messages
		// before its start position, so they are lost. If the group has a filter, they may be jobs
		// of other groups, and stay as unmatched messages.
		m.losses[LostToSeek] += m.countPending(m.start, g.floor)
		if m.keepsUnmatched() {
			m.account(offsetRange{m.start, g.floor})
		}
	}
	m.registerGroup(g)
	m.groupChanged(g)
	return CommandResult{Value: g.id}
}

func (m *Machine) changeFilter(g *consumerGroup, filter []byte) {
	g.forgetFilterChange()
	if m.keepsUnmatched() && m.accounted.floor < m.end && (g.hasFilter() || m.pending.unmatched.count > 0) {
		m.reopenExcluded(g)
	}
	if g.hasFilter() {
		m.filters--
	}
	g.filter, g.filterSince = filter, m.end
	if g.hasFilter() {
		m.filters++
	}
	m.configVersion++
}

// groupChanged drops the messages that no consumer group needs any more and recomputes the pending
// bytes. It is called after g was created, moved by a seek, or deleted.
func (m *Machine) groupChanged(g *consumerGroup) {
	m.collect()
	if !g.stream {
		m.recountPending()
	}
}

// registerGroup assigns g a new ID, marks removed messages as settled for it, and appends it to the
// groups.
func (m *Machine) registerGroup(g *consumerGroup) {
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
	if g.hasFilter() {
		m.filters++
	}
	m.configVersion++
}

// unregisterGroup removes g from the machine's groups.
func (m *Machine) unregisterGroup(g *consumerGroup) {
	i, _ := m.searchGroup(g.id)
	m.groups = slices.Delete(m.groups, i, i+1)
	delete(m.names, g.name)
	if g.hasFilter() {
		m.filters--
	}
	m.configVersion++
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
	m.unregisterGroup(g)
	// Count the deleted group's backlog as lost only if another consumer group exists. Otherwise
	// the backlog is retained for the next group that is created.
	isLost := !g.stream && m.settings.Retention == RetainWork && m.hasHolder()
	backlog, unmatched := g.unsettled(m.end), m.pending.unmatched.count
	m.groupChanged(g)
	if isLost { // the messages that no other group matches stay
		m.losses[LostToGroupDeletion] += backlog - (m.pending.unmatched.count - unmatched)
	}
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
	floor := m.Resolve(to)
	if !g.stream && m.settings.Retention == RetainWork && floor > g.floor {
		m.losses[LostToSeek] += floor - g.floor - g.count(g.floor, floor)
		m.accountSkipped(g, floor)
	}
	m.unregisterGroup(g)
	g.forgetFilterChange()
	g.settledOffsets = settledOffsets{floor: floor}
	g.checkpoint, g.acknowledged, g.failures, g.returned = Checkpoint{}, nil, nil, nil
	m.registerGroup(g)
	m.groupChanged(g)
	return CommandResult{Value: g.id}
}

func (m *Machine) purge(d *wire.Decoder) CommandResult {
	before := d.Uvarint()
	if !d.Done() {
		return CommandResult{Err: ErrMalformed}
	}
	had := m.dropped
	m.discard(min(before, m.end), LostToPurge)
	m.retired = retiredMessages{}
	return CommandResult{Value: m.dropped - had}
}

// remove applies a command from AppendRemove. It validates the whole command with a copy of the
// decoder before it changes any state.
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
		m.removeRange(offsetRange{at, at + 1})
		at++
	}
	m.advance(m.start)
	m.collect()
	return CommandResult{Value: m.dropped - had}
}

// removeRange drops the stored messages in s for every group, and returns their number. The caller
// must then call advance and collect.
func (m *Machine) removeRange(s offsetRange) uint64 {
	if m.keepsUnmatched() {
		m.account(s)
	}
	n := m.removed.set(s, &m.pool)
	m.dropped += n
	for _, g := range m.groups {
		g.set(s, &m.pool)
		g.forget(s)
	}
	m.markSettled(s.lo, s.hi)
	return n
}

func (m *Machine) configure(d *wire.Decoder) CommandResult {
	var s Settings
	s.decode(d)
	s.decodeMore(d)
	if !d.Done() {
		return CommandResult{Err: ErrMalformed}
	}
	if s.BirthScope != m.settings.BirthScope {
		m.births.EndAll(m.end)
	}
	// A node whose catalog lags must not turn these off again.
	s.KeepsUnmatched, s.Sealed = max(s.KeepsUnmatched, m.settings.KeepsUnmatched), max(s.Sealed, m.settings.Sealed)
	wasKeeping := m.keepsUnmatched()
	m.settings = s
	if m.keepsUnmatched() && !wasKeeping {
		m.accountSettled()
	}
	m.configVersion++
	m.recountPending()
	m.collect()
	m.expire()
	m.enforceLimits()
	return CommandResult{}
}

// Memory estimates the bytes that consumer groups, deduplication and birth certificates use.
func (m *Machine) Memory() int64 {
	const groupBytes, dedupBytes, entryBytes = 600, 100, 48
	bytes := m.dedup.len()*dedupBytes + m.births.Bytes()
	for _, g := range m.groups {
		bytes += groupBytes + len(g.name) + len(g.filter) + (len(g.failures)+len(g.returned))*entryBytes
	}
	return int64(bytes)
}
