package partition

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// Checkpoint is a consumer's record of what it has written to another system. It is replicated in
// the same command as the group's settlements, so the two always agree. A consumer uses it to
// notice that the other system has lost data, and to read the lost messages again. A seek resets
// it.
type Checkpoint struct {
	Writer  uint64 // identifies the consumer's progress in the other system; 0 if it has none
	Written uint64 // number of messages written under Writer
	// If Retains is true, the acknowledged messages from offset RetainFrom on stay readable with
	// Machine.LocateAcknowledged. They yield to MaxBytes and MaxAge, and a purge deletes them. They
	// are invisible to everything else.
	Retains    bool
	RetainFrom uint64
}

func (c *Checkpoint) append(dst []byte) []byte {
	from := uint64(0)
	if c.Retains {
		from = c.RetainFrom + 1
	}
	return binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(dst, c.Writer), c.Written), from)
}

func decodeCheckpoint(d *wire.Decoder) Checkpoint {
	c := Checkpoint{Writer: d.Uvarint(), Written: d.Uvarint()}
	if from := d.Uvarint(); from > 0 {
		c.Retains, c.RetainFrom = true, from-1
	}
	return c
}

// SetCheckpoint replaces the checkpoint of the group with the given ID. The next command from
// Proposal carries it. It does nothing if the group no longer has that ID.
func (d *Dispatcher) SetCheckpoint(groupID uint64, c Checkpoint) {
	d.sync()
	for _, g := range d.groups {
		if g.number == groupID {
			g.unproposedCheckpoint = &c
		}
	}
}

// hasCheckpoints reports whether a checkpoint waits to be proposed.
func (d *Dispatcher) hasCheckpoints() bool {
	return slices.ContainsFunc(d.groups, func(g *groupDispatchState) bool { return g.unproposedCheckpoint != nil })
}

// appendCheckpoints ends a settle command with a (group ID, checkpoint) pair for each checkpoint
// that waits to be proposed.
func (d *Dispatcher) appendCheckpoints(dst []byte) []byte {
	for _, g := range d.groups {
		if c := g.unproposedCheckpoint; c != nil {
			dst, g.unproposedCheckpoint = c.append(binary.AppendUvarint(dst, g.number)), nil
		}
	}
	return dst
}

// applyCheckpoints applies the output of appendCheckpoints.
func (m *Machine) applyCheckpoints(d wire.Decoder) {
	for len(d.Rest) > 0 {
		g, c := m.byID(d.Uvarint()), decodeCheckpoint(&d)
		if g == nil {
			continue
		}
		if c.Writer != g.checkpoint.Writer || !c.Retains {
			g.acknowledged = nil
		}
		g.checkpoint = c
	}
}

// maxAcknowledgedRanges limits consumerGroup.acknowledged. Beyond it, the oldest ranges are
// forgotten. Only dead letters and drops split a range.
const maxAcknowledgedRanges = 1 << 16

// recordAcknowledged adds a range of offsets to g.acknowledged.
func (g *consumerGroup) recordAcknowledged(s offsetRange) {
	list := g.acknowledged
	i := sort.Search(len(list), func(i int) bool { return list[i].hi >= s.lo })
	j := i
	for ; j < len(list) && list[j].lo <= s.hi; j++ {
		s = offsetRange{min(s.lo, list[j].lo), max(s.hi, list[j].hi)}
	}
	list = slices.Replace(list, i, j, s)
	g.acknowledged = list[max(0, len(list)-maxAcknowledgedRanges):]
}

// retiredMessages indexes the messages just below Machine.start that a Checkpoint retains. They
// have left the partition, but their log entries are not deleted yet.
type retiredMessages struct {
	index offsetIndex
	head  indexCursor // oldest run; valid unless the index is empty
	count uint64      // number of messages
	bytes uint64
}

// These replace MaxBytes as the limit for retired messages if there is no MaxBytes. The second
// applies from feature.Keep on, at which connectors no longer have a MaxBytes by default.
const baseMaxRetiredBytes, maxRetiredBytes = 1 << 30, 10 << 30

func (r *retiredMessages) add(run *offsetRun) {
	if r.count == 0 {
		r.index.reset(run.first)
	}
	r.index.add(run)
	if r.count == 0 {
		r.head = r.index.find(run.first)
	}
	r.count, r.bytes = r.count+uint64(run.count), r.bytes+run.bytes
}

// dropOldest forgets the oldest run.
func (r *retiredMessages) dropOldest() {
	r.count, r.bytes = r.count-uint64(r.head.run.count), r.bytes-r.head.run.bytes
	if r.index.next(&r.head) {
		r.index.dropTo(r.head.page)
	} else {
		*r = retiredMessages{}
	}
}

// retainFrom returns the lowest offset that a checkpoint retains, or math.MaxUint64.
func (m *Machine) retainFrom() uint64 {
	from := uint64(math.MaxUint64)
	for _, g := range m.groups {
		if g.checkpoint.Retains && m.settings.Retention == RetainWork {
			from = min(from, g.checkpoint.RetainFrom)
		}
	}
	return from
}

