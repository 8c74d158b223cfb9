package partition

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// snapshotVersion is the format version that Snapshot writes and Restore reads.
const snapshotVersion = 1

// ErrSnapshot is returned by Restore for data that is not a valid snapshot.
var ErrSnapshot = errors.New("queue: malformed snapshot")

// ErrNewerSnapshot is returned by Restore for a snapshot that a newer version wrote. It wraps
// ErrSnapshot.
var ErrNewerSnapshot = fmt.Errorf("%w: the snapshot was written by a newer version of Millrace", ErrSnapshot)

// Snapshot appends the encoded state to dst. The encoding is deterministic: machines that applied
// the same commands produce the same bytes, even if one of them was restored from a snapshot along
// the way.
//
// The format, described in docs/internals/format-queue.md, is independent of the in-memory layout.
// For example, a partially dropped run is encoded from its first remaining message.
func (m *Machine) Snapshot(dst []byte) []byte {
	dst = m.settings.append(append(dst, snapshotVersion))
	for _, n := range []uint64{uint64(m.now), m.start, m.end - m.start, m.nextID, m.dropped} {
		dst = binary.AppendUvarint(dst, n)
	}
	dst = m.appendRuns(dst)
	dst = binary.AppendUvarint(dst, uint64(len(m.groups)))
	for _, g := range m.groups {
		dst = g.append(dst, m.end)
	}
	dst = binary.AppendUvarint(dst, uint64(m.dedup.len()))
	last := int64(0)
	for i := range m.dedup.len() {
		e := m.dedup.at(i)
		dst = append(dst, e.id[:]...)
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, e.offset), uint64(e.time-last))
		last = e.time
	}
	dst = m.origins.append(dst)
	dst = m.removed.append(dst, m.end)
	for _, g := range m.groups {
		dst = binary.AppendUvarint(dst, uint64(m.now-g.active))
	}
	return m.settings.appendMore(m.appendSections(dst))
}

// Flags for the optional sections of a snapshot.
const (
	sectionCheckpoints = 1 << iota
	sectionBirths
	sectionAccounted
	sectionFilterChanges
	sectionFailures
	sectionLasting // the number of newest messages that have no expiry time
	sectionReturned
	sectionReopened
)

// sections returns the flags of the optional sections that the state needs.
func (m *Machine) sections() (flags byte) {
	if m.hasCheckpointState() {
		flags |= sectionCheckpoints
	}
	if m.births.Bytes() > 0 {
		flags |= sectionBirths
	}
	if m.countLasting() > 0 {
		flags |= sectionLasting
	}
	if m.accounted.floor > m.start || m.accounted.n > 0 {
		flags |= sectionAccounted
	}
	for _, g := range m.groups {
		if g.filterSince > g.floor {
			flags |= sectionFilterChanges
		}
		if len(g.failures) > 0 {
			flags |= sectionFailures
		}
		if len(g.returned) > 0 {
			flags |= sectionReturned
		}
		if g.hasReopened() {
			flags |= sectionReopened
		}
	}
	return flags
}

func (m *Machine) countLasting() uint64 { return m.end - max(m.start, m.expiringEnd) }

func (m *Machine) appendSections(dst []byte) []byte {
	flags := m.sections()
	dst = append(dst, flags)
	if flags&sectionCheckpoints != 0 {
		dst = m.appendCheckpointState(dst)
	}
	if flags&sectionBirths != 0 {
		dst = m.births.Append(dst)
	}
	if flags&sectionAccounted != 0 {
		dst = m.accounted.append(binary.AppendUvarint(dst, m.accounted.floor-m.start), m.end)
	}
	if flags&sectionFilterChanges != 0 {
		for _, g := range m.groups {
			dst = binary.AppendUvarint(dst, max(g.filterSince, g.floor)-g.floor)
		}
	}
	if flags&sectionFailures != 0 {
		for _, g := range m.groups {
			dst = g.failures.append(dst, slices.Sorted(maps.Keys(g.failures)))
		}
	}
	if flags&sectionLasting != 0 {
		dst = binary.AppendUvarint(dst, m.countLasting())
	}
	if flags&sectionReturned != 0 {
		for _, g := range m.groups {
			dst = g.returned.append(dst)
		}
	}
	if flags&sectionReopened != 0 {
		for _, g := range m.groups {
			if !g.hasReopened() {
				dst = append(dst, 0)
				continue
			}
			dst = g.reopened.append(binary.AppendUvarint(dst, g.reopened.floor+1), m.end)
		}
	}
	return dst
}

