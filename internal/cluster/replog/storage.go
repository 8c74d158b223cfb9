package replog

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// raftStorage implements raft.Storage for one group on top of the shared WAL. It includes all
// entries appended to the WAL, synced or not, because Raft itself tracks which entries are synced.
// Entries stay in memory until they are both synced and applied, and are read from the WAL after
// that. A raftStorage is owned by the worker that is running the group.
type raftStorage struct {
	g     *Group // the group that owns this storage
	log   *wal.Log
	group uint64

	base  wal.CompactionPoint
	last  uint64
	state wal.HardState // the hard state last appended to the WAL
	conf  memberConfig  // the latest applied membership; see Group.applyConfChange

	// lastTerm caches the term of the newest entries: those from index termFrom to the end of the
	// log. It is 0 if unknown.
	lastTerm, termFrom uint64

	recent     []*raftpb.Entry // the newest entries, contiguous and ending at last
	recentSize int             // total data size of recent, in bytes
	// reusable lists the entries from writeDirectly that Raft has never seen, oldest first. Their
	// data returns to the pool when they leave recent.
	reusable          []*raftpb.Entry
	durable           uint64      // entries up to this index are synced
	convert           []wal.Entry // reusable buffer for append
	snapshotRequested bool        // Raft needs a new snapshot to send to a follower
	// sending is true while Raft reads entries only to send them to followers. The Entries method
	// may then return an empty result and read from disk in the background.
	sending bool
	windows []*catchUpWindow // data read for lagging followers; see catchup.go
	readErr error            // set when an entry or snapshot cannot be read; see raftCore
	// unreported is the number of entries at the end of the log that Raft is not yet aware of; see
	// singlereplica.go.
	unreported uint64
	// appliedEarly is the index of the last entry that applyDirectly has applied and Raft has not
	// yet marked as applied. It is 0 if Raft is up to date.
	appliedEarly uint64
	// changed is the index of the newest membership change in the log that is not yet complete. It
	// is 0 if all changes are complete or are included in the snapshot.
	changed uint64
	// voted is true if a new term or vote was appended to the WAL, but no sync has been requested
	// for it yet.
	voted bool
	// redoFrom and redoTo are the first and last index of a range of entries that the state machine
	// has already applied. Raft applies these entries again, only to pick up the membership changes
	// among them. redoFrom is used only at startup.
	redoFrom, redoTo uint64
	// decided is the index of the newest membership change that replay proved to be committed. It
	// can exceed state.Commit.
	decided uint64
	// unwritten is the number of bytes applied since the commit index was last written.
	unwritten        int
	uncompactedBytes int // bytes applied since the log's base last advanced
}

var _ raft.Storage = (*raftStorage)(nil)

// openStorage loads a group's log state and newest snapshot from the WAL. The returned snapshot
// data is valid until the next use of r.
//
// The last argument is the function that reads the snapshot. Pass log.ReadSnapshot, or
// log.SnapshotStart if the state machine's data is not needed.
func openStorage(log *wal.Log, group uint64, r *wal.Reader, snapshot func(*wal.Reader, uint64) (wal.Snapshot, error)) (*raftStorage, snapshotEnvelope, error) {
	info, err := log.Info(group)
	if err != nil {
		return nil, snapshotEnvelope{}, err
	}
	snap, err := snapshot(r, group)
	if errors.Is(err, wal.ErrNoSnapshot) { // every group is created with a snapshot
		err = &wal.CorruptError{What: "the snapshot is missing", Cause: err}
	}
	if err != nil {
		return nil, snapshotEnvelope{}, fmt.Errorf("replog: Raft group %d: %w", group, err)
	}
	env, err := decodeEnvelope(snap.Data)
	if err != nil {
		return nil, snapshotEnvelope{}, fmt.Errorf("replog: Raft group %d: %w", group, err)
	}
	if env.applied < info.Base.Index {
		return nil, snapshotEnvelope{}, fmt.Errorf("replog: Raft group %d: %w: snapshot at index %d is older than the log's compaction point %d", group, wal.ErrCorrupt, env.applied, info.Base.Index)
	}
	s := &raftStorage{log: log, group: group, base: info.Base, last: info.Last, state: info.State, conf: env.conf, durable: info.Last}
	if env.reapplyFrom > 0 {
		s.changed, s.decided, s.redoFrom, s.redoTo = env.reapplyFrom, min(env.reapplyFrom, info.Last), env.reapplyFrom, env.applied
	}
	return s, env, nil
}

// InitialState implements raft.Storage.
func (s *raftStorage) InitialState() (*raftpb.HardState, *raftpb.ConfState, error) {
	hs := &raftpb.HardState{Term: new(s.state.Term), Vote: new(s.state.Vote), Commit: new(s.state.Commit)}
	return hs, proto.Clone(s.conf.state).(*raftpb.ConfState), nil
}

