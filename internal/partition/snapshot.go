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
	r := m.head.run
	gone := uint32(m.start - r.first)
	r.first, r.count, r.pos = m.start, r.count-gone, r.pos+gone
	dst = r.append(dst, &offsetRun{first: m.start})
	return m.index.appendAfter(dst, &m.head)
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

// decodeRuns checks the runs, and takes their bytes over as they are, a page at a time.
func (m *Machine) decodeRuns(d *wire.Decoder, messages uint64) {
	x := &m.index
	x.reset(m.start)
	m.end = m.start // until all are there: what looks at the messages must not go by a wrong number
	end := m.start + messages
	for r := &x.last; r.end() < end && !d.Bad; {
		p, used := x.grow(), 0
		for r.end() < end && used+maxRun <= pageSize {
			n := r.readNext(d.Rest[used:])
			if n == 0 || r.end() > end || r.time > m.now {
				d.Fail()
				return
			}
			used += n
			m.bytes += r.bytes
		}
		p.used = uint16(copy(p.data[:], d.Take(uint64(used))))
	}
	if messages > 0 && !d.Bad {
		m.head, m.end = x.find(m.start), end
	}
}

// readNext is decode for bytes that may be anything: r becomes the run after it. It gives the
// length, 0 if there is none.
func (r *offsetRun) readNext(b []byte) int {
	if len(b) == 0 || b[0]&^(runMany|runApart|runInner) != 0 {
		return 0
	}
	flags, at, bad := b[0], 1, false
	next := func() uint64 { // a start comes here for each entry, so short numbers take no call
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
	var count, apart, command, pos uint64 = 1, 1, 0, 0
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
	case flags&runMany != 0 && count == 1, flags&runInner != 0 && pos == 0, flags&runApart != 0 && apart == 1 && command == 0:
		return 0
	case apart > maxSetting, r.index > maxSetting, later > maxTime:
		return 0
	case apart == 0 && (command < uint64(r.command) || command == uint64(r.command) && pos < uint64(r.pos)+uint64(r.count)):
		return 0 // not behind the one before
	}
	r.first, r.count, r.index, r.command, r.pos = r.end(), uint32(count), r.index+apart, uint32(command), uint32(pos)
	r.time, r.bytes = r.time+int64(later), bytes
	return at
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
