package wal

// Under load, the reclaimer tolerates as much dead (discarded) data as live data. Copying the live
// data out of a segment would rarely pay off then, because much of it is discarded soon afterwards.
// FreeDead applies tighter limits when the log is quiet or the disk is full.

// LogUsage is the disk space of a log, in bytes.
type LogUsage struct {
	Files int64 // all segment files, including preallocated space
	Live  int64 // the entries and snapshots that have not been discarded
}

// Usage returns the current disk space of the log.
func (l *Log) Usage() (u LogUsage) {
	for _, bytes := range l.liveBytes() {
		u.Live += bytes
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	u.Files = l.usedBytes()
	return u
}

const (
	// A segment is worth copying if its dead data exceeds its size divided by quietDeadDivisor, or
	// by fullDeadDivisor on a full disk.
	quietDeadDivisor, fullDeadDivisor = 4, 16
	// minDeadBytes is the amount of dead data that justifies a sync or a copy, unless the disk is
	// full.
	minDeadBytes = 4 << 20
	// maxCopiedBytes limits the copies of one FreeDead call.
	maxCopiedBytes = 256 << 20
)

// FreeDead frees the segments of discarded entries without waiting for further writes. If isQuiet
// is set or the disk is full, it also moves the live data out of partly dead segments. It blocks,
// and reports whether it has stopped early and should be called again. Any error but ErrClosed has
// stopped the log.
func (l *Log) FreeDead(isQuiet bool) (hasMore bool, err error) {
	err = l.runOnReclaimer(func() error {
		if dead := l.unwrittenDeadBytes(); dead >= minDeadBytes || dead > 0 && l.Full() {
			if err := l.sync(); err != nil {
				return err
			}
		}
		u := l.Usage()
		l.isTidying = l.Full() || isQuiet && u.Files-u.Live > u.Live/quietDeadDivisor+minDeadBytes
		defer func() { l.isTidying = false }()
		for limit := l.stats.copied.Load() + maxCopiedBytes; ; {
			copied := l.stats.copied.Load()
			if err := l.reclaimSegments(); err != nil {
				return err
			}
			if now := l.stats.copied.Load(); now == copied || now >= limit || l.isAwaitingSpace() {
				hasMore = now >= limit
				return nil
			}
		}
	})
	return hasMore, err
}

// isAwaitingSpace reports whether the last pass has left no free segment, so that the next one
// could copy only a part of a segment.
func (l *Log) isAwaitingSpace() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.stuck && len(l.mu.free) == 0
}

// unwrittenDeadBytes returns the size of the entries that become dead once the groups' new
// compaction points are written to disk.
func (l *Log) unwrittenDeadBytes() (bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, g := range l.mu.dirty {
		if g.app.dirtyBase {
			g.mu.RLock()
			bytes += g.mu.size(g.mu.base.Index+1, g.app.base.Index+1)
			g.mu.RUnlock()
		}
	}
	return bytes
}

// findPartlyDead returns the sealed cold segment with the largest share of dead records, or nil if
// no segment is worth copying. The unwritten space at the end of a segment does not count as dead,
// because the segment that receives the copies would leave as much unused. live maps each segment
// to its live bytes.
func (l *Log) findPartlyDead(cold []*segment, open *segment, live map[*segment]int64) (best *segment) {
	divisor := int64(quietDeadDivisor)
	if l.Full() {
		divisor = fullDeadDivisor
	}
	var bestShare float64
	for _, s := range cold {
		dead := s.off - headerPage - live[s]
		if share := float64(dead) / float64(s.size); s != open && live[s] > 0 && !s.isAwaitingRepair() && s.refs.Load() == 0 && dead > s.size/divisor && share > bestShare {
			best, bestShare = s, share
		}
	}
	return best
}
