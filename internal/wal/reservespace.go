package wal

// Admit asks for room for entries before they are appended: so many, with so many bytes in all.
// What it admits is put by for the Append with it as GroupUpdate.Admitted, which then waits for no
// room, whatever the disk does meanwhile: whoever appends for many groups must not have all of them
// wait behind one.
//
// Of the last segment there is, half is left to entries that make room again (essential), and of
// that half to the log itself. Admit waits while the next segment is being made. ok is true for a
// log that was closed or failed too, and for more than two segments hold: Append sees to that.
func (l *Log) Admit(group uint64, entries, bytes int, essential bool) (room int64, ok bool) {
	room = int64(bytes) + int64(entries)*(recordHeader+align)
	left := int64(2)
	if essential {
		left = 4
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for grown := 0; l.usable() == nil; {
		last := l.mu.active
		free := last.size - endSize - last.off - l.mu.admitted
		if next := l.mu.next; next != nil {
			last = next
			free += next.size - endSize - headerPage
		}
		switch {
		case !essential && l.full.Load():
			return 0, false
		case free >= 2*room+last.size/left:
			// a record that does not fit into the rest of a segment leaves that empty
			l.mu.admitted += room
			return room, true
		case l.mu.next == nil && l.mu.stuck, l.mu.next != nil && grown > 0 && l.full.Load():
			// there are none, or no longer ones
			return 0, false
		case l.mu.next != nil && (grown == 3 || l.HasQuota(group) && l.mu.next.size >= l.mu.quota.segment):
			return 0, true
		case l.mu.next != nil: // made when the log needed no longer ones
			if l.HasQuota(group) {
				l.growTo(min(4*room, l.mu.quota.segment))
			} else {
				l.growTo(4 * room)
			}
			l.rotate()
			grown++
		default:
			if l.awaitRoom() != nil && !l.mu.stuck {
				return 0, true
			}
		}
	}
	return 0, true
}
