package partition

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// A log can drop only its oldest entries, so one pending message would keep all later ones on disk.
// The leader therefore relocates old pending messages: it appends them to the log again, in a batch
// that also lists their offsets. Applying that batch changes only where the messages are stored,
// and forgets the settled messages between them. See docs/design/queues.md.

// ErrStale is the result of a relocation that omits a message which has become pending again, or
// that the queue's retention no longer allows.
var ErrStale = errors.New("queue: the relocation is outdated")

// storedOverhead is the space that a message can take in the log in addition to its encoded size,
// in bytes: the headers of a log record and a batch, and its share of a snapshot.
const storedOverhead = 80

// LiveBytes returns an upper estimate of the log space that the needed messages take, if they are
// stored without any others.
func (m *Machine) LiveBytes() int64 {
	return int64(m.PendingBytes() + m.pending.unmatched.bytes + m.retired.bytes + m.countLive()*uint64(storedOverhead+m.longestAddressee))
}

// countLive returns the number of messages that the partition needs.
func (m *Machine) countLive() uint64 {
	if !m.tracksPending() {
		return m.Messages()
	}
	settled := &m.pending.settled
	return m.end - settled.floor - settled.n + m.pending.unmatched.count
}

// nextLive returns the first pending or unmatched offset in [from, to), or to.
func (m *Machine) nextLive(from, to uint64) uint64 {
	if m.pending.unmatched.count > 0 {
		to = m.accounted.next(from, to, false)
	}
	return m.pending.settled.next(from, to, false)
}

// SettledBytes returns the encoded size of the messages that a relocation would forget.
func (m *Machine) SettledBytes() uint64 { return m.pending.settledBytes - m.pending.unmatched.bytes }

// Relocation is a plan to move the pending messages in a range of offsets to the end of the log.
type Relocation struct {
	From, To  uint64        // the range of offsets; To is exclusive
	Offsets   []uint64      // the pending messages in the range
	Positions []LogPosition // of each of them
	Bytes     uint64        // their estimated size
}

// PlanRelocation returns a relocation that raises the floor, or makes progress toward that. It has
// about maxBytes of messages, or one larger message. ok is false if no relocation can help.
//
// If yieldsCheckpoints is true, the relocation may forget messages that a Checkpoint retains.
func (m *Machine) PlanRelocation(maxBytes uint64, yieldsCheckpoints bool) (r Relocation, ok bool) {
	if !m.tracksPending() || m.start == m.end || m.retired.count > 0 {
		return r, false
	}
	_, first := m.index.floor(&m.head)
	r.From, r.To = max(first, m.start), m.end
	if !yieldsCheckpoints && m.bytes <= m.maxRetainedBytes() {
		r.To = min(r.To, m.retainFrom())
	}
	var location messageLocation
	bytes := uint64(0)
	for at := m.nextLive(r.From, r.To); at < r.To; at = m.nextLive(at+1, r.To) {
		bytes += m.sizeOf(at, at+1)
		if len(r.Offsets) == MaxBatch || len(r.Offsets) > 0 && bytes > maxBytes {
			r.To = at
			break
		}
		r.Bytes = bytes
		r.Offsets, r.Positions = append(r.Offsets, at), append(r.Positions, m.locate(&location, at).position(at))
	}
	return r, r.From < r.To
}

