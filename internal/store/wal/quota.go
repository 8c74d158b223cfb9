package wal

import (
	"context"
	"math"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// One Raft group may have a quota. The quota limits the size of the segment files, not just the
// total size of the group's entries. The log never drops live entries by itself, so four mechanisms
// enforce the quota:
//
//   - The group's writes cannot grow segments beyond a small fraction of the quota.
//   - QuotaTrimIndex determines which entries the group must drop. It takes into account the
//     segments that are partly filled, spare or about to be freed.
//   - Reclaim lets a caller that appends entries wait until the space of dropped entries is freed.
//   - QuotaAvailable provides back pressure for entries from other nodes, because the code that
//     appends those entries cannot block.
//
// Data of other groups does not count toward the quota. If writes by other groups grow segments
// beyond the size that the quota allows, the quota is not enforced and QuotaTrimIndex returns 0.
const (
	// MinQuota is the smallest quota, in bytes. Smaller values are raised to it.
	MinQuota = 16 << 20
	// quotaSegments is the minimum number of segments that must fit in a quota. For segments larger
	// than longSegment the minimum is manySegments, so that more of the quota is available for
	// entries.
	quotaSegments, manySegments = 32, 128
	longSegment                 = 8 << 20
	// slackSegments is the number of segments that count toward a quota but are not available for
	// entries. Spare segments are counted separately. slackSegments covers:
	//   - the active and the next segment;
	//   - four cold segments that hold mostly obsolete data or are still being filled;
	//   - four segments that are written while the oldest entries are dropped and freed.
	slackSegments = 10
)

// groupQuota limits the disk space used by one Raft group. It is guarded by Log.mu.
type groupQuota struct {
	bytes     int64         // the quota; 0 if no group has one
	segment   int64         // size in bytes up to which the group's writes can grow segments
	others    int64         // bytes of entries and snapshots written by other groups
	since     time.Time     // when the count of other groups' bytes was last reset
	reclaimed uint64        // epoch of the active segment at the last requested reclaim pass
	freed     chan struct{} // closed after the next reclaim pass; nil if none was requested
}

// SetQuota limits the disk space that the log uses for one Raft group, in bytes. Only one group at
// a time can have a quota, and its ID must not be 0. The quota is not persisted.
func (l *Log) SetQuota(group uint64, bytes int64) {
	bytes = max(bytes, MinQuota)
	limit := min(bytes/quotaSegments, max(longSegment, bytes/manySegments))
	segment := l.opt.FirstSegment
	for segment*growthFactor <= limit {
		segment *= growthFactor
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	q := &l.mu.quota
	q.bytes, q.segment, q.others, q.since = bytes, segment, 0, time.Now()
	l.quotaGroup.Store(group)
}

// HasQuota reports whether the quota from SetQuota applies to the given Raft group.
func (l *Log) HasQuota(group uint64) bool { return group != 0 && l.quotaGroup.Load() == group }

// QuotaMaxEntry returns the maximum entry size for the group with the quota, in bytes. A larger
// entry would grow segments beyond the size that the quota allows.
func (l *Log) QuotaMaxEntry() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int(l.mu.quota.segment / 4)
}

// SegmentFilled returns a channel that is signaled when a segment has been filled, so the result of
// QuotaTrimIndex may have changed. It supports only one receiver.
func (l *Log) SegmentFilled() <-chan struct{} { return l.rotated }

// maxSegmentSize returns the size to which segments may currently grow. Normally this is the size
// that the quota allows. It is larger if the write load of the Raft groups without a quota needs
// larger segments. l.mu must be held.
func (l *Log) maxSegmentSize() int64 {
	q := &l.mu.quota
	if q.bytes == 0 {
		return math.MaxInt64
	}
	limit := max(q.segment, (l.usedBytes()-q.bytes)/targetMaxSegments)
	if q.others >= l.mu.size/2 {
		if time.Since(q.since) < fillTime/2 {
			limit = max(limit, l.mu.size+1)
		}
		q.others, q.since = 0, time.Now()
	}
	return limit
}

// canEnforceQuota reports whether segments are small enough for the quota to be enforced. l.mu must
// be held.
func (l *Log) canEnforceQuota() bool { return l.mu.size <= l.mu.quota.bytes/quotaSegments }

// QuotaTrimIndex returns the index before which the group with the quota must drop its entries, or
// 0 if the group is within its quota.
func (l *Log) QuotaTrimIndex() (index uint64) {
	g := l.lookup(l.quotaGroup.Load())
	l.mu.Lock()
	defer l.mu.Unlock()
	if g == nil || !l.canEnforceQuota() {
		return 0
	}
	live, charged := map[*segment]int64{}, map[*segment]int64{}
	g.addLiveBytes(live)
	excess := int64(slackSegments+l.spareCount())*l.mu.size - l.mu.quota.bytes
	for _, s := range l.mu.hot[:len(l.mu.hot)-1] {
		charged[s] = s.size // counts in full against the quota, even if nearly empty
		excess += s.size
	}
	for _, s := range l.mu.cold {
		charged[s] = live[s]
		if isMostlyLive(s, live) {
			charged[s] = s.size
		}
		excess += charged[s]
	}
	g.mu.RLock()
	defer g.mu.RUnlock()
	for i := 0; excess > 0 && i < len(g.mu.runs)-1; i++ {
		r := &g.mu.runs[i]
		excess -= r.bytes * charged[r.seg] / max(1, live[r.seg])
		index = r.end()
	}
	return index
}

// isMostlyLive reports whether more than half of segment s is live data. live maps each segment to
// its live bytes.
func isMostlyLive(s *segment, live map[*segment]int64) bool { return live[s] > s.size/2 }

// quotaLiveBytes returns the number of live bytes that the group with the quota has in each
// segment.
func (l *Log) quotaLiveBytes() map[*segment]int64 {
	live := map[*segment]int64{}
	if id := l.quotaGroup.Load(); id != 0 {
		if g := l.lookup(id); g != nil {
			g.addLiveBytes(live)
		}
	}
	return live
}

// Reclaim blocks until the reclaimer has freed all the space it can, until ctx is done, or until
// the log stops. It returns immediately unless the total size of the segment files is near the
// quota, and a segment has been filled since the last requested reclaim pass. It must not be used
// with Options.Manual.
func (l *Log) Reclaim(ctx context.Context) {
	l.mu.Lock()
	q := &l.mu.quota
	var freed <-chan struct{}
	if l.canEnforceQuota() && l.usedBytes() > q.bytes-slackSegments*l.mu.size {
		freed = l.requestReclaim()
	}
	l.mu.Unlock()
	if freed == nil {
		return
	}
	select {
	case <-freed:
	case <-ctx.Done():
	case <-l.stop:
	case <-l.failed:
	}
}

// requestReclaim requests a reclaim pass and returns a channel that is closed when the pass is
// done. It returns nil if a requested pass has already run since the last segment was filled. l.mu
// must be held.
func (l *Log) requestReclaim() <-chan struct{} {
	q := &l.mu.quota
	if q.reclaimed == l.mu.active.epoch {
		return nil
	}
	if q.freed == nil {
		q.freed = make(chan struct{})
		wake.Signal(l.reclaimWanted)
	}
	return q.freed
}

// QuotaAvailable returns the number of entry bytes that the group can currently append within its
// quota. While the result is positive, the caller may append up to 1 MiB at once.
//
// When the quota is used up, QuotaAvailable requests a reclaim pass and returns 0. Once that pass
// has run, the result is positive again, even if the pass freed no space. Appends must not be
// blocked forever, because the next entries may be the commands that drop older entries.
func (l *Log) QuotaAvailable(group uint64) int64 {
	if !l.HasQuota(group) || l.opt.Manual {
		return math.MaxInt64
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.canEnforceQuota() {
		return math.MaxInt64
	}
	// Count free segments as available space, except for three that are reserved for the next hot
	// segment and for the reclaimer's copies of live data.
	room := l.mu.quota.bytes - l.usedBytes() + int64(len(l.mu.free)-3)*l.mu.size - 1<<20
	if room <= 0 && l.requestReclaim() != nil {
		return 0
	}
	return max(1, room/2) // halved because segments are not filled completely
}

// reclaimAndNotify runs reclaimSegments and then unblocks the callers that were waiting in Reclaim.
func (l *Log) reclaimAndNotify() error {
	l.mu.Lock()
	freed, epoch := l.mu.quota.freed, l.mu.active.epoch
	l.mu.quota.freed = nil
	l.mu.Unlock()
	if freed == nil {
		return l.reclaimSegments()
	}
	defer close(freed)
	if err := l.sync(); err != nil { // a compaction point takes effect only once it is on disk
		return err
	}
	err := l.reclaimSegments()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.quota.reclaimed = epoch
	return err
}