func (m *Machine) decodeSections(d *wire.Decoder) {
	flags := d.Byte()
	if flags&sectionCheckpoints != 0 && !d.Bad {
		m.decodeCheckpointState(d)
	}
	if flags&sectionBirths != 0 {
		m.births.Decode(d, m.end)
	}
	m.accounted.floor = m.start
	if flags&sectionAccounted != 0 && !d.Bad {
		m.accounted.floor += d.Limited(m.end - m.start)
		m.accounted.decode(d, m)
	}
	if flags&sectionFilterChanges != 0 && !d.Bad {
		for _, g := range m.groups {
			g.filterSince = g.floor + d.Limited(m.end-g.floor)
		}
	}
	if flags&sectionFailures != 0 && !d.Bad {
		for _, g := range m.groups {
			eachFailure(d, func(offset uint64, f failure) {
				d.Check(!g.stream && offset < m.end && !g.contains(offset) && f.count > 0)
				g.failures.put(offset, f)
			})
		}
	}
	if m.expiringEnd = m.end; flags&sectionLasting != 0 {
		m.expiringEnd -= d.Limited(m.end - m.start)
	}
	if flags&sectionReturned != 0 && !d.Bad {
		for _, g := range m.groups {
			g.decodeReturned(d, m.end)
		}
	}
	if flags&sectionReopened != 0 && !d.Bad {
		for _, g := range m.groups {
			if floor := d.Limited(m.end + 1); floor > 0 {
				g.reopened = &settledOffsets{floor: floor - 1}
				g.reopened.decode(d, m)
				d.Check(g.hasReopened())
			}
		}
	}
	d.Check(flags == m.sections())
}

// appendRuns encodes the runs of the offset index, beginning at the start offset. It does not
// encode the number of runs, because the decoder keeps reading runs until all stored messages are
// covered.
func (m *Machine) appendRuns(dst []byte) []byte {
	if m.start == m.end {
		return dst
	}
	r := m.head.run
	r.trim(m.start)
	dst = r.append(dst, &offsetRun{first: m.start})
	return m.index.appendAfter(dst, &m.head, m.end)
}

func (g *consumerGroup) append(dst []byte, end uint64) []byte {
	dst = append(binary.AppendUvarint(dst, g.id), kindOfGroup(g.stream, g.isCasual))
	dst = wire.AppendBytes(wire.AppendBytes(dst, g.name), string(g.filter))
	dst = binary.AppendUvarint(dst, g.floor)
	for _, n := range g.done {
		dst = binary.AppendUvarint(dst, n)
	}
	return g.settledOffsets.append(dst, end)
}

// append encodes the number of settled offsets above the floor, followed by a (gap, length) pair
// for each settled range.
func (s *settledOffsets) append(dst []byte, end uint64) []byte {
	dst = binary.AppendUvarint(dst, s.n)
	at := s.floor
	for left := s.n; left > 0; {
		lo := s.next(at, end, true)
		hi := s.next(lo, end, false)
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, lo-at), hi-lo)
		left -= hi - lo
		at = hi
	}
	return dst
}

