package partition

import (
	"encoding/binary"
	"errors"
	"math"

	"github.com/millrace-mq/millrace/internal/wire"
)

// snapshotVersion is what Snapshot writes. Restore reads the earlier ones too: version 1 has no
// origins, version 2 no removed messages.
const snapshotVersion = 3

// ErrSnapshot: the bytes are no snapshot of this version.
var ErrSnapshot = errors.New("queue: malformed snapshot")

// Snapshot appends the encoded state to dst. Machines that applied the same
// commands, or were restored from one that did and applied the rest, give the
// same bytes.
//
// The format is drawn in docs/format-queue.md. It says what the state means, not
// how memory happens to hold it: a batch that is gone in part begins with what is
// left.
func (m *Machine) Snapshot(dst []byte) []byte {
	dst = append(dst, snapshotVersion)
	dst = m.settings.append(dst)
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
	return m.settings.appendMore(dst)
}

// appendRuns writes the runs from the start on. Where they end follows from the
// number of messages.
func (m *Machine) appendRuns(dst []byte) []byte {
	if m.start == m.end {
		return dst
	}
	c := m.head
	r := c.run
	gone := uint32(m.start - r.first)
	r.first, r.count, r.pos = m.start, r.count-gone, r.pos+gone
	dst = r.append(dst, &offsetRun{first: m.start})
	for {
		prev := c.run
		if !m.index.next(&c) {
			return dst
		}
		dst = c.run.append(dst, &prev)
	}
}

func (g *consumerGroup) append(dst []byte, end uint64) []byte {
	stream := byte(0)
	if g.stream {
		stream = 1
	}
	dst = append(binary.AppendUvarint(dst, g.id), stream)
	dst = wire.AppendBytes(wire.AppendBytes(dst, g.name), string(g.filter))
	dst = binary.AppendUvarint(dst, g.floor)
	for _, n := range g.done {
		dst = binary.AppendUvarint(dst, n)
	}
	return g.settledOffsets.append(dst, end)
}

// append tells gaps and spans of settled offsets in turn, until all of them are told.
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

// Restore replaces the state by that of a snapshot, taken when the entry at index
// had been applied; no data gives the empty state. The error is ErrSnapshot, and
// the state is as before. data is not kept.
func (m *Machine) Restore(index uint64, data []byte) error {
	fresh := New()
	if len(data) > 0 {
		d := wire.Decoder{Rest: data}
		version := d.Byte()
		if version == 0 || version > snapshotVersion {
			return ErrSnapshot
		}
		fresh.decode(&d)
		if version > 1 {
			fresh.origins.decode(&d, fresh.end)
		}
		if version > 2 {
			fresh.removed.decode(&d, fresh)
			fresh.checkRemoved(&d)
		}
		for _, g := range fresh.groups {
			g.active = fresh.now
			if version > 2 {
				g.active -= d.Number()
			}
			if g.active < 0 {
				d.Fail()
			}
		}
		if version > 2 { // earlier builds knew no more
			fresh.settings.decodeMore(&d)
		}
		if !d.Done() {
			return ErrSnapshot
		}
	}
	fresh.applied = index
	fresh.shape = m.shape + 1
	*m = *fresh
	return nil
}

func (m *Machine) decode(d *wire.Decoder) {
	m.settings.decode(d)
	m.now, m.start = d.Number(), uint64(d.Number())
	messages := uint64(d.Number())
	m.nextID, m.dropped = d.Uvarint(), d.Uvarint()
	m.removed.floor = m.start
	if m.now > maxTime || m.start > maxSetting || messages > maxSetting || m.nextID == 0 {
		d.Fail()
	}
	m.decodeRuns(d, messages)
	for n := d.Count(8 + int(causes)); n > 0 && !d.Bad; n-- {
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
			return
		}
		m.dedup.add(id, offset, last)
	}
}

// checkRemoved sees to it that every group has settled what was removed.
func (m *Machine) checkRemoved(d *wire.Decoder) {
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

func (m *Machine) decodeRuns(d *wire.Decoder, messages uint64) {
	m.index.reset(m.start)
	m.end = m.start
	for messages > 0 && !d.Bad {
		prev := m.index.last
		var r offsetRun
		if !r.read(d, &prev) || uint64(r.count) > messages || r.time > m.now {
			d.Fail()
			return
		}
		m.store(&r)
		messages -= uint64(r.count)
	}
}

// read is decode for bytes that may be anything.
func (r *offsetRun) read(d *wire.Decoder, prev *offsetRun) bool {
	*r = offsetRun{first: prev.end(), count: 1, index: prev.index + 1}
	flags := d.Byte()
	if flags&^(runMany|runApart|runInner) != 0 {
		return false
	}
	var count, apart, command, pos uint64 = 1, 1, 0, 0
	if flags&runMany != 0 {
		count = d.Uvarint()
	}
	if flags&runApart != 0 {
		apart, command = d.Uvarint(), d.Uvarint()
	}
	if flags&runInner != 0 {
		pos = d.Uvarint()
	}
	later, bytes := d.Number(), d.Number()
	switch {
	case d.Bad, count == 0, count > MaxBatch, pos+count > MaxBatch, command > math.MaxUint32, bytes > maxSetting:
		return false
	case flags&runMany != 0 && count == 1, flags&runInner != 0 && pos == 0, flags&runApart != 0 && apart == 1 && command == 0:
		return false
	case apart > maxSetting, prev.index > maxSetting, later > maxTime:
		return false
	case apart == 0 && (command < uint64(prev.command) || command == uint64(prev.command) && pos < uint64(prev.pos)+uint64(prev.count)):
		return false // not behind the one before
	}
	r.count, r.index, r.command, r.pos = uint32(count), prev.index+apart, uint32(command), uint32(pos)
	r.time, r.bytes = prev.time+later, uint64(bytes)
	return true
}

func (g *consumerGroup) decode(d *wire.Decoder, m *Machine) {
	g.id = d.Uvarint()
	stream := d.Byte()
	g.stream = stream == 1
	g.name, g.filter, g.floor = d.Text(), []byte(d.Text()), d.Uvarint()
	for i := range g.done {
		g.done[i] = d.Uvarint()
	}
	if d.Bad || g.id == 0 || g.id >= m.nextID || stream > 1 || g.name == "" || len(g.name) > maxGroupName ||
		!validFilter(g.filter) || len(g.filter) == 0 || g.floor < m.start || g.floor > m.end {
		d.Fail()
		return
	}
	g.settledOffsets.decode(d, m)
}

// decode reads what append wrote, above the floor.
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