// FirstIndex implements raft.Storage.
func (s *raftStorage) FirstIndex() (uint64, error) { return s.base.Index + 1, nil }

// LastIndex implements raft.Storage.
func (s *raftStorage) LastIndex() (uint64, error) { return s.reported(), nil }

// recentFrom returns the index of the first entry in memory.
func (s *raftStorage) recentFrom() uint64 { return s.last + 1 - uint64(len(s.recent)) }

// Term implements raft.Storage.
func (s *raftStorage) Term(i uint64) (uint64, error) {
	switch from := s.recentFrom(); {
	case i == s.base.Index:
		return s.base.Term, nil
	case i < s.base.Index:
		return 0, raft.ErrCompacted
	case i > s.last:
		return 0, raft.ErrUnavailable
	case s.lastTerm != 0 && i >= s.termFrom:
		return s.lastTerm, nil
	case i >= from:
		return s.recent[i-from].GetTerm(), nil
	}
	t, err := s.log.Term(s.group, i)
	return t, s.translateError(err)
}

// readers pools WAL readers for all groups. With a reader per group, the buffers would dominate the
// memory use of a thousand groups.
var readers = sync.Pool{New: func() any { return new(wal.Reader) }}

// Entries implements raft.Storage. It may return fewer entries than requested.
func (s *raftStorage) Entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	switch {
	case lo <= s.base.Index:
		return nil, raft.ErrCompacted
	case hi > s.last+1:
		return nil, raft.ErrUnavailable
	case lo <= s.appliedEarly:
		return s.placeholders(lo, min(hi, s.appliedEarly+1))
	}
	// Raft may keep the returned entries, so their data must not return to the pool.
	s.reusable = nil
	from := s.recentFrom()
	if lo >= from {
		return limitSize(s.recent[lo-from:hi-from:hi-from], maxSize), nil
	}
	if s.sending {
		return s.entriesToSend(lo, min(hi, from), maxSize), nil
	}
	es, err := readEntries(s.log, s.group, lo, min(hi, from), int(min(maxSize, 4<<20)))
	return es, s.translateError(err)
}

// readEntries reads about maxBytes of entries in the range [lo, hi) from disk, and at least one
// entry.
func readEntries(log *wal.Log, group, lo, hi uint64, maxBytes int) ([]*raftpb.Entry, error) {
	r := readers.Get().(*wal.Reader)
	defer readers.Put(r)
	es, err := log.Read(r, group, lo, hi, maxBytes)
	if err != nil {
		return nil, err
	}
	out := make([]*raftpb.Entry, len(es))
	for i := range es {
		e := &es[i]
		out[i] = &raftpb.Entry{Index: new(e.Index), Term: new(e.Term), Type: new(raftpb.EntryType(e.Tag))}
		if len(e.Data) > 0 {
			out[i].Data = append(make([]byte, 0, len(e.Data)), e.Data...)
		}
	}
	return out, nil
}

// limitSize truncates es to about maxSize bytes, but keeps at least one entry.
func limitSize(es []*raftpb.Entry, maxSize uint64) []*raftpb.Entry {
	size := uint64(0)
	for i, e := range es {
		size += uint64(len(e.GetData()) + 24)
		if size > maxSize && i > 0 {
			return es[:i:i]
		}
	}
	return es
}

