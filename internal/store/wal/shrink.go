package wal

import (
	"slices"
	"time"
)

// Shrinking.
//
// The log keeps about a dozen segments, even if little of their data is live. A burst of
// short-lived writes therefore leaves hundreds of megabytes of files behind. To free that space
// once the load has fallen, the reclaimer lowers the segment size and replaces the oversized
// segments.
const (
	// firstShrinkWindow is the initial length of the period over which the load is measured. The
	// period doubles whenever segments grow again after shrinking. Under a load that recurs within
	// minutes, the log therefore eventually stops shrinking its segments.
	firstShrinkWindow = 8 * time.Second
	// maxShrinkBackoff is how often the period can double.
	maxShrinkBackoff = 6
	// minShrunkSegment is the size, in bytes, below which segments do not shrink.
	minShrunkSegment = 1 << 20
	// shrinkFactor is the minimum ratio of the old segment size to the new one. A smaller reduction
	// is not made.
	shrinkFactor = 4
	// toleratedWaste is the unused space, in bytes, that does not cause the log to shrink. The log
	// shrinks only if its files take more than 1.5*live + toleratedWaste bytes, where live is the
	// size of the live data.
	toleratedWaste = 32 << 20
)

// shrinkState decides when the log shrinks. It is guarded by Log.mu.
type shrinkState struct {
	since    time.Time // start of the current window
	appended int64     // total bytes written to hot segments when the window started
	backoff  int       // number of times that the window has doubled
	shrunk   bool      // segments have not grown since they last shrank
	running  bool      // shrink is running, and its rotations must not grow the segments
	// wanted is the segment size, in bytes, that suits the load measured in the last window. It is
	// 0 unless the reclaimer should try to shrink the log.
	wanted int64
}

// measureLoad measures the write load over consecutive time windows. The parameter now is the
// current time. If the current window is over, measureLoad evaluates it and starts the next one. It
// reports whether the reclaimer should try to shrink the log.
func (l *Log) measureLoad(now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	s, appended := &l.mu.shrink, l.stats.written.Load()-l.stats.copied.Load()
	elapsed := now.Sub(s.since)
	if elapsed < firstShrinkWindow<<min(s.backoff, maxShrinkBackoff) {
		return false
	}
	// Choose a size that takes 2*fillTime to fill at the measured rate. With much smaller segments,
	// the size would soon grow again.
	wanted := int64(float64(appended-s.appended) * float64(2*fillTime) / float64(elapsed))
	s.since, s.appended = now, appended
	wanted = max(wanted, minShrunkSegment)
	if l.usedBytes() <= toleratedWaste || shrinkFactor*wanted > l.mu.size && !l.hasOversized() {
		return false
	}
	s.wanted = wanted
	return true
}

// shrink lowers the segment size if measureLoad has asked for it and most of the files hold no live
// data. It then frees the oversized segments. It runs on the reclaimer's goroutine.
func (l *Log) shrink() error {
	l.mu.Lock()
	wanted := l.mu.shrink.wanted
	l.mu.shrink.wanted = 0
	l.mu.Unlock()
	if wanted == 0 || l.SpaceCritical() || !l.lowerSegmentSize(wanted) {
		return nil
	}
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.mu.shrink.running = false
	}()
	if err := l.replaceOddSpares(); err != nil {
		return err
	}
	l.leaveOversized()
	if err := l.sync(); err != nil { // afterwards, the index lists all records of the full segments
		return err
	}
	for range l.markOversized() { // a pass evacuates only one cold segment
		if err := l.reclaimSegments(); err != nil {
			return err
		}
	}
	return l.fillPool() // replace the spare segments that the copies have used up
}

// lowerSegmentSize lowers the size of new segments to what the load and the live data need, if that
// is worthwhile. It reports whether there are oversized segments to replace, and if so sets
// l.mu.shrink.running.
func (l *Log) lowerSegmentSize(wanted int64) bool {
	live := l.Usage().Live
	size := int64(minShrunkSegment)
	for size < max(wanted, live/targetMaxSegments) {
		size *= growthFactor
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &l.mu.shrink
	if l.usedBytes() <= live+live/2+toleratedWaste {
		return false
	}
	if shrinkFactor*size <= l.mu.size {
		l.mu.size, s.shrunk = size, true
	}
	s.running = l.hasOversized()
	return s.running
}

// isOversized reports whether s is much larger than a new segment. l.mu must be held.
func (l *Log) isOversized(s *segment) bool { return s.size >= shrinkFactor*l.mu.size }

// hasOversized reports whether any segment in use is oversized. l.mu must be held.
func (l *Log) hasOversized() bool {
	return slices.ContainsFunc(l.mu.hot, l.isOversized) || slices.ContainsFunc(l.mu.cold, l.isOversized)
}

// leaveOversized switches the log to new segments until neither the active nor the next segment is
// oversized, or until no next segment can be created.
func (l *Log) leaveOversized() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for range 3 { // the active and the next segment, and a spare that was pinned
		for l.mu.next == nil {
			if l.mu.stuck || l.checkOpen() != nil || l.awaitSpace() != nil {
				return
			}
		}
		if l.checkOpen() != nil || !l.isOversized(l.mu.active) && !l.isOversized(l.mu.next) {
			return
		}
		l.rotate()
	}
}

// markOversized marks the full, oversized segments in which at most half of the space is live data,
// so that the reclaimer moves that data out and frees them. It returns the number of segments
// marked.
func (l *Log) markOversized() (marked int) {
	if slices.ContainsFunc(l.allGroups(), (*groupLog).isWritingSnapshot) {
		return 0
	}
	live := l.liveBytes()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range slices.Concat(l.mu.hot, l.mu.cold) {
		if s == l.mu.active || !l.isOversized(s) || isMostlyLive(s, live) || s.damage.Load() != nil || s.end.Load() < s.off {
			continue
		}
		if s == l.mu.coldOpen {
			l.closeCold()
		}
		s.evacuating.Store(true)
		marked++
	}
	return marked
}
