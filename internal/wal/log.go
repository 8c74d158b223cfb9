package wal

import (
	"cmp"
	"errors"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/vfs"
)

// HardState is what a Raft replica must remember across a restart.
type HardState struct {
	Term, Vote, Commit uint64
}

// Entry is one entry of a group's log. Tag is the caller's, kept with it.
type Entry struct {
	Index, Term uint64
	Tag         byte
	Data        []byte
}

// CompactionPoint is the point before the first entry that is kept.
type CompactionPoint struct {
	Index, Term uint64
	// Reset drops everything the group had after Index as well: the replica
	// was given a snapshot and goes on from there.
	Reset bool
}

// Snapshot is the state of a machine with all entries up to Index applied. One
// that is not newer than the newest is left out: a log has one snapshot for an
// index, and keeps the newest only.
type Snapshot struct {
	Index uint64
	Data  []byte
}

// GroupUpdate is what Append makes durable for one group: any of its parts, in the
// order of the fields. Entries replace what the group had from the first one's
// index on. After a crash a prefix of the parts may be there.
type GroupUpdate struct {
	Group    uint64
	Snapshot *Snapshot
	Base     *CompactionPoint
	Entries  []Entry
	State    *HardState
	Admitted int64 // room that Admit has given for the entries
}

// SyncWaiter is told when an update is on disk.
type SyncWaiter interface {
	// Durable is called once, by a goroutine of the log and in the order of
	// the appends: it must not block nor call Append. err is nil, or wraps
	// ErrFailed: then nothing is known of the update.
	Durable(err error)
}

// Options of a Log. FS and Dir must be set.
type Options struct {
	FS  vfs.FS
	Dir string // made if it does not exist
	// SegmentSize is the length in bytes that segment files grow to with use; default 65 MiB,
	// of which a quarter is more than a packet of 16 MiB and what goes with it.
	// FirstSegment is that of the first; default 128 KiB.
	SegmentSize, FirstSegment int64
	// HotSegments is how many segments the shared log may hold before the
	// live entries of the oldest are moved out of it; default 8.
	HotSegments int
	// SpareSegments is how many free segments are kept at rest, and prepared when the
	// log is made; default, and least, 2: one to go on in, and one that is left
	// to the reclaimer on a full disk. More are given back to the file system.
	SpareSegments int
	// MaxEntry limits Entry.Data, in bytes; default and most a quarter of a
	// segment.
	MaxEntry int
	// MaxPending limits what waits to be written, in bytes; beyond it Append
	// blocks. Default 8 MiB.
	MaxPending int
	// MaxBytes limits the size of all segments; 0 no limit.
	MaxBytes int64
	// Reserve is how many bytes of the disk (or of MaxBytes) are left for what
	// makes room again: Full is true while there is less. Default 4 segments.
	Reserve int64
	// Resume is the room from which Full is false again; default, and least,
	// Reserve.
	Resume int64
	// OnFull, unless nil, is called when the disk has no room for another segment, to make some:
	// then short ones are made. By any goroutine, again and again while it lasts.
	OnFull func() error
	// Known is what others know of the log, which Open compares it with.
	Known ExpectedEnd
	// Progress, unless nil, is called while Open or Replay reads the log, each MiB or so, with the
	// bytes so far and in all. An error from it ends them.
	Progress func(done, total int64) error
	// Manual makes a log without goroutines: Flush does all the work. For
	// simulation, and for tests that count disk operations.
	Manual bool
	// indexFrom is indexFrom unless a test says otherwise.
	indexFrom int64
	// Salt starts checksums; 0 takes a random one. For simulation.
	Salt uint64
	// Logger gets what an operator should know; nil for none.
	Logger *slog.Logger
}