// Restore replaces the state with a snapshot that was taken after the log entry at index was
// applied. Empty data restores the empty state. If data is invalid, Restore returns ErrSnapshot or
// ErrNewerSnapshot and leaves the state unchanged. It does not retain data.
func (m *Machine) Restore(index uint64, data []byte) error {
	fresh := New()
	if len(data) > 0 {
		d := wire.Decoder{Rest: data}
		version := d.Byte()
		if version > snapshotVersion {
			return ErrNewerSnapshot
		}
		if version == 0 {
			return ErrSnapshot
		}
		indexed := fresh.decode(&d)
		fresh.origins.decode(&d, fresh.end)
		fresh.removed.decode(&d, fresh)
		d.Check(indexed >= fresh.Messages())
		fresh.checkRemoved(&d)
		for _, g := range fresh.groups {
			g.active = fresh.now - d.Number()
			if g.active < 0 {
				d.Fail()
			}
		}
		fresh.decodeSections(&d)
		fresh.settings.decodeMore(&d)
		if !d.Done() {
			return ErrSnapshot
		}
		fresh.recountPending()
	}
	fresh.applied = index
	fresh.configVersion = m.configVersion + 1
	*m = *fresh
	return nil
}

// decode decodes a snapshot up to its origins, and returns the result of decodeRuns.
func (m *Machine) decode(d *wire.Decoder) (indexed uint64) {
	m.settings.decode(d)
	m.now, m.start = d.Number(), uint64(d.Number())
	messages := uint64(d.Number())
	m.nextID, m.dropped = d.Uvarint(), d.Uvarint()
	m.removed.floor = m.start
	if m.now > maxTime || m.start > maxSetting || messages > maxSetting || m.nextID == 0 {
		d.Fail()
	}
	indexed = m.decodeRuns(d, messages)
	for n := d.Count(8 + int(countedCauses)); n > 0 && !d.Bad; n-- {
		g := &consumerGroup{}
		g.decode(d, m)
		if len(m.groups) > 0 && m.groups[len(m.groups)-1].id >= g.id || m.names[g.name] != nil {
			d.Fail()
		}
		m.add(g)
	}
	last := int64(0)
	for n := d.Count(18); n > 0 && !d.Bad; n-- {
		var id DedupID
		copy(id[:], d.Take(16))
		offset := d.Uvarint()
		last += d.Number()
		if _, known := m.dedup.find(id); known || last < 0 || last > m.now || offset >= m.end || id == (DedupID{}) {
			d.Fail()
			break
		}
		m.dedup.add(id, offset, last)
	}
	return indexed
}

// checkRemoved fails the decoder unless every group has settled every removed message, and the gaps
// in the index hold only removed messages.
func (m *Machine) checkRemoved(d *wire.Decoder) {
	if m.removed.n > 0 && !d.Bad {
		end := m.head.run.end()
		for c := m.head; m.index.next(&c); end = c.run.end() {
			d.Check(m.removed.next(end, c.run.first, false) >= c.run.first)
		}
		d.Check(m.removed.next(end, m.end, false) >= m.end)
	}
	for at := m.removed.next(m.start, m.end, true); at < m.end && !d.Bad; {
		to := m.removed.next(at, m.end, false)
		for _, g := range m.groups {
			if g.settledOffsets.next(at, to, false) != to {
				d.Fail()
			}
		}
		at = m.removed.next(to, m.end, true)
	}
}

// decodeRuns validates the encoded offset index and copies its bytes into memory, one page at a
// time. It returns the number of messages in the runs.
func (m *Machine) decodeRuns(d *wire.Decoder, messages uint64) (indexed uint64) {
	x := &m.index
	x.reset(m.start)
	m.end = m.start // the partition stays empty until the whole index is decoded
	end := m.start + messages
	for r := &x.last; r.end() < end && !d.Bad && !(r.count > 0 && takeRunsEnd(d)); {
		p, used := x.grow(), 0
		for r.end() < end && used+maxRun <= pageSize && !(used > 0 && isRunsEnd(d.Rest[used:])) {
			prev := *r
			n := r.readNext(d.Rest[used:])
			if n == 0 || r.end() > end || r.time > m.now || prev.count == 0 && r.first != m.start {
				d.Fail()
				return 0
			}
			if r.index < prev.index {
				x.descents = append(x.descents, descent{r.first, r.index})
			}
			used += n
			m.bytes, indexed = m.bytes+r.bytes, indexed+uint64(r.count)
		}
		p.used = uint16(copy(p.data[:], d.Take(uint64(used))))
	}
	if messages > 0 && !d.Bad {
		m.head, m.end = x.find(m.start), end
	}
	return indexed
}

