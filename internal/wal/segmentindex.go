package wal

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/internal/wire"
)

// A long segment that is full has a file beside it with what a start needs of its records: for each
// group its last hard state, and its entries in one piece, of which only the places are told one by
// one, as memory has them. So a start reads the newest segment alone, and has a step for each group
// in each of the others, however many entries these hold. An index may be missing, torn, of another
// version or of an earlier use of its segment at any time: then the segment itself is read.
// Docs/format-wal.md has the format.
const (
	indexSuffix = ".idx"
	indexMagic  = "MRWALIX2"
	indexHead   = 40
	// indexFrom is the length of the shortest segment that has an index.
	indexFrom = 1 << 20
	// indexPause is how long indexes that a start has missed wait, so as not to slow it.
	indexPause = 10 * time.Second
)

func (s *segment) indexName() string { return strings.TrimSuffix(s.name, segmentSuffix) + indexSuffix }

// recordSpan is a record, or entries of one group and term that follow each other: then the record
// is the first of them. Data of entries and snapshots may be left out.
type recordSpan struct {
	record
	offs  []uint32 // of each record, in units of align
	bytes int64    // what the records take
}

// location is that of the first record.
func (p *recordSpan) location(s *segment) recordLocation {
	return recordLocation{seg: s, off: int64(p.offs[0]) * align, len: p.size}
}

// end is the index behind its last entry.
func (p *recordSpan) end() uint64 { return p.index + uint64(len(p.offs)) }

func (p *recordSpan) append(b []byte) []byte {
	b = append(b, byte(p.kind), p.tag)
	for _, v := range [...]uint64{p.group, p.term, p.index, uint64(p.size), uint64(p.bytes), uint64(len(p.offs))} {
		b = binary.AppendUvarint(b, v)
	}
	for _, off := range p.offs {
		b = binary.LittleEndian.AppendUint32(b, off)
	}
	return append(b, p.payload...)
}

// decode reads what append wrote, into the memory that p has.
func (p *recordSpan) decode(d *wire.Decoder) {
	p.record = record{kind: recordKind(d.Byte()), tag: d.Byte(), group: d.Uvarint(), term: d.Uvarint(), index: d.Uvarint(), size: int(d.Limited(math.MaxInt32))}
	p.bytes = d.Number()
	n := d.Count(4)
	d.Check(n == 1 || n > 1 && p.kind == kindEntry)
	offs := d.Take(4 * uint64(n))
	p.offs = slices.Grow(p.offs[:0], n)[:len(offs)/4]
	for i := range p.offs {
		p.offs[i] = leUint32(offs[4*i:])
	}
	if !p.hasData() {
		p.payload = d.Take(uint64(p.size))
	}
}

// segmentSummary says to a start in few spans what the records of a segment say. Groups know
// nothing of each other, and within one neither do entries and hard states: so entries close up,
// and a hard state takes the place of the one before. Nothing moves past any other record of its
// group.
type segmentSummary struct {
	spans   []*recordSpan
	entries map[uint64]*recordSpan // by group: those that the next one may follow
	states  map[uint64]*recordSpan // by group: the one that the next one may replace
}

func (m *segmentSummary) add(off int64, r *record) {
	p := m.entries[r.group]
	if p == nil || r.kind != kindEntry || r.term != p.term || r.index != p.end() {
		p = m.begin(r)
	}
	p.offs = append(p.offs, uint32(off/align))
	p.bytes += int64(padded(r.size))
}

// begin gives the span for a record that follows none.
func (m *segmentSummary) begin(r *record) *recordSpan {
	p := m.states[r.group]
	if p == nil || r.kind != kindState {
		p = new(recordSpan)
		m.spans = append(m.spans, p)
	}
	*p = recordSpan{record: *r, offs: p.offs[:0]}
	if p.payload = nil; !r.hasData() {
		p.payload = slices.Clone(r.payload)
	}
	switch r.kind {
	case kindEntry:
		m.entries[r.group] = p
	case kindState:
		m.states[r.group] = p
	default:
		delete(m.entries, r.group)
		delete(m.states, r.group)
	}
	return p
}

// writeIndex makes the index of a segment that is full. It is not synced: a torn one is no harm.
func (l *Log) writeIndex(s *segment) error {
	m := segmentSummary{entries: map[uint64]*recordSpan{}, states: map[uint64]*recordSpan{}}
	var v segmentReadBuffer
	if err := v.show(s); err != nil {
		return err
	}
	res, err := segmentScanner{salt: l.salt}.scan(&v, headerPage, func(off int64, r *record) error {
		m.add(off, r)
		return nil
	})
	if err != nil || !res.sealed {
		return err // who reads it will say what is wrong
	}
	b := make([]byte, indexHead)
	for _, p := range m.spans {
		b = p.append(b)
	}
	copy(b, indexMagic)
	binary.LittleEndian.PutUint64(b[8:], s.epoch)
	binary.LittleEndian.PutUint64(b[16:], uint64(res.end))
	binary.LittleEndian.PutUint64(b[24:], uint64(res.records))
	binary.LittleEndian.PutUint64(b[32:], uint64(res.writes))
	b = binary.LittleEndian.AppendUint32(b, crc32.Update(l.salt, castagnoli, b))
	name := path.Join(l.opt.Dir, s.indexName())
	if err := l.opt.FS.Remove(name); err != nil && !errors.Is(err, vfs.ErrNotExist) {
		return err
	}
	f, err := l.opt.FS.Create(name)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(b, 0)
	return errors.Join(err, f.Close())
}

