package session

import (
	"bytes"
	"encoding/binary"
	"iter"
	"slices"
	"unsafe"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// PackedQueue is a FIFO of paged-out messages. It encodes each as its difference from the previous
// one, which takes 8 to about 40 bytes, and has no pointers for the garbage collector to follow.
// The zero value is empty.
type PackedQueue struct {
	segments []*segment // none is empty
	n        int
	memory   int // in bytes
}

// segmentEntries is the number of entries at which a segment is sealed.
const segmentEntries = 256

// segment is a run of entries that can be decoded, skipped or replaced without the others.
type segment struct {
	data  []byte            // the entries that have not been removed
	whole []outboundMessage // those that have no encoding, in order
	// before is the entry that precedes data, or nil if none was removed. last is the newest entry,
	// or nil if the segment is sealed.
	before, last *packedEntry

	n, bytes, deferred int
	added              int
	hasRetained        bool        // an entry may have been published as retained
	lowest, highest    uint64      // bounds on the journal numbers
	expiry             queueExpiry // only earliest, latest and isUnordered
}

// segmentBytes is the approximate memory of a segment without its entries.
const segmentBytes = int(unsafe.Sizeof(segment{})) + 8

// packedEntry holds the decoded fields of an entry. It owns its slices.
type packedEntry struct {
	topic, author  []byte
	number, sender uint64
	expires        int64
	stamp          message.NodeTimestamp
	id             uint32
	size, checksum uint32
	flags          byte
}

// The flags in the first byte of an entry.
const (
	packedQoS2 = 1 << iota
	packedRetain
	packedDeferred
	packedPublishedQoS2
	packedPublishedRetain
	packedPublisher // the sender, the topic and the author follow
	packedRare      // the expiry time and the subscription identifier follow
	packedWhole     // nothing follows, because the entry is in segment.whole
)

func flagIf(holds bool, flag byte) byte {
	if holds {
		return flag
	}
	return 0
}

// isPackable reports whether e has an encoding.
func (e *outboundMessage) isPackable() bool {
	return e.isPagedOut() && e.more == nil
}

// wholeBytes returns the approximate memory of an entry that has no encoding.
func wholeBytes(e *outboundMessage) int {
	const messageBytes = int(unsafe.Sizeof(message.Message{}))
	return entryBytes + messageBytes + e.m.Size()
}

// Len returns the number of messages. p may be nil.
func (p *PackedQueue) Len() int {
	if p == nil {
		return 0
	}
	return p.n
}

// Add appends a message that the Journal has stored, and keeps only what a paged-out message needs.
// o.Message may be borrowed.
func (p *PackedQueue) Add(o *SnapshotMessage) {
	m := o.Message
	e := outboundMessage{m: m, more: o.More, number: o.Number, id: o.ID, qos: o.QoS, retain: o.Retain}
	if e.residue = (message.Residue{Size: uint32(m.FullSize()), Checksum: m.Checksum()}); !e.isPackable() {
		e.m, e.residue = m.Stub(nil)
	}
	p.pushBorrowed(&e)
}

// HighestNumber returns the highest journal number that was added, or 0. p may be nil.
func (p *PackedQueue) HighestNumber() uint64 {
	if p.Len() == 0 {
		return 0
	}
	return p.segments[len(p.segments)-1].highest
}

// Numbers yields the journal numbers of the messages, in order. p may be nil.
func (p *PackedQueue) Numbers() iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for i := 0; p != nil && i < len(p.segments); i++ {
			for e := range p.segments[i].view() {
				if !yield(e.number) {
					return
				}
			}
		}
	}
}

// push appends e, and takes over its reference to its message.
func (p *PackedQueue) push(e *outboundMessage) {
	if p.pushBorrowed(e); e.isPackable() {
		e.m.Release()
	}
}

// pushBorrowed is like push, but needs a reference only if e is not packable.
func (p *PackedQueue) pushBorrowed(e *outboundMessage) {
	if len(p.segments) == 0 || p.segments[len(p.segments)-1].last == nil {
		p.segments = append(p.segments, &segment{last: new(packedEntry), lowest: e.number})
		p.memory += segmentBytes
	}
	s := p.segments[len(p.segments)-1]
	s.count(e, 1)
	s.expiry.track(e)
	s.lowest, s.highest = min(s.lowest, e.number), max(s.highest, e.number)
	s.hasRetained = s.hasRetained || e.retain || e.m.Retain
	p.n++
	p.memory -= len(s.data)
	if e.isPackable() {
		s.data = s.last.encode(s.data, e)
	} else {
		s.data, s.whole = append(s.data, packedWhole), append(s.whole, *e)
		p.memory += wholeBytes(e)
	}
	p.memory += len(s.data)
	if s.added++; s.added == segmentEntries {
		s.seal()
	}
}