// firstReadable returns the offset of the oldest message that is stored or retired.
func (m *Machine) firstReadable() uint64 {
	if m.retired.count > 0 {
		return m.retired.head.run.first
	}
	return m.start
}

// maxRetainedBytes returns the limit on the total size of all messages, including the settled ones
// that checkpoints retain. Above it, checkpoints do not keep settled messages from being dropped.
func (m *Machine) maxRetainedBytes() uint64 {
	if m.settings.KeepsUnmatched == 0 { // the setting marks feature.Keep
		return uint64(cmp.Or(m.settings.MaxBytes, baseMaxRetiredBytes))
	}
	return uint64(cmp.Or(m.settings.MaxBytes, maxRetiredBytes))
}

// retire moves the messages from the start offset up to the given one to m.retired, if a checkpoint
// retains them. Call it before the start offset advances.
func (m *Machine) retire(to uint64) {
	if m.retired.count == 0 && m.retainFrom() >= to {
		return
	}
	for c, ok := m.head, true; ok && c.run.first < to; ok = m.index.next(&c) {
		run := c.run
		run.trim(max(run.first, m.start))
		if run.end() > to {
			run.bytes, run.count = run.bytesBefore(to), uint32(to-run.first)
		}
		m.retired.add(&run)
	}
}

// trimRetired enforces the checkpoints and the limits on m.retired. It runs after every command.
func (m *Machine) trimRetired() {
	if r := &m.retired; r.count > 0 {
		from, limit, maxAge := m.retainFrom(), m.maxRetainedBytes(), m.settings.MaxAge
		for r.count > 0 && (r.head.run.end() <= from || m.bytes+r.bytes > limit || maxAge > 0 && r.head.run.time < m.now-maxAge) {
			r.dropOldest()
		}
	}
}

// forgetUnreadable removes the offsets of messages that are gone from g.acknowledged.
func (m *Machine) forgetUnreadable(g *consumerGroup) {
	for len(g.acknowledged) > 0 && g.acknowledged[0].hi <= m.firstReadable() {
		g.acknowledged = g.acknowledged[1:]
	}
}

// LocateAcknowledged returns the first message at or after the given offset that the named group
// has acknowledged while its Checkpoint retained messages, and that is still in the log. The bool
// result is false if there is none.
func (m *Machine) LocateAcknowledged(group string, from uint64) (offset uint64, at LogPosition, ok bool) {
	g := m.names[group]
	if g == nil {
		return 0, at, false
	}
	from = max(from, m.firstReadable())
	first := sort.Search(len(g.acknowledged), func(i int) bool { return g.acknowledged[i].hi > from })
	for _, s := range g.acknowledged[first:] {
		offset = max(from, s.lo)
		if offset < m.start {
			r := m.retired.index.find(offset).run
			if offset = max(offset, r.first); offset < min(r.end(), s.hi) {
				return offset, r.position(offset), true
			}
		}
		offset = m.Next(offset)
		if offset < s.hi {
			at, ok = m.Locate(offset)
			return offset, at, ok
		}
	}
	return 0, at, false
}

// appendCheckpointState encodes the checkpoints and the retired messages for a snapshot.
func (m *Machine) appendCheckpointState(dst []byte) []byte {
	for _, g := range m.groups {
		dst = binary.AppendUvarint(g.checkpoint.append(dst), uint64(len(g.acknowledged)))
		end := uint64(0)
		for _, s := range g.acknowledged {
			dst, end = binary.AppendUvarint(binary.AppendUvarint(dst, s.lo-end), s.hi-s.lo), s.hi
		}
	}
	r := &m.retired
	dst = binary.AppendUvarint(dst, m.start-m.firstReadable())
	if r.count == 0 {
		return dst
	}
	return r.index.appendAfter(r.head.run.append(dst, &offsetRun{first: r.head.run.first}), &r.head, m.start)
}

func (m *Machine) decodeCheckpointState(d *wire.Decoder) {
	for _, g := range m.groups {
		g.checkpoint = decodeCheckpoint(d)
		end := uint64(0)
		for n := d.Count(2); n > 0 && !d.Bad; n-- {
			lo := end + d.Limited(m.end-end)
			d.Check(lo > end || g.acknowledged == nil)
			end = lo + d.Limited(m.end-lo)
			d.Check(end > lo)
			g.acknowledged = append(g.acknowledged, offsetRange{lo, end})
		}
	}
	for run := (offsetRun{first: m.start - d.Limited(m.start)}); run.end() < m.start && !d.Bad; {
		if m.retired.count > 0 && takeRunsEnd(d) {
			return
		}
		first := run.first
		n := run.readNext(d.Rest)
		d.Take(uint64(n))
		if n == 0 || run.end() > m.start || m.retired.count == 0 && run.first != first {
			d.Fail()
			return
		}
		m.retired.add(&run)
	}
}

// hasCheckpointState reports whether appendCheckpointState has anything to encode.
func (m *Machine) hasCheckpointState() bool {
	return slices.ContainsFunc(m.groups, func(g *consumerGroup) bool { return g.checkpoint != Checkpoint{} })
}
