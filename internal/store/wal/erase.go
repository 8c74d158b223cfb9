package wal

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"time"
)

// Erasing data.
//
// An entry can exist several times in the log's files: as the live record, as an older record from
// which the reclaimer copied the entry, and as a leftover in a free or reused segment. An Erasure
// removes parts of one group's entries from all of these places. It never overwrites a valid
// record, and works as follows:
//
//   - If a segment has a record to redact, its live data is moved out and the segment is freed, as
//     for a damaged segment. The reclaimer passes each entry that it copies through the group's
//     Redactor. After a crash, recovery can use either version of the entry.
//   - Free segments, and the space after the last record of a segment, are overwritten with zeros.

// Redactor overwrites the parts of an entry's data that must be erased, and reports whether it
// changed anything. The redacted entry must have the same effect on the group's state machine as
// the original, because replicas redact at different times. A Redactor must be idempotent and safe
// for concurrent use.
type Redactor func(tag byte, data []byte) bool

// groupRedactor is a Redactor with the Raft group that it applies to.
type groupRedactor struct {
	group  uint64
	redact Redactor
}

// apply redacts an entry of the given group, and reports whether it changed. r may be nil.
func (r *groupRedactor) apply(group uint64, tag byte, data []byte) bool {
	return r != nil && r.group == group && r.redact(tag, data)
}

// Redact applies the Redactor of the latest Erasure to an entry that was read from the log. The
// resulting entry is the same whether or not the Erasure has already redacted it on disk.
func (l *Log) Redact(group uint64, e *Entry) { l.redactor.Load().apply(group, e.Tag, e.Data) }

// Erasure is the progress of erasing data from the log's files. It is not safe for concurrent use.
type Erasure struct {
	log      *Log
	redactor *groupRedactor
	// checked maps a segment's epoch to an offset in that segment. The records before that offset
	// are known to need no redaction.
	checked map[uint64]int64
}

// NewErasure sets the Redactor of the given Raft group, and returns an Erasure that applies it to
// the log's files. The result replaces any earlier Erasure, which must no longer be used.
func (l *Log) NewErasure(group uint64, redact Redactor) *Erasure {
	e := &Erasure{log: l, redactor: &groupRedactor{group, redact}, checked: map[uint64]int64{}}
	l.redactor.Store(e.redactor)
	return e
}

// erasureRounds limits how many times Erasure.Run visits each segment. Run needs one round to
// replace the active segment, one to replace the prepared segment that follows it, and a final
// round to confirm that nothing is left to erase.
const erasureRounds = 8

// Run erases the data from all records that were appended before the call. It reads the whole log
// the first time, and afterwards only new records. It returns false if some data cannot be erased
// yet, because the disk is low on space, a backup is running or a segment is damaged. The caller
// must then repeat the call later.
func (e *Erasure) Run(ctx context.Context) (done bool, err error) {
	l := e.log
	l.erasing.Store(true)
	defer l.erasing.Store(false)
	for round := 0; round < erasureRounds && !done; round++ {
		if err := l.sync(); err != nil {
			return false, err
		}
		var segments []*segment
		segments, done = l.listAllSegments()
		for _, s := range segments {
			err := l.runOnReclaimer(func() error {
				clean, err := e.visit(s)
				done = done && clean
				return err
			})
			if err != nil || ctx.Err() != nil {
				return false, errors.Join(err, context.Cause(ctx))
			}
		}
	}
	return done, nil
}

