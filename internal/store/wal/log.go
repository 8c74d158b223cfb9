package wal

import (
	"cmp"
	"errors"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/latency"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// HardState is the state that a Raft replica must persist across restarts.
type HardState struct {
	Term, Vote, Commit uint64
}

// Entry is one entry of a Raft group's log. Tag is an opaque value that the log stores for the
// caller.
type Entry struct {
	Index, Term uint64
	Tag         byte
	Data        []byte
}

// CompactionPoint identifies the last entry dropped from the front of a group's log. It is also
// called the group's base.
type CompactionPoint struct {
	Index, Term uint64
	// Reset also drops all entries after Index. It is set when the replica has received a snapshot
	// and continues from there.
	Reset bool
}

// Snapshot is the state of a state machine with all entries up to Index applied. The log keeps only
// the newest snapshot of each group, and ignores a snapshot whose index is not higher than that of
// the current one.
type Snapshot struct {
	Index uint64
	Data  []byte
}

// GroupUpdate is a set of changes to one Raft group, for Append. All parts are optional, and they
// are written in field order. Entries replace any existing entries at or after the index of the
// first new entry. A crash can leave an update partly written, with its earlier parts on disk and
// its later parts lost.
type GroupUpdate struct {
	Group    uint64
	Snapshot *Snapshot
	Base     *CompactionPoint
	Entries  []Entry
	State    *HardState
	Admitted int64 // bytes that Admit reserved for Entries
	// DeferSync lets the log notify the waiter once the update is written, and sync it up to
	// Options.SyncDelay later. It has an effect only if the update consists of entries.
	DeferSync bool
}

// SyncWaiter is notified when an update is on disk.
type SyncWaiter interface {
	// Durable is called once per update, in append order, on one of the log's goroutines. It must
	// not block or call Append. err is nil on success. Otherwise it wraps ErrFailed, and the update
	// may or may not be on disk.
	Durable(err error)
}

// Options configures a Log. FS and Dir are required.
type Options struct {
	FS  vfs.FS
	Dir string // created if it does not exist
	// SegmentSize is the maximum size of a segment file, in bytes. The default is 65 MiB, so that a
	// quarter of a segment holds a 16 MiB packet plus overhead. FirstSegment is the initial segment
	// size; the default is 128 KiB.
	SegmentSize, FirstSegment int64
	// BusySegment limits how large segments become under a high write load, in bytes. A segment
	// exceeds this size only to hold a large entry. The default is SegmentSize.
	BusySegment int64
	// HotSegments limits the number of hot segments, which are the segments replayed during
	// recovery. Above this limit, live entries are moved out of the oldest hot segment. The default
	// is 8.
	HotSegments int
	// SpareSegments is the number of free segments that are preallocated for a new log and kept
	// while the log is idle. Excess free segments are deleted. The default and minimum is 2: one to
	// become the next active segment, and one reserved for the reclaimer on a full disk.
	SpareSegments int
	// MaxEntry limits Entry.Data, in bytes. The default and maximum is a quarter of SegmentSize.
	MaxEntry int
	// MaxPending is the number of unwritten bytes above which Append blocks. The default is 8 MiB.
	MaxPending int
	// SyncDelay is the longest time that an update with DeferSync stays unsynced. With 0, DeferSync
	// has no effect.
	SyncDelay time.Duration
	// CommitInterval is the shortest time between the starts of two small batches. A longer
	// interval lets more updates share a sync, but delays each update by up to the interval. It has
	// no effect if Manual is set.
	CommitInterval time.Duration
	// Pacer, if not nil, adapts the time between batches to the load. Use it instead of
	// CommitInterval.
	Pacer *CommitPacer
	// SkipZeroing disables filling new segments with zeros. Zeroing makes syncs faster but writes
	// every block twice, which is not worthwhile for a log whose syncs are seconds apart.
	SkipZeroing bool
	// MaxBytes limits the total size of all segments; 0 means no limit.
	MaxBytes int64
	// Reserve is the number of bytes of the disk (or of MaxBytes) reserved for updates that free
	// space. Full reports true while less than this is free. The default is 4 times SegmentSize.
	Reserve int64
	// Resume is the number of free bytes at which Full becomes false again. The default and minimum
	// is Reserve.
	Resume int64
	// OnFull, if not nil, is called to free disk space when a segment cannot be created because the
	// disk is full. The log then retries with a small segment. It may be called from any goroutine,
	// and is called repeatedly while the disk stays full.
	OnFull func() error
	// ExpectedEnd describes how far the log must reach, according to data stored outside of the
	// log. Open fails if the log is shorter.
	ExpectedEnd ExpectedEnd
	// Progress, if not nil, is called about once per MiB while Open or Replay reads the log, with
	// the number of bytes read so far and the total. Returning an error aborts the operation.
	Progress func(done, total int64) error
	// Repairable declares that the caller can repair damaged entries; see DamageFound. If
	// Repairable is set, damage does not stop the log. A damaged segment then also keeps its index
	// file, which would otherwise be deleted to make the next Open scan the segment.
	Repairable bool
	// Manual disables the log's background goroutines, so that Flush does all the work. It is used
	// by the simulator and by tests that count disk operations.
	Manual bool
	// indexFrom is the minimum size in bytes of a segment that gets an index file. It defaults to
	// the constant of the same name; only tests set it.
	indexFrom int64
	// Salt seeds the record checksums; 0 selects a random salt. It is set by the simulator.
	Salt uint64
	// Clock, if not nil, lets the log check the free space less often while the node is idle.
	Clock *clock.Clock
	// Logger receives messages for the operator; nil disables logging.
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
	set(&o.BusySegment, o.SegmentSize)
	o.BusySegment = min(max(o.BusySegment, o.FirstSegment), o.SegmentSize)
	set(&o.Reserve, 4*o.SegmentSize)
	o.Resume = max(o.Resume, o.Reserve)
	setInt(&o.HotSegments, 8)
	o.SpareSegments = max(o.SpareSegments, 2)
	setInt(&o.MaxPending, 8<<20)
	if limit := int(o.SegmentSize / 4); o.MaxEntry <= 0 || o.MaxEntry > limit {
		o.MaxEntry = limit
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
}

// Log is the write-ahead log of a node. It is safe for concurrent use, but the updates of a single
// group must not be appended concurrently.
type Log struct {
	opt  Options
	salt uint32
	seed uint64
	lock io.Closer

	droppedRecord bool // immutable after Open

	tab struct {
		sync.RWMutex
		groups map[uint64]*groupLog
	}

	// mu guards the append state and the segment lists. Lock order: reclaim, mu, groupLog.mu.
	mu struct {
		sync.Mutex
		cur      *writeBatch
		spare    []*writeBatch // empty batches, for reuse
		bufs     [][]byte      // buffers of written batches, for reuse
		active   *segment
		next     *segment // next hot segment; nil until prepareNext has one ready
		hot      []*segment
		cold     []*segment
		free     []*segment
		coldOpen *segment  // the cold segment that receives copies, or nil
		epoch    uint64    // last segment epoch assigned
		num      uint64    // last file number assigned
		size     int64     // size of new segments in bytes; see segmentsize.go
		began    time.Time // when the active segment became active
		syncs    int64     // sync count when the active segment became active
		small    bool      // whether the mean write size is below smallWrite
		slow     bool      // whether the last segment took longer than fillTime to fill
		oldest   uint64    // epoch of the oldest hot segment, as recorded in the log
		stuck    bool      // whether the last attempt to prepare a segment failed
		// awaitedRecord is the size in bytes of the largest record that waits for a new segment.
		awaitedRecord int64
		admitted      int64 // bytes reserved by Admit and not yet appended
		urgent        bool  // cur must be written now, because it has a waiter or is large
		closed        bool
		leaving       bool  // set by CancelSpaceWaits
		err           error // the error that stopped the log; never cleared
		end           Position
		moved         bool   // whether a compaction point has advanced since the last reclaim check
		waits         uint64 // number of times an append released mu in awaitSpace
		dirty         []*groupLog
		quota         groupQuota
		deferred      deferredSync
		shrink        shrinkState
	}
	quotaGroup atomic.Uint64 // ID of the group with the quota, or 0; written with mu held

	redactor atomic.Pointer[groupRedactor] // set by NewErasure; nil before
	erasing  atomic.Bool                   // Erasure.Run is running

	full          atomic.Bool  // see Full; set by updateFreeSpace
	spaceCritical atomic.Bool  // see SpaceCritical; set by updateFreeSpace
	free          atomic.Int64 // free bytes; set by updateFreeSpace
	capacity      atomic.Int64 // see Capacity; set by updateFreeSpace
	workCond      *sync.Cond   // wakes the writer; uses mu
	// spaceCond wakes Append calls that are blocked by MaxPending or are waiting for a segment. It
	// uses mu.
	spaceCond        *sync.Cond
	onSpaceAvailable atomic.Pointer[func()]

	reclaim struct{ sync.Mutex } // serializes reclaim passes and the creation of backup images

	isTidying bool // FreeDead applies its tighter limits; owned by the reclaimer

	// notify passes batches from the writer to the notifier. The writer closes it.
	notify        chan *writeBatch
	inFlight      atomic.Int32
	prepare       chan struct{} // wakes runPreparer
	reclaimWanted chan struct{} // wakes runReclaimer
	rotated       chan struct{} // see SegmentFilled
	damageFound   chan struct{} // see DamageFound
	tasks         chan func()   // see runOnReclaimer
	stop          chan struct{} // closed by Close
	failed        chan struct{} // closed by the first disk error
	done          sync.WaitGroup
	stats         statCounters
	writeTimer    writeTimer
}

// statCounters holds the counters behind Stats.
type statCounters struct {
	records, payload, written, syncs, copied, recycled atomic.Int64
	syncTimes                                          latency.Histogram
}

// Stats holds counters since Open, and the current number of segments.
type Stats struct {
	Records      int64 // entries appended
	Payload      int64 // bytes of entry data appended
	Written      int64 // bytes written to segments, cold copies included
	Copied       int64 // the part of Written that was copied to cold segments
	Syncs        int64
	SyncTimes    latency.Distribution
	Recycled     int64 // number of times a free segment was reused
	HotSegments  int
	ColdSegments int
	FreeSegments int
}

// Stats returns the current statistics.
func (l *Log) Stats() Stats {
	l.mu.Lock()
	hot, cold, free := len(l.mu.hot), len(l.mu.cold), len(l.mu.free)
	l.mu.Unlock()
	var syncTimes latency.Distribution
	l.stats.syncTimes.AddTo(&syncTimes)
	return Stats{
		Records: l.stats.records.Load(), Payload: l.stats.payload.Load(),
		Written: l.stats.written.Load(), Copied: l.stats.copied.Load(),
		Syncs: l.stats.syncs.Load(), SyncTimes: syncTimes, Recycled: l.stats.recycled.Load(),
		HotSegments: hot, ColdSegments: cold, FreeSegments: free,
	}
}

// Full reports whether free disk space is below the reserve. Appends still succeed, so that
// operations that free space can continue, but callers should reject new data.
func (l *Log) Full() bool { return l.full.Load() }

// Reserve returns Options.Reserve, in bytes.
func (l *Log) Reserve() int64 { return l.opt.Reserve }

// SpaceCritical reports whether less than half of the reserve is free, or the next segment cannot
// be created. The remaining space is needed for operations that free space, so callers should
// reject every change that adds persistent data, not only messages.
func (l *Log) SpaceCritical() bool { return l.spaceCritical.Load() }

// FreeBytes returns the free space on the disk (or within MaxBytes), including free segments. The
// value is at most one second old, or ten seconds on an idle node.
func (l *Log) FreeBytes() int64 { return l.free.Load() }

// Capacity returns the size of the segment files plus the free space on the disk, measured together
// with FreeBytes. It changes only when other files grow or shrink.
func (l *Log) Capacity() int64 { return l.capacity.Load() }

// Failed returns a channel that is closed when a disk error has stopped the log. Err returns the
// error.
func (l *Log) Failed() <-chan struct{} { return l.failed }

// Err returns the error that stopped the log, or nil.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.err
}

// Fail stops the log as if it had hit a disk error. It is for callers that cannot continue after a
// failed Read.
func (l *Log) Fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fail(err)
}