func (s *segment) count(e *outboundMessage, n int) {
	s.n += n
	s.bytes += n * e.size()
	if e.deferred {
		s.deferred += n
	}
}

func (s *segment) seal() {
	if s.last != nil {
		s.data, s.last = bytes.Clone(s.data), nil
	}
}

// pop removes the oldest entry, and transfers its message reference to the caller. earlier is a
// stub that may fit, or nil.
func (p *PackedQueue) pop(earlier *message.Message) (e outboundMessage) {
	s := p.segments[0]
	p.memory -= len(s.data)
	if s.data[0] == packedWhole {
		e, s.whole[0] = s.whole[0], outboundMessage{}
		s.data, s.whole = s.data[1:], s.whole[1:]
		p.memory -= wholeBytes(&e)
	} else {
		if s.before == nil {
			s.before = new(packedEntry)
		}
		s.data = s.before.decode(s.data)
		e = s.before.unpack(earlier)
	}
	p.memory += len(s.data)
	p.n--
	if s.count(&e, -1); s.n == 0 {
		p.segments[0], p.segments = nil, p.segments[1:]
		p.memory -= segmentBytes
	}
	return e
}

// pushSegment appends the entries of s.
func (p *PackedQueue) pushSegment(s *segment) {
	if n := len(p.segments); n > 0 {
		p.segments[n-1].seal()
	}
	p.segments = append(p.segments, s)
	p.n += s.n
	p.memory += segmentBytes + len(s.data)
	for i := range s.whole {
		p.memory += wholeBytes(&s.whole[i])
	}
}

// takeOver moves the entries of other to the end of p.
func (p *PackedQueue) takeOver(other *PackedQueue) {
	for _, s := range other.segments {
		p.pushSegment(s)
	}
	*other = PackedQueue{}
}

// filter is like queue.filter. It calls visits for each segment in turn, and keeps all entries of
// the segment unseen if that returns false.
func (p *PackedQueue) filter(visits func(*segment) bool, keep func(*outboundMessage) bool) {
	all := p.segments
	*p = PackedQueue{segments: all[:0]}
	for _, s := range all {
		if !visits(s) {
			p.pushSegment(s)
			continue
		}
		var from, kept PackedQueue
		var earlier *message.Message
		for from.pushSegment(s); from.n > 0; {
			e := from.pop(earlier)
			if e.isPagedOut() {
				earlier = e.m
			}
			if keep(&e) {
				kept.push(&e)
			}
		}
		p.takeOver(&kept) // one segment at most, so it overwrites no unvisited element of all
	}
	clear(all[len(p.segments):])
}

// view yields the entries without removing them. An entry and its message are valid only until the
// next one, and must not be changed, kept or released.
func (s *segment) view() iter.Seq[*outboundMessage] {
	return func(yield func(*outboundMessage) bool) {
		var x packedEntry
		if s.before != nil {
			x = *s.before
			x.topic, x.author = bytes.Clone(x.topic), bytes.Clone(x.author)
		}
		var m message.Message
		var decoded outboundMessage
		for data, whole := s.data, s.whole; len(data) > 0; {
			e := &decoded
			if data[0] == packedWhole {
				e, data, whole = &whole[0], data[1:], whole[1:]
			} else {
				data = x.decode(data)
				x.describe(&m)
				decoded = x.entry(&m, message.Residue{})
			}
			if !yield(e) {
				return
			}
		}
	}
}