// Command returns the command for the relocation, which it may shorten. read must return the
// command at a position; its result is used only until the next call. Command fails with the error
// of read, or with ErrMalformed.
func (r *Relocation) Command(read func(*LogPosition) ([]byte, error)) ([]byte, error) {
	var b Batch
	var group string
	var m Message
	var source lastReadBatch
	b.Begin(nil, &Settings{}, 0)
	for i := range r.Positions {
		at := &r.Positions[i]
		if source.data == nil || source.index != at.Index || source.run != uint32(at.Command) || source.pos > uint32(at.Message) {
			data, err := read(at)
			info, ok := parseBatch(data)
			if err != nil || !ok {
				return nil, cmp.Or(err, ErrMalformed)
			}
			source = lastReadBatch{data: data, index: at.Index, run: uint32(at.Command), info: info, at: info.begin}
		}
		if !source.decode(uint32(at.Message), &m) {
			return nil, ErrMalformed
		}
		if i == 0 { // no later message is older, so all times can be relative to this one
			b.Begin(nil, &Settings{}, at.Time)
			if group = string(m.Group); group != "" {
				b.SetGroup(group)
			}
		} else if string(m.Group) != group { // a batch has only one
			r.To, r.Offsets, r.Positions = r.Offsets[i], r.Offsets[:i], r.Positions[:i]
			break
		}
		if _, err := b.Add(&m); err != nil {
			return nil, err
		}
	}
	b.b[2] |= batchRelocated
	command := binary.AppendUvarint(binary.AppendUvarint(b.Command(), r.From), r.To-r.From)
	next := r.From
	for _, offset := range r.Offsets {
		command, next = binary.AppendUvarint(command, offset-next), offset+1
	}
	return command, nil
}

// decodeRelocation decodes the range and the offsets of a relocation. b is the body of its batch.
func decodeRelocation(b []byte, count uint32) (r Relocation, ok bool) {
	for range count {
		_, _, n, ok := frame(b)
		if !ok {
			return r, false
		}
		b = b[n:]
	}
	d := wire.Decoder{Rest: b}
	r.From = d.Limited(maxSetting)
	r.To = r.From + d.Limited(maxSetting)
	for next := r.From; len(r.Offsets) < int(count) && !d.Bad; next++ {
		next += d.Limited(maxSetting)
		d.Check(next < r.To)
		r.Offsets = append(r.Offsets, next)
	}
	return r, d.Done()
}

// relocate applies a batch with the flag batchRelocated. b is its body.
func (m *Machine) relocate(index uint64, command uint32, info *decodedBatchHeader, b []byte) CommandResult {
	r, ok := decodeRelocation(b, info.count)
	if !ok || r.To > m.end {
		return CommandResult{Err: ErrMalformed}
	}
	from := max(r.From, m.start)
	if from >= r.To {
		return CommandResult{}
	}
	var runs []offsetRun
	var omitted []offsetRange
	next := from
	for i, offset := range r.Offsets {
		if offset < from || m.removed.contains(offset) {
			continue
		}
		if offset > next {
			omitted = append(omitted, offsetRange{next, offset})
		}
		next = offset + 1
		// The message keeps its time and its estimated size, so the limits see no change.
		run := offsetRun{first: offset, count: 1, index: index, command: command, pos: uint32(i), bytes: m.sizeOf(offset, next)}
		run.time = m.locate(&m.pending.location, offset).time
		runs = appendMerged(runs, run)
	}
	if next < r.To {
		omitted = append(omitted, offsetRange{next, r.To})
	}
	if !m.tracksPending() || slices.ContainsFunc(omitted, func(s offsetRange) bool { return s.lo == m.start || m.countPending(s.lo, s.hi) > 0 }) {
		return CommandResult{Err: ErrStale}
	}
	for _, s := range omitted {
		m.forget(s)
	}
	m.index.replace(&m.head, offsetRange{from, r.To}, runs)
	return CommandResult{Value: uint64(len(r.Offsets))}
}

// appendMerged appends a run of one message, or extends the last run if that changes neither the
// time nor the estimated size of any message.
func appendMerged(runs []offsetRun, r offsetRun) []offsetRun {
	if len(runs) > 0 {
		last := &runs[len(runs)-1]
		if last.end() == r.first && last.pos+last.count == r.pos && last.time == r.time && last.bytes == r.bytes*uint64(last.count) {
			last.count, last.bytes = last.count+1, last.bytes+r.bytes
			return runs
		}
	}
	return append(runs, r)
}

// forget removes a range of settled messages, which the caller then takes out of the index.
func (m *Machine) forget(s offsetRange) {
	m.markSettled(s.lo, s.hi)
	bytes := m.sizeOf(s.lo, s.hi)
	m.bytes, m.pending.settledBytes = m.bytes-bytes, m.pending.settledBytes-bytes
	m.removed.set(s, &m.pool)
	for _, g := range m.groups {
		g.set(s, &m.pool) // only stream cursors may not have settled the range yet
	}
}
