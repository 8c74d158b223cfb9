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

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/platform/wake"
	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// Each large, full segment has an index file with the information that recovery needs. For each
// group, the file holds the last hard state and the runs of entries with their offsets, in the same
// form as in memory. Recovery therefore scans only the newest segment. For the other segments,
// recovery takes a few steps per group, regardless of the number of entries.
//
// An index file may be missing, torn, of a different version, or left over from an earlier use of
// its segment. In all these cases the segment is scanned instead. docs/internals/format-wal.md
// describes the format.
const (
	indexSuffix = ".idx"
	indexMagic  = "MRWALIX2"
	indexHead   = 40
	// indexFrom is the minimum size of a segment that gets an index file, in bytes.
	indexFrom = 1 << 20
	// indexPause is the delay after Open before missing index files are written, so that writing
	// them does not slow down startup.
	indexPause = 10 * time.Second
)

func (s *segment) indexName() string { return strings.TrimSuffix(s.name, segmentSuffix) + indexSuffix }

// recordSpan is either a single record, or a run of consecutive entries with the same Raft group
// and term. For a run, the embedded record is the first entry. Entry and snapshot payloads may be
// omitted.
type recordSpan struct {
	record
	offs  []uint32 // offset of each record, in units of align
	bytes int64    // total size of the records
}

// location returns the location of the span's first record.
func (r *recordSpan) location(s *segment) recordLocation {
	return recordLocation{seg: s, off: int64(r.offs[0]) * align, len: r.size}
}

// end returns the index after the span's last entry.
func (r *recordSpan) end() uint64 { return r.index + uint64(len(r.offs)) }

func (r *recordSpan) append(b []byte) []byte {
	b = append(b, byte(r.kind), r.tag)
	for _, v := range [...]uint64{r.group, r.term, r.index, uint64(r.size), uint64(r.bytes), uint64(len(r.offs))} {
		b = binary.AppendUvarint(b, v)
	}
	for _, off := range r.offs {
		b = binary.LittleEndian.AppendUint32(b, off)
	}
	return append(b, r.payload...)
}

// decode is the inverse of append. It reuses the span's offset slice.
func (r *recordSpan) decode(d *wire.Decoder) {
	r.record = record{kind: recordKind(d.Byte()), tag: d.Byte(), group: d.Uvarint(), term: d.Uvarint(), index: d.Uvarint(), size: int(d.Limited(math.MaxInt32))}
	r.bytes = d.Number()
	n := d.Count(4)
	d.Check(n == 1 || n > 1 && r.kind == kindEntry)
	offs := d.Take(4 * uint64(n))
	r.offs = slices.Grow(r.offs[:0], n)[:len(offs)/4]
	for i := range r.offs {
		r.offs[i] = leUint32(offs[4*i:])
	}
	if !r.hasData() {
		r.payload = d.Take(uint64(r.size))
	}
}

// segmentSummary condenses the records of a segment into a few spans. Recovery builds the same
// state from the spans as it would from the records.
//
// Records of different Raft groups can be reordered without changing the recovered state. The same
// is true for a group's hard states relative to its entries. The summary can therefore merge a
// group's consecutive entries into one span, and replace the group's previous hard state with a
// newer one. Records are never merged or replaced across a record of any other kind from the same
// group.
type segmentSummary struct {
	spans   []*recordSpan
	entries map[uint64]*recordSpan // by group ID: the span that the next entry may extend
	states  map[uint64]*recordSpan // by group ID: the span that the next hard state may replace
}

func (s *segmentSummary) add(off int64, r *record) {
	p := s.entries[r.group]
	if p == nil || r.kind != kindEntry || r.term != p.term || r.index != p.end() {
		p = s.startSpan(r)
	}
	p.offs = append(p.offs, uint32(off/align))
	p.bytes += int64(padded(r.size))
}

// startSpan returns the span for a record that cannot be merged with the preceding entries.
func (s *segmentSummary) startSpan(r *record) *recordSpan {
	p := s.states[r.group]
	if p == nil || r.kind != kindState {
		p = new(recordSpan)
		s.spans = append(s.spans, p)
	}
	*p = recordSpan{record: *r, offs: p.offs[:0]}
	p.payload = nil
	if !r.hasData() {
		p.payload = slices.Clone(r.payload)
	}
	switch r.kind {
	case kindEntry:
		s.entries[r.group] = p
	case kindState:
		s.states[r.group] = p
	default:
		delete(s.entries, r.group)
		delete(s.states, r.group)
	}
	return p
}

