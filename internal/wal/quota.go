package wal

import (
	"context"
	"math"
	"time"
)

// One group may have a quota: a bound of the files, and not only of its entries. The log does not
// drop what a group needs, so four things make it hold:
//
//   - What the group writes does not make segments longer than a small part of the quota.
//   - Excess says which entries the group has to give up, with room left for the segments that are
//     not full, are kept ready, or are about to be freed.
//   - Reclaim lets whoever writes wait until what was given up is freed.
//   - QuotaRoom does the same for entries that come from other nodes, whose writers cannot wait.
//
// What other groups write comes on top. Where that makes segments longer than the quota allows, the
// files are theirs, and Excess says nothing.
const (
	// MinQuota is the least there is, in bytes: one that is less counts as that.
	MinQuota = 16 << 20
	// quotaSegments is the least number of segments that a quota has room for. Beyond longSegment
	// it is manySegments, so that more of it is for entries.
	quotaSegments, manySegments = 32, 128
	longSegment                 = 8 << 20
	// slackSegments are not for entries, beside the spare ones: the active one and the next, four
	// cold ones that are mostly dead or being copied to, and four that are written while the
	// oldest entries are given up and freed.
	slackSegments = 10
)

// groupQuota bounds the bytes that one group takes of the log. It is guarded by Log.mu.
type groupQuota struct {
	bytes     int64         // 0: no group has one
	segment   int64         // the length that segments grow to for the group
	others    int64         // bytes of entries and snapshots that other groups have written
	since     time.Time     // from then on
	reclaimed uint64        // the epoch that was active when Reclaim was served last
	freed     chan struct{} // closed when it is served next; nil: nobody waits
}

// SetQuota bounds the files of the log, in bytes, as far as one group is their cause. It is for one
// group at a time, which is not 0, and ends with the process.
func (l *Log) SetQuota(group uint64, bytes int64) {
	bytes = max(bytes, MinQuota)
	most := min(bytes/quotaSegments, max(longSegment, bytes/manySegments))
	segment := l.opt.FirstSegment
	for segment*growth <= most {
		segment *= growth
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	q := &l.mu.quota
	q.bytes, q.segment, q.others, q.since = bytes, segment, 0, time.Now()
	l.quotaGroup.Store(group)
}

// HasQuota tells whether a group is the one with the quota.
func (l *Log) HasQuota(group uint64) bool { return group != 0 && l.quotaGroup.Load() == group }

// QuotaEntry is the length in bytes that entries of that group must not pass: a longer one
// makes segments longer than the quota allows.
func (l *Log) QuotaEntry() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int(l.mu.quota.segment / 4)
}

// Filled has a token when a segment was filled, so that Excess may say something else. It is for
// one receiver.
func (l *Log) Filled() <-chan struct{} { return l.rotated }

// mayGrowTo is the length that segments may grow to now: what the quota allows, or what the other
// groups would have made them by themselves. l.mu is held.
func (l *Log) mayGrowTo() int64 {
	q := &l.mu.quota
	if q.bytes == 0 {
		return math.MaxInt64
	}
	most := max(q.segment, (l.usedBytes()-q.bytes)/mostSegments)
	if q.others >= l.mu.size/2 {
		if time.Since(q.since) < fillTime/2 {
			most = max(most, l.mu.size+1)
		}
		q.others, q.since = 0, time.Now()
	}
	return most
}

// keepsQuota tells whether segments are short enough for it. l.mu is held.
func (l *Log) keepsQuota() bool { return l.mu.size <= l.mu.quota.bytes/quotaSegments }

// Excess gives the index before which the group with the quota has to give up its entries, 0 if it
// may keep all.
func (l *Log) Excess() (index uint64) {
	g := l.lookup(l.quotaGroup.Load())
	l.mu.Lock()
	defer l.mu.Unlock()
	if g == nil || !l.keepsQuota() {
		return 0
	}
	live, charged := map[*segment]int64{}, map[*segment]int64{}
	g.addLiveBytes(live)
	excess := int64(slackSegments+l.spares())*l.mu.size - l.mu.quota.bytes
	for _, s := range l.mu.hot[:len(l.mu.hot)-1] {
		charged[s] = s.size // also one that a restart has left nearly empty
		excess += s.size
	}
	for _, s := range l.mu.cold {
		if charged[s] = live[s]; mostly(s, live) {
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

// mostly tells whether more than half of a segment is what live counts.
func mostly(s *segment, live map[*segment]int64) bool { return live[s] > s.size/2 }

// quotaLiveBytes tells what the group with the quota needs of each segment.
func (l *Log) quotaLiveBytes() map[*segment]int64 {
	live := map[*segment]int64{}
	if id := l.quotaGroup.Load(); id != 0 {
		if g := l.lookup(id); g != nil {
			g.addLiveBytes(live)
		}
	}
	return live
}

// Reclaim returns when what can be freed is, if the files are near the quota and a segment was
// filled since that was done last; or when ctx or the log ends. It is not for a Manual log.
func (l *Log) Reclaim(ctx context.Context) {
	l.mu.Lock()
	q := &l.mu.quota
	var freed <-chan struct{}
	if l.keepsQuota() && l.usedBytes() > q.bytes-slackSegments*l.mu.size {
		freed = l.askReclaimer()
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

// askReclaimer has it free what it can, and gives what is closed then; nil if it has done so since
// the last segment was filled. l.mu is held.
func (l *Log) askReclaimer() <-chan struct{} {
	q := &l.mu.quota
	if q.reclaimed == l.mu.active.epoch {
		return nil
	}
	if q.freed == nil {
		q.freed = make(chan struct{})
		notify(l.useless)
	}
	return q.freed
}

// QuotaRoom tells for how many bytes of a group's entries the files have room now. Whoever has some
// left may append up to a mebibyte at once. It is 0 only until the reclaimer has had its turn,
// which it is asked to: if that frees nothing, entries to come may be those that give others up.
func (l *Log) QuotaRoom(group uint64) int64 {
	if !l.HasQuota(group) || l.opt.Manual {
		return math.MaxInt64
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.keepsQuota() {
		return math.MaxInt64
	}
	// three segments are for the next one to be made, and for the reclaimer's copies
	room := l.mu.quota.bytes - l.usedBytes() + int64(len(l.mu.free)-3)*l.mu.size - 1<<20
	if room <= 0 && l.askReclaimer() != nil {
		return 0
	}
	return max(1, room/2) // segments are not filled to their ends
}

// freeAwaited is freeUseless, after which those go on who have called Reclaim before.
func (l *Log) freeAwaited() error {
	l.mu.Lock()
	freed, epoch := l.mu.quota.freed, l.mu.active.epoch
	l.mu.quota.freed = nil
	l.mu.Unlock()
	if freed == nil {
		return l.freeUseless()
	}
	defer close(freed)
	if err := l.sync(); err != nil { // a base counts when it is on the disk
		return err
	}
	err := l.freeUseless()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.quota.reclaimed = epoch
	return err
}
