package wal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// Damage in an open log.
//
// A read or a scrub that finds damage marks the segment. The mark is removed in one of two cases:
//
//   - RepairEntry has rewritten the damaged entries, and the whole segment is valid again.
//   - All live entries and snapshots in the segment are readable, and the reclaimer evacuates the
//     segment: it copies the live data elsewhere, rewrites the segment's hard states and compaction
//     points from memory, and deletes the segment.
//
// No state is lost in either case, so a replica's votes and acknowledgements remain valid.

// DamagedRecord identifies live data that cannot be read.
type DamagedRecord struct {
	Group, Index uint64
	Term         uint64 // 0 for a snapshot
	Snapshot     bool
}

// maxDamagedRecords limits the entries that ResolveDamage lists for one group and segment.
const maxDamagedRecords = 256

// recordDamage marks the segment that err refers to, if err is a CorruptError. It returns err.
func (l *Log) recordDamage(err error) error {
	damage, ok := errors.AsType[*CorruptError](err)
	if !ok {
		return err
	}
	for _, s := range l.listUsedSegments() {
		if s.name != damage.File {
			continue
		}
		s.evacuating.Store(false)
		if s.damage.CompareAndSwap(nil, damage) {
			l.opt.Logger.Error("write-ahead log segment is damaged", "segment", s.name, "offset", damage.Offset, "error", damage.What)
			wake.Signal(l.damageFound)
		}
	}
	return err
}

// IsRepairable reports whether err is damage that the log's owner will try to repair, so that the
// failed read should be retried later. See Options.Repairable.
func (l *Log) IsRepairable(err error) bool { return l.opt.Repairable && errors.Is(err, ErrCorrupt) }

// DamageFound returns a channel that is signaled when a segment is found to be damaged. It supports
// only one receiver.
func (l *Log) DamageFound() <-chan struct{} { return l.damageFound }

// ListDamage returns one CorruptError for each segment that is known to be damaged.
func (l *Log) ListDamage() (list []error) {
	for _, s := range l.listUsedSegments() {
		if damage := s.damage.Load(); damage != nil {
			list = append(list, damage)
		}
	}
	return list
}

// ResolveDamage reads the damaged segments again, and replaces those whose live data is intact. It
// returns the live data that is unreadable. The caller must repair or drop that data, and repeat
// the call until ListDamage is empty. An error means that the log is closed or has failed.
func (l *Log) ResolveDamage() (unreadable []DamagedRecord, err error) {
	err = l.runOnReclaimer(func() error {
		if err := l.sync(); err != nil { // snapshots and bases take effect once they are on disk
			return err
		}
		var view segmentReadBuffer
		for _, s := range l.listUsedSegments() {
			if s.damage.Load() == nil {
				continue
			}
			if list := l.findUnreadable(s); len(list) > 0 {
				unreadable = append(unreadable, list...)
			} else if _, damage := l.verifyRange(&view, s, 0, s.end.Load()); damage == nil {
				s.damage.Store(nil)
				s.indexed = false // the damage may have prevented an index file
			} else if err := l.startEvacuation(s); err != nil {
				return err
			}
		}
		wake.Signal(l.reclaimWanted) // writes missing index files
		return l.reclaimSegments()
	})
	return unreadable, err
}

// findUnreadable reads all live entries and snapshots in s, and lists the damaged ones.
func (l *Log) findUnreadable(s *segment) (list []DamagedRecord) {
	var r Reader
	usage, _ := l.segmentUsage(s)
	for _, u := range usage {
		runs, _ := u.g.cloneRuns(s)
		limit := len(list) + maxDamagedRecords
		for i := range runs {
			run := &runs[i]
			for index := run.first; index < run.end() && len(list) < limit; index += uint64(max(1, len(r.entries))) {
				// Read as many entries as possible at once. If that read fails and yields no
				// entries, the cause may be an I/O error at a later entry. Retry with only the
				// entry at index to find out whether this entry is itself unreadable.
				if l.readRun(&r, u.g.id, run, index, run.end()) != nil && len(r.entries) == 0 && l.readRun(&r, u.g.id, run, index, index+1) != nil {
					list = append(list, DamagedRecord{Group: u.g.id, Index: index, Term: run.termAt(index)})
				}
			}
		}
		if u.hasSnapshot {
			snap, _ := u.g.pinSnapshot()
			if _, err := r.readSnapshot(l.salt, u.g.id, snap); err != nil {
				list = append(list, DamagedRecord{Group: u.g.id, Index: snap.index, Snapshot: true})
			}
			snap.unpin()
		}
	}
	return list
}

