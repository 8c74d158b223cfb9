package replog

import (
	"errors"
	"fmt"
	"sync"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/millrace-mq/millrace/internal/wal"
)

// raftStorage is what raft sees of the log of a group. It shows everything that was
// handed to the log, on disk or not: raft itself knows what is stable. The
// entries that are not on disk and applied are kept in memory, the others are
// read from the log. It belongs to the worker that runs the group.
type raftStorage struct {
	g     *Group // whose it is
	log   *wal.Log
	group uint64

	base  wal.CompactionPoint
	last  uint64
	state wal.HardState // as handed to the log
	conf  memberConfig  // the newest members that are known; see Group.applyConfChange

	// the term of the last entry, which those from termFrom on have too; 0: that is not known
	lastTerm, termFrom uint64

	recent  []*raftpb.Entry  // the newest entries, without holes up to last
	held    int              // bytes of data in them
	durable uint64           // entries up to here are on disk
	convert []wal.Entry      // for reuse
	asked   bool             // a snapshot was asked for and is not there yet
	sending bool             // raft reads only to send what it gets, and need not get anything
	windows []*catchUpWindow // read for followers that lack much; see catchup.go
	unread  error            // why an entry or a snapshot could not be read; see raftCore
	// how many of the newest entries raft does not know of; see singlereplica.go
	unreported   uint64
	appliedEarly uint64 // entries up to here were applied before raft wanted it; 0 none
	// the newest change of members in the log, if it is newer than the snapshot
	changed uint64
	voted   bool // a term or vote was handed to the log, and nobody waits for it
	// redoFrom, at the start, and redoTo: raft applies the log again there, for the members only.
	redoFrom, redoTo uint64
	decided          uint64 // found at the start: a change that is committed, whatever state says
	// unwritten is how much was applied since a commit index was written.
	unwritten int
	unbased   int // and since the base moved
}

var _ raft.Storage = (*raftStorage)(nil)

// openStorage finds out what the log has of a group. snapshot is log.ReadSnapshot or, where the
// machine's state is not wanted, log.SnapshotStart. That state is good until the next use of r.
func openStorage(log *wal.Log, group uint64, r *wal.Reader, snapshot func(*wal.Reader, uint64) (wal.Snapshot, error)) (*raftStorage, snapshotEnvelope, error) {
	info, err := log.Info(group)
	if err != nil {
		return nil, snapshotEnvelope{}, err
	}
	snap, err := snapshot(r, group)
	if err != nil {
		return nil, snapshotEnvelope{}, fmt.Errorf("replog: group %d: %w", group, err)
	}
	env, err := decodeEnvelope(snap.Data)
	if err != nil {
		return nil, snapshotEnvelope{}, fmt.Errorf("group %d: %w", group, err)
	}
	if env.applied < info.Base.Index {
		return nil, snapshotEnvelope{}, fmt.Errorf("replog: group %d: snapshot of %d does not reach the base %d", group, env.applied, info.Base.Index)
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

// recentFrom is the index of the first entry in memory.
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
	return t, s.translate(err)
}

// readers are for reading entries back, of any group: buffers of their own would be the larger part
// of what a thousand groups take.
var readers = sync.Pool{New: func() any { return new(wal.Reader) }}

// Entries implements raft.Storage. It may give fewer than asked for.
func (s *raftStorage) Entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	switch {
	case lo <= s.base.Index:
		return nil, raft.ErrCompacted
	case hi > s.last+1:
		return nil, raft.ErrUnavailable
	case lo <= s.appliedEarly:
		return s.blanks(lo, min(hi, s.appliedEarly+1))
	}
	from := s.recentFrom()
	if lo >= from {
		return limitSize(s.recent[lo-from:hi-from:hi-from], maxSize), nil
	}
	if s.sending {
		return s.toSend(lo, min(hi, from), maxSize), nil
	}
	es, err := readEntries(s.log, s.group, lo, min(hi, from), int(min(maxSize, 4<<20)))
	return es, s.translate(err)
}

// readEntries reads entries from the disk, as many as have about maxBytes, at least one.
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

// limitSize cuts a list of entries to a size, but leaves at least one.
func limitSize(es []*raftpb.Entry, maxSize uint64) []*raftpb.Entry {
	size := uint64(0)
	for i, e := range es {
		if size += uint64(len(e.GetData()) + 24); size > maxSize && i > 0 {
			return es[:i:i]
		}
	}
	return es
}

