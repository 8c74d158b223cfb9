package wal

// Admit reserves space for the given number of entries and total bytes before they are appended.
// Pass the returned amount to Append as GroupUpdate.Admitted. That Append then does not wait for
// space even if the disk fills up, so a goroutine that appends for many groups is not blocked by
// one of them. ok is false if there is not enough space. Admit blocks while the next segment is
// being created.
//
// Set essential if the entries free space. Essential entries must leave a quarter of the last
// available segment free, for the log's own records. Other entries must leave half of that segment
// free.
//
// In the following cases, Admit returns true without reserving anything, and leaves it to Append to
// handle the situation:
//   - The log is closed or has failed.
//   - The entries need more than two segments of the largest size that the group may use, and the
//     disk has space for them.
func (l *Log) Admit(group uint64, entries, bytes int, essential bool) (room int64, ok bool) {
	room = int64(bytes) + int64(entries)*(recordHeader+align)
	left := int64(2)
	if essential {
		left = 4
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for grown := 0; l.checkOpen() == nil; {
		last := l.mu.active
		free := last.size - endSize - last.off - l.mu.admitted
		if next := l.mu.next; next != nil {
			last = next
			free += next.size - endSize - headerPage
		}
		switch {
		case !essential && l.full.Load():
			return 0, false
		case free >= 2*room+l.usualSize(last)/left:
			// The condition above requires twice the size of the entries, because space can be
			// wasted: a record that does not fit in a segment leaves the rest of that segment
			// unused.
			l.mu.admitted += room
			return room, true
		case l.mu.next == nil && l.mu.stuck: // no further segment can be created
			return 0, false
		case l.mu.next != nil && (l.full.Load() || grown == 3 || l.mu.next.size >= l.opt.BusySegment || l.HasQuota(group) && l.mu.next.size >= l.mu.quota.segment):
			return 0, room <= l.maxEssentialBytes() && (essential || room <= l.free.Load()-l.opt.Reserve/2)
		case l.mu.next != nil: // the prepared segment is too small for these entries
			if l.HasQuota(group) {
				l.growTo(min(4*room, l.mu.quota.segment))
			} else {
				l.growTo(4 * room)
			}
			l.rotate()
			grown++
		default:
			if l.awaitSpace() != nil && !l.mu.stuck {
				return 0, true
			}
		}
	}
	return 0, true
}

// ReleaseSpace returns space that Admit reserved and that was not passed to Append.
func (l *Log) ReleaseSpace(room int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.admitted -= room
}

// MaxEssentialBytes returns the size of the largest update that the disk has space for now, if it
// may use the whole reserve.
func (l *Log) MaxEssentialBytes() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.maxEssentialBytes()
}

// maxEssentialBytes implements MaxEssentialBytes. l.mu must be held. It subtracts the free segments
// from the free space, because a large record cannot use them. It subtracts one more segment,
// because a large record's own segment is larger than the record by that much.
func (l *Log) maxEssentialBytes() int64 {
	return max(l.mu.size/4, l.free.Load()-int64(len(l.mu.free)+1)*l.mu.size)
}