// Snapshot implements raft.Storage. The returned metadata carries the index of the log's base (the
// last discarded entry), even if the state machine's snapshot was taken at a later index. Raft
// therefore sends the follower every entry that this replica still stores. The follower stores all
// of these entries, but applies only those that are newer than the state machine's snapshot.
func (s *raftStorage) Snapshot() (*raftpb.Snapshot, error) {
	if s.snapshotRequested {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	snap := s.readSnapshot()
	if snap == nil {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	if snap.Data == nil || snap.Index < s.base.Index {
		s.snapshotRequested = true
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	env, err := decodeEnvelope(snap.Data)
	if err != nil {
		return nil, s.translateError(err)
	}
	data := snap.Data
	if e := s.g.leaving; e != nil && env.reapplyFrom == e.GetIndex() {
		if data, err = s.g.encodeWithOwnRemoval(&env); err != nil {
			return nil, s.translateError(err)
		}
	}
	if env.conf.index < s.conf.index || env.reapplyFrom > 0 {
		s.snapshotRequested = true // the stored snapshot predates the latest membership change
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	return &raftpb.Snapshot{
		Data: data,
		Metadata: &raftpb.SnapshotMetadata{
			Index: new(s.base.Index), Term: new(s.base.Term),
			ConfState: env.conf.state,
		},
	}, nil
}

// translateError maps WAL errors to the errors that Raft expects. Any other error makes Raft panic,
// and is saved in readErr so that raftCore can recover.
func (s *raftStorage) translateError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, wal.ErrCompacted):
		return raft.ErrCompacted
	case errors.Is(err, wal.ErrUnavailable), errors.Is(err, wal.ErrNoGroup):
		return raft.ErrUnavailable
	}
	s.readErr = fmt.Errorf("replog: Raft group %d: %w", s.group, err)
	return s.readErr
}

// append adds es to the in-memory log, replacing any conflicting entries. It returns them in WAL
// form, in a slice that is valid until the next call.
func (s *raftStorage) append(es []*raftpb.Entry) []wal.Entry {
	if first := es[0].GetIndex(); first <= s.last {
		keep := first - min(first, s.recentFrom())
		s.recentSize -= dataSize(s.recent[keep:])
		s.recent, s.reusable = s.recent[:keep:keep], nil
		s.last, s.lastTerm = first-1, 0
		s.durable = min(s.durable, s.last)
	}
	s.recent = append(s.recent, es...)
	s.recentSize += dataSize(es)
	s.last = es[len(es)-1].GetIndex()
	s.convert = s.convert[:0]
	for _, e := range es {
		if e.GetType() != raftpb.EntryNormal {
			s.changed = e.GetIndex()
		}
		if e.GetTerm() != s.lastTerm {
			s.lastTerm, s.termFrom = e.GetTerm(), e.GetIndex()
		}
		s.convert = append(s.convert, wal.Entry{Index: e.GetIndex(), Term: e.GetTerm(), Tag: byte(e.GetType()), Data: e.GetData()})
	}
	return s.convert
}

// markDurable records that the log is synced up to index, unless that entry has since been replaced
// by one of another term.
func (s *raftStorage) markDurable(index, term uint64) {
	if index <= s.last && index > s.durable {
		if t, err := s.Term(index); err == nil && t == term {
			s.durable = index
		}
	}
}

// evictApplied removes synced and applied entries from memory. It retains up to keep bytes of the
// newest entries, which followers may still need.
func (s *raftStorage) evictApplied(applied uint64, keep int) {
	n, left := 0, s.recentSize
	for from, limit := s.recentFrom(), min(applied, s.durable); left > keep && from+uint64(n) <= limit; n++ {
		left -= len(s.recent[n].GetData())
	}
	s.drop(n)
}

// drop removes the oldest n entries from memory.
func (s *raftStorage) drop(n int) {
	s.recentSize -= dataSize(s.recent[:n])
	// Do not clear the dropped elements, because messages in flight may use the same backing array.
	s.recent = s.recent[n:]
	if len(s.recent) == 0 {
		s.recent = nil
	}
	n = 0
	for ; n < len(s.reusable) && s.reusable[n].GetIndex() < s.recentFrom(); n++ {
		putBuffer(s.reusable[n].Data)
	}
	s.reusable = slices.Delete(s.reusable, 0, n)
}

// dataSize returns the total size of the entries' data in bytes.
func dataSize(es []*raftpb.Entry) (bytes int) {
	for _, e := range es {
		bytes += len(e.GetData())
	}
	return bytes
}

// compact advances the log's base (the last discarded entry) to index, which must be in the log.
func (s *raftStorage) compact(index uint64) error {
	t, err := s.Term(index)
	if err != nil {
		return err
	}
	s.base, s.uncompactedBytes = wal.CompactionPoint{Index: index, Term: t}, 0
	if from := s.recentFrom(); from <= index {
		s.drop(int(min(uint64(len(s.recent)), index+1-from)))
	}
	return nil
}

// A new commit index or log base (the last discarded entry) is written to the WAL only after this
// many entries or bytes, because each write costs a WAL record. A stale value is harmless: Raft
// rediscovers the commit index after a restart, and a stale base only delays freeing disk space.
const (
	lazyWriteEntries = 64
	lazyWriteBytes   = 64 << 10
	// commitBytes is the number of applied bytes after which a new commit index is written. It is
	// lower than lazyWriteBytes because a recent commit index speeds up startup: entries known to
	// be committed are replayed in one pass over the WAL, whereas Raft reads the rest one by one
	// during the elections.
	commitBytes = 8 << 10
)

// worthWriting reports whether st differs enough from the stored hard state to justify a WAL
// record. It is used when no Raft response is waiting for st to be written.
func (s *raftStorage) worthWriting(st *wal.HardState) bool {
	return st.Term != s.state.Term || st.Vote != s.state.Vote ||
		st.Commit >= s.state.Commit+lazyWriteEntries || s.unwritten >= commitBytes
}

// worthCompacting reports whether discarding the entries up to index frees enough space to justify
// a WAL record.
func (s *raftStorage) worthCompacting(index uint64) bool {
	return index >= s.base.Index+lazyWriteEntries || s.uncompactedBytes >= lazyWriteBytes
}

// reset discards the log and starts an empty one after base.
func (s *raftStorage) reset(base wal.CompactionPoint) {
	s.base = base
	s.last, s.durable = base.Index, base.Index
	s.recent, s.reusable = nil, nil
	s.recentSize = 0
	s.lastTerm = 0
}