func (o *Options) setDefaults() {
	set := func(p *int64, v int64) {
		if *p <= 0 {
			*p = v
		}
	}
	setInt := func(p *int, v int) {
		if *p <= 0 {
			*p = v
		}
	}
	set(&o.SegmentSize, 65<<20)
	set(&o.FirstSegment, 128<<10)
	set(&o.indexFrom, indexFrom)
	o.SegmentSize = max(o.SegmentSize, 4*headerPage) &^ (headerPage - 1)
	o.FirstSegment = min(max(o.FirstSegment, 4*headerPage)&^(headerPage-1), o.SegmentSize)
	set(&o.Reserve, 4*o.SegmentSize)
	o.Resume = max(o.Resume, o.Reserve)
	setInt(&o.HotSegments, 8)
	o.SpareSegments = max(o.SpareSegments, 2)
	setInt(&o.MaxPending, 8<<20)
	if limit := int(o.SegmentSize / 4); o.MaxEntry <= 0 || o.MaxEntry > limit {
		o.MaxEntry = limit
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
}

// Log is the write-ahead log of a node. Its methods may be called by any number
// of goroutines, but the updates of one group must come from one at a time.
type Log struct {
	opt  Options
	salt uint32
	seed uint64
	lock io.Closer

	tab struct {
		sync.RWMutex
		groups map[uint64]*groupLog
	}

	// mu is the front: what was appended. Lock order: reclaim.mu, mu, groupLog.mu.
	mu struct {
		sync.Mutex
		cur      *writeBatch
		spare    []*writeBatch // empty ones
		bufs     [][]byte      // of batches that were written
		active   *segment
		next     *segment // prepared; nil while the preparer is at it
		hot      []*segment
		cold     []*segment
		free     []*segment
		coldOpen *segment  // the one of cold that takes copies; nil none
		epoch    uint64    // the last one given out
		num      uint64    // the last file number given out
		size     int64     // of the next file, see segmentsize.go
		began    time.Time // when active did
		syncs    int64     // until then
		small    bool      // most writes are, see smallWrite
		oldest   uint64    // epoch of the oldest hot segment, as recorded
		stuck    bool      // no segment could be made
		admitted int64     // bytes that are put by, see Admit
		urgent   bool      // cur has a waiter or is large
		closed   bool
		leaving  bool  // nobody waits for room any more
		err      error // sticky
		end      Position
		moved    bool   // a base advanced since the last tidying
		waits    uint64 // how often somebody gave up mu in the middle of an append, see awaitRoom
		dirty    []*groupLog
		quota    groupQuota
	}
	quotaGroup atomic.Uint64 // 0: none has one; written under mu

	full   atomic.Bool  // less than the reserve is left; set by lookAtRoom
	scarce atomic.Bool  // likewise; see Scarce
	free   atomic.Int64 // bytes, as lookAtRoom found them
	work   *sync.Cond   // the writer sleeps here, on mu
	room   *sync.Cond   // appenders sleep here, on mu: pending too large, or no next segment
	onRoom atomic.Pointer[func()]

	reclaim struct{ sync.Mutex } // one reclaim step at a time

	notify   chan *writeBatch // from the writer to the notifier; closed by the writer
	inFlight atomic.Int32
	prepare  chan struct{} // wakes the preparer
	useless  chan struct{} // wakes the reclaimer
	rotated  chan struct{} // see Filled
	stop     chan struct{} // closed by Close
	failed   chan struct{} // closed by the first disk error
	done     sync.WaitGroup
	stats    statCounters
}

// statCounters count since Open.
type statCounters struct {
	records, payload, written, syncs, syncTime, copied, recycled atomic.Int64
}

// Stats are counters since Open, in records, bytes and calls.
type Stats struct {
	Records      int64 // entries appended
	Payload      int64 // bytes of their data
	Written      int64 // bytes written to segments, cold copies included
	Copied       int64 // bytes of these that went to cold segments
	Syncs        int64
	SyncTime     time.Duration // that they took, together
	Recycled     int64         // segments that were given a new use
	HotSegments  int
	ColdSegments int
	FreeSegments int
}

// Stats gives the counters.
func (l *Log) Stats() Stats {
	l.mu.Lock()
	hot, cold, free := len(l.mu.hot), len(l.mu.cold), len(l.mu.free)
	l.mu.Unlock()
	return Stats{
		Records: l.stats.records.Load(), Payload: l.stats.payload.Load(),
		Written: l.stats.written.Load(), Copied: l.stats.copied.Load(),
		Syncs: l.stats.syncs.Load(), SyncTime: time.Duration(l.stats.syncTime.Load()), Recycled: l.stats.recycled.Load(),
		HotSegments: hot, ColdSegments: cold, FreeSegments: free,
	}
}

// Full tells that the disk has reached its reserve: appends still succeed, so
// that what makes room can go on, but new data should be refused.
func (l *Log) Full() bool { return l.full.Load() }

// Scarce tells that what is left is for what makes room: less than half of the reserve, or no
// segment to go on in after this one. What adds to what is stored for good should be refused,
// though it is no message.
func (l *Log) Scarce() bool { return l.scarce.Load() }

// Room is how many bytes are left on the disk (or of MaxBytes), free segments
// counted in, as of the last look, which is a second ago at most.
func (l *Log) Room() int64 { return l.free.Load() }

// Failed is closed when a disk error has stopped the log; Err tells which.
func (l *Log) Failed() <-chan struct{} { return l.failed }

// Err is the error that stopped the log, or nil.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.err
}