func isRunsEnd(b []byte) bool { return len(b) > 0 && b[0] == runsEnd }

// takeRunsEnd reads runsEnd if it comes next, and reports whether it did.
func takeRunsEnd(d *wire.Decoder) bool { return isRunsEnd(d.Rest) && d.Byte() == runsEnd }

// readNext decodes the run at the start of b, which is the run that follows r, and stores the
// result in r. Unlike decode, it validates b. It returns the encoded length, or 0 if b does not
// start with a valid run.
func (r *offsetRun) readNext(b []byte) int {
	if len(b) == 0 || b[0]&^(runMany|runApart|runInner|runGap|runBack) != 0 {
		return 0
	}
	flags, at, bad := b[0], 1, false
	// next reads one uvarint. It is called often at startup, so it decodes one- and two-byte values
	// inline.
	next := func() uint64 {
		if at+1 < len(b) {
			if v := uint64(b[at]); v < 0x80 {
				at++
				return v
			} else if w := uint64(b[at+1]); w-1 < 0x7f {
				at += 2
				return v&0x7f | w<<7
			}
		}
		v, n := wire.Uvarint(b[at:])
		at, bad = at+n, bad || n == 0
		return v
	}
	var gap, count, apart, command, pos uint64 = 0, 1, 1, 0, 0
	if flags&runGap != 0 {
		gap = next()
	}
	if flags&runMany != 0 {
		count = next()
	}
	if flags&runApart != 0 {
		apart, command = next(), next()
	}
	if flags&runInner != 0 {
		pos = next()
	}
	later, bytes := next(), next()
	switch {
	case bad, count == 0, count > MaxBatch, pos > MaxBatch-count, command > math.MaxUint32, bytes > maxSetting:
		return 0
	case flags&runMany != 0 && count == 1, flags&runInner != 0 && pos == 0, flags&runGap != 0 && gap == 0:
		return 0
	case flags&(runApart|runBack) == runBack, flags&(runApart|runBack) == runApart && apart == 1 && command == 0:
		return 0
	case apart > maxSetting, gap > maxSetting, r.index > maxSetting, later > maxTime, flags&runBack != 0 && apart > r.index:
		return 0
	}
	prev := *r
	if flags&runBack != 0 {
		apart = -apart
	}
	r.first, r.count, r.index, r.command, r.pos = r.end()+gap, uint32(count), r.index+apart, uint32(command), uint32(pos)
	r.time, r.bytes = r.time+int64(later), bytes
	if r.isBefore(&prev) != (flags&runBack != 0) {
		return 0
	}
	return at
}

func (g *consumerGroup) decode(d *wire.Decoder, m *Machine) {
	g.id = d.Uvarint()
	kind := d.Byte()
	g.stream, g.isCasual = kind == streamGroup, kind == casualGroup
	g.name, g.filter, g.floor = d.Text(), []byte(d.Text()), d.Uvarint()
	for i := range g.done {
		g.done[i] = d.Uvarint()
	}
	if d.Bad || g.id == 0 || g.id >= m.nextID || kind > casualGroup || g.name == "" || len(g.name) > maxGroupName ||
		!validFilter(g.filter) || len(g.filter) == 0 || g.floor < m.start || g.floor > m.end {
		d.Fail()
		return
	}
	g.settledOffsets.decode(d, m)
}

// decode decodes the output of append. The floor must already be set.
func (s *settledOffsets) decode(d *wire.Decoder, m *Machine) {
	at := s.floor
	for left := d.Uvarint(); left > 0; {
		gap, size := d.Uvarint(), d.Uvarint()
		if d.Bad || gap == 0 || size == 0 || size > left || gap > m.end-at || size > m.end-at-gap {
			d.Fail()
			return
		}
		lo := at + gap
		at = lo + size
		s.set(offsetRange{lo, at}, &m.pool)
		left -= size
	}
}