// startEvacuation makes the reclaimer move the live data out of s and then delete s. It does
// nothing while the disk is low on space or a snapshot is half written.
func (l *Log) startEvacuation(s *segment) error {
	l.mu.Lock()
	if s == l.mu.active && l.mu.next != nil && !l.Full() && l.checkOpen() == nil {
		l.rotate()
	}
	if s == l.mu.coldOpen {
		l.closeCold()
	}
	active := s == l.mu.active
	l.mu.Unlock()
	if active || l.Full() {
		return nil
	}
	err := l.sync() // afterwards, the index lists all records of s
	s.evacuating.Store(err == nil && !slices.ContainsFunc(l.allGroups(), (*groupLog).isWritingSnapshot))
	return err
}

func (g *groupLog) isWritingSnapshot() bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return len(g.mu.partial.parts) > 0
}

func (s *segment) isEvacuating() bool { return s.evacuating.Load() }

// isAwaitingRepair reports whether s is damaged and may hold unreadable live data. The reclaimer
// cannot copy such a segment.
func (s *segment) isAwaitingRepair() bool { return s.damage.Load() != nil && !s.isEvacuating() }

// RepairEntry overwrites a damaged entry with a copy from another replica, and syncs it. It does
// nothing if the entry is readable or was dropped. It returns an error if the copy does not match
// the stored entry. If the write fails, the log stops with a CorruptError.
//
// Only the damaged record is written, so an interrupted repair cannot damage anything else.
func (l *Log) RepairEntry(group uint64, e *Entry) error {
	g := l.lookup(group)
	if g == nil {
		return nil
	}
	var mismatch error
	err := l.runOnReclaimer(func() error {
		var r Reader
		run, found := g.findEntry(e.Index)
		if !found || l.readRun(&r, group, &run, e.Index, e.Index+1) == nil {
			return nil
		}
		s, off := run.seg, run.offset(e.Index)
		l.Redact(group, e)
		b := l.rebuildRecord(s, off, group, e)
		if b == nil || run.term != e.Term {
			mismatch = fmt.Errorf("wal: the copy of entry %d of Raft group %d does not match the damaged record", e.Index, group)
			return nil
		}
		if err := s.overwrite(b, off); err != nil {
			return s.corrupt(off, "cannot be repaired: "+err.Error())
		}
		return l.readRun(&r, group, &run, e.Index, e.Index+1)
	})
	return errors.Join(err, mismatch)
}

// findEntry returns a run that consists of the entry at index.
func (g *groupLog) findEntry(index uint64) (run entryRun, found bool) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	if n := g.mu.find(index); n < len(g.mu.runs) {
		return g.mu.runs[n].slice(index, index+1), true
	}
	return run, false
}

// rebuildRecord returns a replacement for the damaged record at offset off. The replacement
// contains the entry e. Header fields that cannot be derived from e, such as the batch number, are
// copied from the damaged record. rebuildRecord returns nil if the damaged record evidently held
// different data.
func (l *Log) rebuildRecord(s *segment, off int64, group uint64, e *Entry) []byte {
	old := make([]byte, padded(len(e.Data)))
	if off+int64(len(old)) > s.end.Load() {
		return nil
	}
	_, _ = s.file.ReadAt(old, off) // unreadable bytes stay zero, which counts as damage
	rec := record{
		kind: kindEntry, tag: e.Tag, first: old[14]&firstOfBatch != 0, batch: binary.LittleEndian.Uint16(old[12:]),
		epoch: s.epoch32(), group: group, term: e.Term, index: e.Index, payload: e.Data,
	}
	// Keep the record kind. If a kindCarry record were rewritten as kindEntry, recovery would drop
	// the group's later entries.
	if s.isCarry(off) {
		rec.kind = kindCarry
	}
	b := appendRecord(nil, l.salt, &rec)
	sameChecksum, samePayload := bytes.Equal(old[:4], b[:4]), bytes.Equal(old[recordHeader:], b[recordHeader:])
	// Replicas redact entries at different times, so e may differ from the stored entry in its
	// contents, but not in its length. If the group has a Redactor, an equal length therefore
	// counts as a match.
	r := l.redactor.Load()
	redacted := r != nil && r.group == group && bytes.Equal(old[4:8], b[4:8])
	if headerIntact := bytes.Equal(old[8:recordHeader], b[8:recordHeader]); headerIntact && !sameChecksum && !samePayload && !redacted {
		return nil
	}
	return b
}

// addCarry marks the records at offs as kindCarry records. The offsets are in units of align bytes.
func (s *segment) addCarry(offs ...uint32) {
	s.carries.Lock()
	defer s.carries.Unlock()
	s.carries.offs = append(s.carries.offs, offs...)
}

// isCarry reports whether the record at the given byte offset is a carry record.
func (s *segment) isCarry(off int64) bool {
	s.carries.Lock()
	defer s.carries.Unlock()
	return slices.Contains(s.carries.offs, uint32(off/align))
}
