package wal

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"path"
	"strings"

	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/internal/wire"
)

// A long segment that is full has a file beside it with what a start needs of its records: all but
// the data of entries and snapshots, a few bytes for each record. So a start reads the newest
// segment alone, however long the log is. An index may be missing, torn or of an earlier use of its
// segment at any time: then the segment itself is read. Docs/format-wal.md has the format.
const (
	indexSuffix = ".idx"
	indexMagic  = "MRWALIDX"
	indexHead   = 40
	// indexFrom is the length of the shortest segment that has an index.
	indexFrom = 1 << 20
)

func (s *segment) indexName() string { return strings.TrimSuffix(s.name, segmentSuffix) + indexSuffix }

// nextEntryInGroup is the entry that a group is expected to have next, while a segment's index is
// written or read.
type nextEntryInGroup struct {
	id, term, next uint64
	tag            byte
}

// expects tells whether a record is that entry.
func (g *nextEntryInGroup) expects(r *record) bool {
	return r.kind == kindEntry && r.term == g.term && r.index == g.next && r.tag == g.tag
}

func (g *nextEntryInGroup) follow(r *record) {
	if r.kind == kindEntry {
		g.term, g.next, g.tag = r.term, r.index+1, r.tag
	}
}

// segmentIndexWriter makes the index of a segment.
type segmentIndexWriter struct {
	b       []byte
	groups  []nextEntryInGroup
	numbers map[uint64]int // of the groups, by id
}

func (w *segmentIndexWriter) add(r *record) {
	n, known := w.numbers[r.group]
	if !known {
		n = len(w.groups)
		w.numbers[r.group] = n
		w.groups = append(w.groups, nextEntryInGroup{id: r.group})
	}
	g := &w.groups[n]
	if known && g.expects(r) {
		w.b = binary.AppendUvarint(binary.AppendUvarint(w.b, uint64(n)<<1), uint64(r.size))
		return
	}
	w.b = append(binary.AppendUvarint(w.b, uint64(n)<<1|1), byte(r.kind), r.tag)
	for _, v := range [...]uint64{r.group, r.term, r.index, uint64(r.size)} {
		w.b = binary.AppendUvarint(w.b, v)
	}
	if !r.hasData() {
		w.b = append(w.b, r.payload...)
	}
	g.follow(r)
}

// writeIndex makes the index of a segment that is full. It is not synced: a torn one is no harm.
func (l *Log) writeIndex(s *segment) error {
	w := segmentIndexWriter{b: make([]byte, indexHead), numbers: map[uint64]int{}}
	var v segmentReadBuffer
	if err := v.show(s); err != nil {
		return err
	}
	res, err := segmentScanner{salt: l.salt}.scan(&v, headerPage, func(_ int64, r *record) error {
		w.add(r)
		return nil
	})
	if err != nil || !res.sealed {
		return err // who reads it will say what is wrong
	}
	copy(w.b, indexMagic)
	binary.LittleEndian.PutUint64(w.b[8:], s.epoch)
	binary.LittleEndian.PutUint64(w.b[16:], uint64(res.end))
	binary.LittleEndian.PutUint64(w.b[24:], uint64(res.records))
	binary.LittleEndian.PutUint64(w.b[32:], uint64(res.writes))
	w.b = binary.LittleEndian.AppendUint32(w.b, crc32.Update(l.salt, castagnoli, w.b))
	name := path.Join(l.opt.Dir, s.indexName())
	if err := l.opt.FS.Remove(name); err != nil && !errors.Is(err, vfs.ErrNotExist) {
		return err
	}
	f, err := l.opt.FS.Create(name)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(w.b, 0)
	return errors.Join(err, f.Close())
}

// indexNext writes the index of one segment that is full and has none; false: there was none. By
// the reclaimer, which alone gives segments another use. That there is no room for it is no error.
func (l *Log) indexNext() bool {
	l.mu.Lock()
	var s *segment
	for _, list := range [][]*segment{l.mu.hot, l.mu.cold} {
		for _, c := range list {
			full := c != l.mu.active && c != l.mu.coldOpen && c.end.Load() == c.off
			if s == nil && full && !c.indexed && c.size >= l.opt.indexFrom && !l.scarce.Load() {
				s = c
			}
		}
	}
	l.mu.Unlock()
	if s == nil {
		return false
	}
	s.indexed = true // or it was tried
	if err := l.writeIndex(s); err != nil {
		l.opt.Logger.Warn("a segment of the log has no index: the next start will read it whole", "segment", s.name, "error", err)
	}
	return true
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

// eachRecord calls each for the records of a segment, by its index if it has one.
func (r *recovery) eachRecord(s *segment, each func(off int64, rec *record) error) (scanResult, error) {
	if err := r.view.show(s); err != nil {
		return scanResult{}, err
	}
	if b, res := r.readIndex(s); b != nil {
		s.indexed = true
		return res, r.indexed(b, each)
	}
	return r.sc.scan(&r.view, headerPage, each)
}

// readIndex gives the entries of the index of a segment, and how a scan of that would end; nil:
// there is none that is about what it holds.
func (r *recovery) readIndex(s *segment) (entries []byte, res scanResult) {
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
	b := make([]byte, size)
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

// indexed calls each for the entries of an index.
func (r *recovery) indexed(entries []byte, each func(off int64, rec *record) error) error {
	var groups []nextEntryInGroup
	var rec record
	off := int64(headerPage)
	for d := (wire.Decoder{Rest: entries}); len(d.Rest) > 0; off += int64(padded(rec.size)) {
		head := d.Uvarint()
		n := int(head >> 1)
		if n > len(groups) || n == len(groups) && head&1 == 0 {
			return r.view.seg.corrupt(off, "its index is none")
		}
		if head&1 == 0 {
			g := &groups[n]
			rec = record{kind: kindEntry, tag: g.tag, group: g.id, term: g.term, index: g.next, size: int(d.Uvarint())}
			g.next++
		} else {
			rec = record{kind: recordKind(d.Byte()), tag: d.Byte(), group: d.Uvarint(), term: d.Uvarint(), index: d.Uvarint(), size: int(d.Uvarint())}
			if !rec.hasData() {
				rec.payload = d.Take(uint64(rec.size))
			}
			if n == len(groups) {
				groups = append(groups, nextEntryInGroup{id: rec.group})
			}
			groups[n].follow(&rec)
		}
		if err := each(off, &rec); err != nil {
			return err
		}
	}
	return nil
}