// Snapshot implements raft.Storage. What a follower gets is the state of the
// machine at a later index than raft is told: the log from the base on comes
// after it, and the machine passes over the entries that its state contains.
func (s *raftStorage) Snapshot() (*raftpb.Snapshot, error) {
	if s.asked {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	snap := s.readSnapshot()
	if snap == nil {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	if snap.Data == nil || snap.Index < s.base.Index {
		s.asked = true
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	env, err := decodeEnvelope(snap.Data)
	if err != nil {
		return nil, s.translate(err)
	}
	data := snap.Data
	if e := s.g.leaving; e != nil && env.reapplyFrom == e.GetIndex() {
		if data, err = s.g.withoutMe(&env); err != nil {
			return nil, s.translate(err)
		}
	}
	if env.conf.index < s.conf.index || env.reapplyFrom > 0 {
		s.asked = true // it does not know the replica that joins, or the newest members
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

// translate gives raft the errors that it knows. It panics on all others, which
// are kept for core.
func (s *raftStorage) translate(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, wal.ErrCompacted):
		return raft.ErrCompacted
	case errors.Is(err, wal.ErrUnavailable), errors.Is(err, wal.ErrNoGroup):
		return raft.ErrUnavailable
	}
	s.unread = fmt.Errorf("group %d: %w", s.group, err)
	return s.unread
}

// append takes entries over and gives them as the log wants them, good until
// the next call.
func (s *raftStorage) append(es []*raftpb.Entry) []wal.Entry {
	if first := es[0].GetIndex(); first <= s.last {
		keep := first - min(first, s.recentFrom())
		s.held -= dataOf(s.recent[keep:])
		s.recent = s.recent[:keep:keep]
		s.last, s.lastTerm = first-1, 0
		s.durable = min(s.durable, s.last)
	}
	s.recent = append(s.recent, es...)
	s.held += dataOf(es)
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

// stable notes that everything up to an entry is on disk, if that is still the
// entry with this index.
func (s *raftStorage) stable(index, term uint64) {
	if index <= s.last && index > s.durable {
		if t, err := s.Term(index); err == nil && t == term {
			s.durable = index
		}
	}
}

// forget lets go of entries in memory that are on disk and applied, but for the
// newest of up to keep bytes, which followers may still ask for.
func (s *raftStorage) forget(applied uint64, keep int) {
	n, left := 0, s.held
	for from, limit := s.recentFrom(), min(applied, s.durable); left > keep && from+uint64(n) <= limit; n++ {
		left -= len(s.recent[n].GetData())
	}
	s.drop(n)
}

// drop lets go of the oldest n entries in memory.
func (s *raftStorage) drop(n int) {
	s.held -= dataOf(s.recent[:n])
	// Not cleared: messages on their way may refer to the array.
	if s.recent = s.recent[n:]; len(s.recent) == 0 {
		s.recent = nil
	}
}

// dataOf is how many bytes of data entries have.
func dataOf(es []*raftpb.Entry) (bytes int) {
	for _, e := range es {
		bytes += len(e.GetData())
	}
	return bytes
}

// compact moves the base up to an index that is in the log.
func (s *raftStorage) compact(index uint64) error {
	t, err := s.Term(index)
	if err != nil {
		return err
	}
	s.base, s.unbased = wal.CompactionPoint{Index: index, Term: t}, 0
	if from := s.recentFrom(); from <= index {
		s.drop(int(min(uint64(len(s.recent)), index+1-from)))
	}
	return nil
}

// A commit index or a base alone is written only now and then: each costs a
// record, and the newest matters little. A restart finds out how far the log is
// committed, and a base only gives room back.
const (
	worthEntries = 64
	worthBytes   = 64 << 10
	// commitBytes is less, since a start applies what is known to be committed with one pass over
	// the log, and has raft read each of the other entries by itself while the groups elect.
	commitBytes = 8 << 10
)

// worthWriting tells whether a hard state that nobody waits for says enough.
func (s *raftStorage) worthWriting(st *wal.HardState) bool {
	return st.Term != s.state.Term || st.Vote != s.state.Vote ||
		st.Commit >= s.state.Commit+worthEntries || s.unwritten >= commitBytes
}

// worthCompacting tells whether dropping everything up to an index gives enough
// room back.
func (s *raftStorage) worthCompacting(index uint64) bool {
	return index >= s.base.Index+worthEntries || s.unbased >= worthBytes
}

// reset forgets the log in favour of one that begins after base.
func (s *raftStorage) reset(base wal.CompactionPoint) {
	s.base = base
	s.last, s.durable = base.Index, base.Index
	s.recent, s.held, s.lastTerm = nil, 0, 0
}