// listAllSegments returns the free segments followed by all others. If the next hot segment is
// still being prepared, listAllSegments waits for it for up to about a second. It returns false if
// that segment is still missing from the list.
func (l *Log) listAllSegments() (list []*segment, complete bool) {
	for range 100 {
		l.mu.Lock()
		list, complete = slices.Concat(l.mu.free, l.mu.cold, l.mu.hot), l.mu.next != nil
		if complete {
			list = append(list, l.mu.next)
		}
		l.mu.Unlock()
		if complete || l.opt.Manual {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	return list, complete
}

// visit takes the next step to erase the data in s, and reports whether s is now free of that data.
// It runs on the reclaimer's goroutine.
func (e *Erasure) visit(s *segment) (clean bool, err error) {
	l := e.log
	l.mu.Lock()
	free := slices.Contains(l.mu.free, s) && s.refs.Load() == 0
	if free {
		s.refs.Add(1) // prevents its reuse
		defer s.refs.Add(-1)
	}
	used := slices.Contains(l.mu.hot, s) || slices.Contains(l.mu.cold, s)
	// Only the writer may write to the unused part of the active segment or of the next segment, so
	// visit cannot zero that part. If it may hold old data, rotate early so that the writer moves
	// on.
	writable := s == l.mu.active || s == l.mu.next
	if writable && !s.wiped.Load() {
		l.rotateEarly()
	}
	var end int64
	if used {
		end = s.off
	}
	l.mu.Unlock()
	switch {
	case free:
		return true, s.wipe(headerPage)
	case !used:
		return s.wiped.Load(), nil
	case s.damage.Load() != nil:
		return false, nil
	}
	affected, err := e.findAffected(s)
	switch {
	case err != nil:
		_ = l.recordDamage(err) // the repair replaces the segment, or the log's owner stops
		return false, nil
	case affected:
		return false, l.evacuateNow(s)
	case writable || s.end.Load() < end:
		return s.wiped.Load(), nil
	}
	return true, s.wipe(max(end, s.end.Load()))
}

// findAffected reports whether s has a record that needs redaction. Any error is a CorruptError.
func (e *Erasure) findAffected(s *segment) (bool, error) {
	var v segmentReadBuffer
	if err := v.setSegment(s); err != nil {
		return false, s.unreadable(0, err)
	}
	off := max(e.checked[s.epoch], headerPage)
	defer func() { e.checked[s.epoch] = off }()
	for end := s.end.Load(); off < end; {
		r, n, fault, err := v.record(off, e.log.salt, s.epoch32())
		switch {
		case err != nil:
			return false, err
		case fault != decodeOK:
			return false, s.corrupt(off, string(fault))
		case r.isEntry() && e.redactor.apply(r.group, r.tag, r.payload):
			return true, nil
		}
		off += int64(n)
	}
	return false, nil
}

// rotateEarly ends the active segment before it is full, if that is possible. l.mu must be held.
func (l *Log) rotateEarly() {
	if l.mu.next != nil && !l.Full() && l.checkOpen() == nil {
		l.mu.began = time.Time{} // this rotation is not due to load, so do not grow segments
		l.rotate()
	}
}

// evacuateNow tries to move the live data out of s and to free it.
func (l *Log) evacuateNow(s *segment) error {
	l.mu.Lock()
	if s == l.mu.active {
		l.rotateEarly()
	}
	l.mu.Unlock()
	if err := l.startEvacuation(s); err != nil {
		return err
	}
	return l.reclaimSegments()
}

// wipe overwrites the segment with zeros from offset off to the end, unless the segment is known to
// hold no data from an earlier use. It skips ranges that are zero already.
func (s *segment) wipe(off int64) error {
	if s.wiped.Load() {
		return nil
	}
	b := make([]byte, min(s.size, int64(len(zeros))))
	for ; off < s.size; off += int64(len(b)) {
		b = b[:min(int64(len(b)), s.size-off)]
		if _, err := s.file.ReadAt(b, off); err == nil && bytes.Equal(b, zeros[:len(b)]) {
			continue
		}
		if err := s.overwrite(zeros[:len(b)], off); err != nil {
			return err
		}
	}
	s.wiped.Store(true)
	return nil
}

// redactingReader reads the records of a segment and redacts them.
type redactingReader struct {
	segment  backupSegment
	salt     uint32
	redactor *groupRedactor
	view     segmentReadBuffer
	off      int64  // offset of the next record
	rest     []byte // unread part of the current record
	buf      []byte
}

// Read implements io.Reader. It returns an error at a damaged record, because such a record cannot
// be redacted.
func (r *redactingReader) Read(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		if len(r.rest) == 0 {
			err = r.next()
		}
		k := copy(p[n:], r.rest)
		n, r.rest = n+k, r.rest[k:]
	}
	return n, err
}

// next loads the next record into rest.
func (r *redactingReader) next() error {
	s := r.segment
	if r.off >= s.end {
		return io.EOF
	}
	if r.off == headerPage {
		if err := r.view.setSegment(s.segment); err != nil {
			return err
		}
	}
	rec, n, fault, err := r.view.record(r.off, r.salt, s.epoch32())
	if err != nil {
		return err
	}
	if fault != decodeOK {
		return s.corrupt(r.off, string(fault))
	}
	if rec.isEntry() {
		r.redactor.apply(rec.group, rec.tag, rec.payload)
	}
	r.buf = appendRecord(r.buf[:0], r.salt, &rec)
	r.rest, r.off = r.buf, r.off+int64(n)
	return nil
}