// writeIndex writes the index file of a full segment. It does not sync the file, because recovery
// ignores a torn index.
func (l *Log) writeIndex(s *segment) error {
	m := segmentSummary{entries: map[uint64]*recordSpan{}, states: map[uint64]*recordSpan{}}
	var v segmentReadBuffer
	if err := v.setSegment(s); err != nil {
		return err
	}
	res, err := segmentScanner{salt: l.salt}.scan(&v, headerPage, func(off int64, r *record) error {
		m.add(off, r)
		return nil
	})
	if err != nil || !res.sealed {
		if err == nil && res.end < s.end.Load() {
			err = s.corrupt(res.end, string(res.fault))
		}
		return l.recordDamage(err)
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

// findUnindexed returns a full segment that needs an index file, or nil if there is none.
func (l *Log) findUnindexed() *segment {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, list := range [][]*segment{l.mu.hot, l.mu.cold} {
		for _, s := range list {
			full := s != l.mu.active && s != l.mu.coldOpen && s.end.Load() == s.off
			if full && !s.indexed && s.size >= l.opt.indexFrom && !l.spaceCritical.Load() {
				return s
			}
		}
	}
	return nil
}

// indexNext writes the index file for one segment, and reports whether any segment needed one.
// Write errors, such as a full disk, are only logged. It must be called by the reclaimer, which is
// the only goroutine that frees segments for reuse.
func (l *Log) indexNext() bool {
	s := l.findUnindexed()
	if s == nil {
		return false
	}
	s.indexed = true // do not retry after a failure
	if err := l.writeIndex(s); err != nil {
		l.opt.Logger.Warn("failed to write a log segment index, the next startup will scan the whole segment", "segment", s.name, "error", err)
	}
	return true
}

// indexAll writes all missing index files. There can be several, because more segments can fill up
// while the reclaimer is copying one. indexAll returns early if reclaiming is more urgent.
func (l *Log) indexAll() {
	for l.indexNext() {
		l.mu.Lock()
		awaited := l.mu.closed || l.mu.quota.freed != nil || l.full.Load()
		// outrun is true if segments fill up faster than they are indexed.
		outrun := len(l.mu.hot) > 2*l.opt.HotSegments
		l.mu.Unlock()
		if awaited || outrun {
			wake.Signal(l.reclaimWanted) // continue after the next reclaim pass
			return
		}
	}
}

// handleReadError records the damage if err is a CorruptError, and returns err. Unless the log is
// repairable, it also deletes the segment's index file. The next startup then scans the segment,
// and reports the damage and how to recover.
func (l *Log) handleReadError(err error) error {
	if err == nil || l.IsRepairable(l.recordDamage(err)) {
		return err
	}
	if e, ok := errors.AsType[*CorruptError](err); ok && e.File != "" {
		s := segment{name: e.File}
		_ = l.opt.FS.Remove(path.Join(l.opt.Dir, s.indexName())) // the index file may not exist
	}
	return err
}

// eachSpan calls the callback for every span in a segment's index file. If there is no usable index
// file, it calls the callback for every record of the segment instead. The span p is valid only
// during the call.
func (r *recovery) eachSpan(s *segment, each func(p *recordSpan) error) (scanResult, error) {
	if err := r.view.setSegment(s); err != nil {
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
		p.decode(&d)
		if d.Bad {
			return res, s.corrupt(headerPage, "index file "+s.indexName()+" is invalid and can be deleted")
		}
		if err := each(p); err != nil {
			return res, err
		}
	}
	return res, nil
}

// readIndex reads a segment's index file. It returns the encoded spans, and the scanResult that
// scanning the segment would produce. The spans are valid until the next call. They are nil if
// there is no index file that matches the segment's contents.
func (r *recovery) readIndex(s *segment) (spans []byte, res scanResult) {
	if !r.write { // Check always scans the segment itself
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
	// On a full disk, the log may have appended to the segment after it was indexed. Verify that
	// the End record is still in the same place.
	res.end = int64(binary.LittleEndian.Uint64(b[16:]))
	last, _, failure, err := r.view.record(res.end-endSize, r.sc.salt, s.epoch32())
	if err != nil || failure != decodeOK || last.kind != kindEnd || last.index != uint64(res.end-endSize) {
		return nil, res
	}
	res.sealed = true
	res.next = last.term
	res.batch = last.batch
	res.records, res.writes = int(binary.LittleEndian.Uint64(b[24:])), int64(binary.LittleEndian.Uint64(b[32:]))
	return b[indexHead:], res
}