// encode appends the difference between x and e to dst, and then sets x to e.
func (x *packedEntry) encode(dst []byte, e *outboundMessage) []byte {
	m, expires, stamp := e.m, e.expires(), e.residue.Stamp(e.m)
	flags := flagIf(e.qos == 2, packedQoS2) | flagIf(e.retain, packedRetain) | flagIf(e.deferred, packedDeferred) |
		flagIf(m.QoS == 2, packedPublishedQoS2) | flagIf(m.Retain, packedPublishedRetain) |
		flagIf(m.Sender != x.sender || string(m.Topic) != string(x.topic) || m.Author != string(x.author), packedPublisher) |
		flagIf(expires != x.expires || e.id != x.id, packedRare)
	dst = binary.AppendVarint(append(dst, flags), int64(e.number-x.number))
	dst = binary.AppendVarint(dst, int64(stamp-x.stamp))
	dst = binary.AppendUvarint(dst, uint64(e.residue.Size))
	dst = binary.LittleEndian.AppendUint32(dst, e.residue.Checksum)
	if flags&packedPublisher != 0 {
		dst = binary.AppendUvarint(dst, m.Sender)
		dst = appendEdit(appendEdit(dst, x.topic, m.Topic), x.author, m.Author)
		x.sender, x.topic, x.author = m.Sender, append(x.topic[:0], m.Topic...), append(x.author[:0], m.Author...)
	}
	if flags&packedRare != 0 {
		dst = binary.AppendUvarint(binary.AppendVarint(dst, expires-x.expires), uint64(e.id))
	}
	x.number, x.stamp, x.expires, x.id = e.number, stamp, expires, e.id
	return dst
}

// appendEdit encodes next as the lengths of the prefix and the suffix that it shares with old, and
// the bytes between them.
func appendEdit[T string | []byte](dst, old []byte, next T) []byte {
	prefix, suffix, common := 0, 0, min(len(old), len(next))
	for prefix < common && old[prefix] == next[prefix] {
		prefix++
	}
	for prefix+suffix < common && old[len(old)-1-suffix] == next[len(next)-1-suffix] {
		suffix++
	}
	middle := next[prefix : len(next)-suffix]
	dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(prefix)), uint64(suffix))
	return append(binary.AppendUvarint(dst, uint64(len(middle))), middle...)
}

// entryDecoder reads what this file has encoded in memory, so it checks nothing.
type entryDecoder []byte

func (d *entryDecoder) uvarint() uint64 {
	v, n := binary.Uvarint(*d)
	*d = (*d)[n:]
	return v
}

func (d *entryDecoder) varint() int64 {
	v := d.uvarint()
	return int64(v>>1) ^ -int64(v&1)
}

// edit applies the result of appendEdit to old, in place if it fits.
func (d *entryDecoder) edit(old []byte) []byte {
	prefix, suffix, n := int(d.uvarint()), int(d.uvarint()), int(d.uvarint())
	old = slices.Replace(old, prefix, len(old)-suffix, (*d)[:n]...)
	*d = (*d)[n:]
	return old
}

// decode sets x to the entry that follows it, and returns the rest of data.
func (x *packedEntry) decode(data []byte) []byte {
	x.flags = data[0]
	d := entryDecoder(data[1:])
	x.number += uint64(d.varint())
	x.stamp += message.NodeTimestamp(d.varint())
	x.size = uint32(d.uvarint())
	x.checksum, d = binary.LittleEndian.Uint32(d), d[4:]
	if x.flags&packedPublisher != 0 {
		x.sender = d.uvarint()
		x.topic = d.edit(x.topic)
		x.author = d.edit(x.author)
	}
	if x.flags&packedRare != 0 {
		x.expires += d.varint()
		x.id = uint32(d.uvarint())
	}
	return d
}

// describe sets the fields of m that a stub has. m borrows the topic.
func (x *packedEntry) describe(m *message.Message) {
	m.Topic, m.Expires, m.Sender, m.Stamp = x.topic, x.expires, x.sender, x.stamp
	m.QoS, m.Retain = 1+flagIf(x.flags&packedPublishedQoS2 != 0, 1), x.flags&packedPublishedRetain != 0
	if m.Author != string(x.author) {
		m.Author = string(x.author)
	}
}

func (x *packedEntry) entry(stub *message.Message, r message.Residue) outboundMessage {
	r.Size, r.Checksum = x.size, x.checksum
	return outboundMessage{
		m: stub, residue: r, number: x.number, id: x.id, qos: 1 + x.flags&packedQoS2,
		retain: x.flags&packedRetain != 0, deferred: x.flags&packedDeferred != 0,
	}
}

// unpack returns x as an entry with a reference to a stub. earlier is a stub that may fit, or nil.
func (x *packedEntry) unpack(earlier *message.Message) outboundMessage {
	var m message.Message
	if earlier != nil {
		m.Author = earlier.Author // saves an allocation if it is the same
	}
	x.describe(&m)
	return x.entry(m.Stub(earlier))
}
