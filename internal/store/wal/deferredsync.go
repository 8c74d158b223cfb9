package wal

import (
	"slices"
	"time"
)

// Deferred syncs.
//
// Each sync rewrites at least one page of the disk, however little was appended, which wears out
// flash memory. A batch in which all updates have GroupUpdate.DeferSync set is therefore written
// and reported to its waiters without a sync. The batch reaches the disk with the next sync, which
// starts within Options.SyncDelay.
//
// On disk, all writes between two syncs share one batch number. Recovery thus treats them as one
// interrupted write, and keeps a prefix of them.
//
// Only entries and hard states are left unsynced. Compaction points, snapshots and removals are
// always synced, because the reclaimer frees space as soon as one of them appears in the index.

// maxUnsynced is the number of bytes that may be written without a sync. The limit keeps the next
// sync short, because an acknowledgement may be waiting for that sync.
const maxUnsynced = 256 << 10

// deferredSync describes the writes since the last sync. It is guarded by Log.mu.
type deferredSync struct {
	seg   *segment // segment that holds the unsynced writes; nil if there are none
	bytes int
	due   bool        // Options.SyncDelay has passed
	timer *time.Timer // sets due; nil while seg is nil, and in a Manual log
}

// mayDeferSync reports whether the waiter of u may be notified before u is synced.
func (u *GroupUpdate) mayDeferSync() bool {
	return u.DeferSync && len(u.Entries) > 0 && u.State == nil
}

// mayStayUnsynced reports whether b may be written without a sync. l.mu must be held.
func (l *Log) mayStayUnsynced(b *writeBatch) bool {
	d := &l.mu.deferred
	if l.opt.SyncDelay <= 0 || l.mu.closed || d.due || b.deferrable < len(b.waiters) {
		return false
	}
	freesSpace := func(o groupIndexUpdate) bool { return o.kind != kindEntry && o.kind != kindState }
	return len(b.parts) <= 1 && d.bytes+len(b.buf) <= maxUnsynced && !slices.ContainsFunc(b.ops, freesSpace)
}

// planSync decides whether the writer syncs b, the batch that it has just taken. l.mu must be held.
func (l *Log) planSync(b *writeBatch) {
	d := &l.mu.deferred
	b.unsynced = l.mayStayUnsynced(b)
	if !b.unsynced {
		if d.timer != nil {
			d.timer.Stop()
		}
		b.earlier, *d = d.seg, deferredSync{}
		return
	}
	if len(b.parts) == 0 {
		return
	}
	if d.seg == nil && !l.opt.Manual {
		d.timer = time.AfterFunc(l.opt.SyncDelay, l.requestDeferredSync)
	}
	d.seg, d.bytes = b.parts[0].seg, d.bytes+len(b.buf)
}

// requestDeferredSync makes the writer sync the unsynced writes, if there are any.
func (l *Log) requestDeferredSync() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.deferred.seg != nil {
		l.mu.deferred.due = true
		l.wakeWriter()
	}
}