// unindexed gives a segment that is full and has no index; nil: there is none.
func (l *Log) unindexed() *segment {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, list := range [][]*segment{l.mu.hot, l.mu.cold} {
		for _, s := range list {
			full := s != l.mu.active && s != l.mu.coldOpen && s.end.Load() == s.off
			if full && !s.indexed && s.size >= l.opt.indexFrom && !l.scarce.Load() {
				return s
			}
		}
	}
	return nil
}

// indexNext writes the index of one such segment; false: there was none. By the reclaimer, which
// alone gives segments another use. That there is no room for it is no error.
func (l *Log) indexNext() bool {
	s := l.unindexed()
	if s == nil {
		return false
	}
	s.indexed = true // or it was tried
	if err := l.writeIndex(s); err != nil {
		l.opt.Logger.Warn("a segment of the log has no index: the next start will read it whole", "segment", s.name, "error", err)
	}
	return true
}

// indexAll writes the indexes that are missing, since several segments fill while the reclaimer
// copies one. It gives way to whoever waits for the reclaimer.
func (l *Log) indexAll() {
	for l.indexNext() {
		l.mu.Lock()
		awaited := l.mu.closed || l.mu.quota.freed != nil || l.full.Load()
		outrun := len(l.mu.hot) > 2*l.opt.HotSegments // they fill faster than they are indexed
		l.mu.Unlock()
		if awaited || outrun {
			notify(l.useless) // there may be more
			return
		}
	}
}

// distrust has the next start read a segment in which something is damaged: it names the damage,
// and says what can be done.
func (l *Log) distrust(err error) error {
	if err == nil {
		return nil
	}
	if e := (*CorruptError)(nil); errors.As(err, &e) && e.File != "" {
		s := segment{name: e.File}
		_ = l.opt.FS.Remove(path.Join(l.opt.Dir, s.indexName())) // there may be none
	}
	return err
}

// eachSpan calls each for the records of a segment: by its index if it has one, else one by one. p
// is good during the call.
func (r *recovery) eachSpan(s *segment, each func(p *recordSpan) error) (scanResult, error) {
	if err := r.view.show(s); err != nil {
		return scanResult{}, err
	}
	p := &r.span
	spans, res := r.readIndex(s)
	if spans == nil {
		return r.sc.scan(&r.view, headerPage, func(off int64, rec *record) error {
			p.record, p.offs, p.bytes = *rec, append(p.offs[:0], uint32(off/align)), int64(padded(rec.size))
			return each(p)
		})
	}
	s.indexed = true
	for d := (wire.Decoder{Rest: spans}); len(d.Rest) > 0; {
		if p.decode(&d); d.Bad {
			return res, s.corrupt(headerPage, "its index "+s.indexName()+" is none, and can be deleted")
		}
		if err := each(p); err != nil {
			return res, err
		}
	}
	return res, nil
}

// readIndex gives the spans of the index of a segment, good until the next call, and how a scan of
// that would end; nil: there is none that is about what it holds.
func (r *recovery) readIndex(s *segment) (spans []byte, res scanResult) {
	if !r.write { // who checks a log reads it
		return nil, res
	}
	f, err := r.fs.Open(path.Join(r.dir, s.indexName()))
	if err != nil {
		return nil, res
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil || size < indexHead+4 {
		return nil, res
	}
	r.index = slices.Grow(r.index[:0], int(size))
	b := r.index[:size]
	if n, err := f.ReadAt(b, 0); n < len(b) && err != nil {
		return nil, res
	}
	b, sum := b[:size-4], leUint32(b[size-4:])
	if string(b[:8]) != indexMagic || binary.LittleEndian.Uint64(b[8:]) != s.epoch || crc32.Update(r.sc.salt, castagnoli, b) != sum {
		return nil, res
	}
	// The log may have gone on in the segment, on a full disk: then its end is another one.
	res.end = int64(binary.LittleEndian.Uint64(b[16:]))
	last, _, wrong, err := r.view.record(res.end-endSize, r.sc.salt, s.epoch32())
	if err != nil || wrong != sound || last.kind != kindEnd || last.index != uint64(res.end-endSize) {
		return nil, res
	}
	res.sealed, res.next, res.batch = true, last.term, last.batch
	res.records, res.writes = int(binary.LittleEndian.Uint64(b[24:])), int64(binary.LittleEndian.Uint64(b[32:]))
	return b[indexHead:], res
}