// CancelSpaceWaits makes current and future appends fail with ErrClosed instead of waiting for disk
// space. Call it during shutdown, so that the log's users can be stopped before Close.
func (l *Log) CancelSpaceWaits() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.leaving = true
	l.spaceCond.Broadcast()
}

// fail stops the log permanently. l.mu must be held.
func (l *Log) fail(err error) {
	if l.mu.err != nil {
		return
	}
	l.mu.err = errors.Join(ErrFailed, err)
	l.opt.Logger.Error("write-ahead log stopped after a disk error", "err", err)
	close(l.failed)
	l.workCond.Broadcast()
	l.spaceCond.Broadcast()
}

// lookup returns the group with the given ID, or nil.
func (l *Log) lookup(id uint64) *groupLog {
	l.tab.RLock()
	defer l.tab.RUnlock()
	return l.tab.groups[id]
}

// lookupOrCreate returns the group with the given ID, and creates it if necessary.
func (l *Log) lookupOrCreate(id uint64) *groupLog {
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

// allGroups returns all groups, including removed ones, sorted by ID.
func (l *Log) allGroups() []*groupLog {
	l.tab.RLock()
	defer l.tab.RUnlock()
	return slices.SortedFunc(maps.Values(l.tab.groups), func(a, b *groupLog) int { return cmp.Compare(a.id, b.id) })
}

// Close writes pending updates, seals the log and releases the directory lock. Later appends fail
// with ErrClosed. Reads are allowed only until Close returns.
func (l *Log) Close() error {
	l.mu.Lock()
	if l.mu.closed {
		l.mu.Unlock()
		return ErrClosed
	}
	l.mu.closed = true
	close(l.stop)
	l.workCond.Broadcast()
	l.spaceCond.Broadcast()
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

// End returns a position that the log is known to have reached on disk. After Open, this is the end
// of the recovered log. After Close, it is the final end. To detect that the log has lost data,
// store the position outside of the log directory and pass it to the next Open in
// Options.ExpectedEnd.
func (l *Log) End() Position {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.end
}

// Reached returns the position up to which the log is currently synced. If the log is later
// reopened, even after a crash, End returns this position or a later one. Reached must not be used
// if Options.SyncDelay is set, because the position could then include unsynced writes.
func (l *Log) Reached() Position {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.mu.end
	for _, s := range slices.Backward(l.mu.hot) {
		end := s.end.Load()
		if s != l.mu.active {
			end -= endSize // exclude the End record, which a restart may overwrite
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

// closeFiles closes all segment files. l.mu must be held once the log is in use.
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

// seal writes and syncs the End record of a segment. next is the epoch of the following segment, or
// 0 if there is none. The segment must not be written to afterwards.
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

// MaxEntry returns the maximum size of Entry.Data, in bytes.
func (l *Log) MaxEntry() int { return l.opt.MaxEntry }