// Fail stops the log like a disk error of its own, for who cannot go on without
// what Read does not give back.
func (l *Log) Fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fail(err)
}

// Leave ends the waiting for room: appends that would wait fail with ErrClosed from now on. For who
// is about to close the log, and must first have everybody else stop.
func (l *Log) Leave() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.leaving = true
	l.room.Broadcast()
}

// fail stops the log for good. l.mu is held.
func (l *Log) fail(err error) {
	if l.mu.err != nil {
		return
	}
	l.mu.err = errors.Join(ErrFailed, err)
	l.opt.Logger.Error("the log stopped: the disk failed", "err", err)
	close(l.failed)
	l.work.Broadcast()
	l.room.Broadcast()
}

// lookup gives a group, or nil.
func (l *Log) lookup(id uint64) *groupLog {
	l.tab.RLock()
	defer l.tab.RUnlock()
	return l.tab.groups[id]
}

// obtain gives a group, made if needed.
func (l *Log) obtain(id uint64) *groupLog {
	if g := l.lookup(id); g != nil {
		return g
	}
	l.tab.Lock()
	defer l.tab.Unlock()
	g := l.tab.groups[id]
	if g == nil {
		g = &groupLog{id: id}
		l.tab.groups[id] = g
	}
	return g
}

// all gives every group that the log knows, removed ones included, by id.
func (l *Log) all() []*groupLog {
	l.tab.RLock()
	defer l.tab.RUnlock()
	gs := make([]*groupLog, 0, len(l.tab.groups))
	for _, g := range l.tab.groups {
		gs = append(gs, g)
	}
	slices.SortFunc(gs, func(a, b *groupLog) int { return cmp.Compare(a.id, b.id) })
	return gs
}

// Close writes what waits, ends the log and gives the lock back. Appends that
// come later are refused. Readers may go on until it returns, not longer.
func (l *Log) Close() error {
	l.mu.Lock()
	if l.mu.closed {
		l.mu.Unlock()
		return ErrClosed
	}
	l.mu.closed = true
	close(l.stop)
	l.work.Broadcast()
	l.room.Broadcast()
	l.mu.Unlock()
	if l.opt.Manual {
		l.flush()
	}
	l.done.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	err := l.mu.err
	if err == nil {
		l.mu.end.Epoch, l.mu.end.Offset = l.mu.active.epoch, l.mu.active.off
		err = l.seal(l.mu.active, 0)
	}
	if err == nil && l.mu.coldOpen != nil {
		err = l.seal(l.mu.coldOpen, 0)
	}
	return errors.Join(err, l.closeFiles(), l.lock.Close())
}

// End is a place that the log has certainly reached on disk: after Open, where it ended then; after
// Close, its very end. Who keeps it outside of the log's folder and gives it back as Known finds
// out when the log has lost what came before.
func (l *Log) End() Position {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.end
}

// Reached is how far the log has come on disk by now: a place that no later End is before.
func (l *Log) Reached() Position {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.mu.end
	for _, s := range slices.Backward(l.mu.hot) {
		end := s.end.Load()
		if s != l.mu.active {
			end -= endSize // the last record of a segment may be written anew
		}
		if end > headerPage {
			if s.epoch > p.Epoch || s.epoch == p.Epoch && end > p.Offset {
				p.Epoch, p.Offset = s.epoch, end
			}
			break
		}
	}
	return p
}

// closeFiles closes every segment file. l.mu is held, or not yet needed.
func (l *Log) closeFiles() error {
	var err error
	for _, list := range [][]*segment{l.mu.hot, l.mu.cold, l.mu.free, {l.mu.next}} {
		for _, s := range list {
			if s != nil {
				err = errors.Join(err, s.file.Close())
			}
		}
	}
	return err
}

// seal writes the End record of a segment and syncs it; next is the epoch of
// the segment in which the log goes on, 0 if it does not. Nothing may be written
// to the segment any more.
func (l *Log) seal(s *segment, next uint64) error {
	s.batch++
	end := record{kind: kindEnd, first: true, epoch: s.epoch32(), batch: s.batch, index: uint64(s.off), term: next}
	b := appendRecord(make([]byte, 0, endSize), l.salt, &end)
	if _, err := s.file.WriteAt(b, s.off); err != nil {
		return err
	}
	l.stats.written.Add(int64(len(b)))
	s.off += int64(len(b))
	if err := s.file.Sync(); err != nil {
		return err
	}
	s.end.Store(s.off)
	return nil
}

// MaxEntry is the limit of Entry.Data, in bytes.
func (l *Log) MaxEntry() int { return l.opt.MaxEntry }
