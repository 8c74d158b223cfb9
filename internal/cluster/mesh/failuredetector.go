package mesh

import (
	"sync"
	"time"
)

// The failure detector measures time in heartbeat intervals. A peer misses a heartbeat for each
// interval in which this node was running but received no data from that peer.
const (
	heartbeatInterval = 25 * time.Millisecond
	// minMissedBeats and maxMissedBeats are the bounds of the adaptive timeout: the number of
	// heartbeats that a peer may miss before it is considered dead.
	minMissedBeats = 6
	maxMissedBeats = 20
	// gapRetention is how long a late heartbeat continues to raise the timeout.
	gapRetention = time.Minute
)

// MinSilence is the shortest time without data from a peer after which a node closes its link.
const MinSilence = (minMissedBeats - 1) * heartbeatInterval

// failureDetector adapts a peer's timeout to how regularly its heartbeats arrive. A live node on an
// overloaded machine sends heartbeats late. It needs a longer timeout, because wrongly declaring it
// dead causes elections. A gap between heartbeats that is longer than maxMissedBeats intervals
// counts as a real failure. Such a gap does not raise the timeout, even if the peer comes back.
type failureDetector struct {
	mu     sync.Mutex
	maxGap int32 // longest recent gap between heartbeats, in heartbeat intervals
	// reportedGap is the longest recent gap between the peer's heartbeats, as measured by the peer
	// when sending them. This lets the peer report that it is running late before its delays cause
	// a timeout on this node.
	reportedGap int32
	maxGapTime  time.Time // when maxGap was recorded
	lastBeat    time.Time // time of the last heartbeat
	// beats is the total number of heartbeats that this node had sent at time lastBeat. Only
	// recordSent uses it.
	beats    uint32
	timedOut bool // true if the last link was closed because of missed heartbeats
}

// threshold returns the number of heartbeats that the peer may miss: 1.5 times the longest recent
// gap, clamped between minMissedBeats and maxMissedBeats.
func (d *failureDetector) threshold() int32 {
	d.mu.Lock()
	defer d.mu.Unlock()
	late := max(d.maxGap, d.reportedGap)
	return max(minMissedBeats, min(late+late/2, maxMissedBeats))
}

// setReportedGap records the heartbeat delay that the peer measured for itself.
func (d *failureDetector) setReportedGap(late byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.reportedGap = int32(late)
}

// recordBeat records a heartbeat that arrived after the given number of missed ones.
func (d *failureDetector) recordBeat(missing int32) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lastBeat = time.Now()
	d.recordGap(missing)
}

// markTimedOut records that the peer was considered dead because of missed heartbeats.
func (d *failureDetector) markTimedOut() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.timedOut = true
}

// recordReconnect is called when a new link to the peer is up. If the previous link timed out only
// a moment ago, the peer was slow rather than dead. The time since its last heartbeat is then
// recorded as a gap, which raises the threshold.
func (d *failureDetector) recordReconnect() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timedOut {
		d.timedOut = false
		d.recordGap(int32(min(time.Since(d.lastBeat)/heartbeatInterval, maxMissedBeats+1)))
	}
}

// recordSent measures how regularly this node sends its own heartbeats. The beats parameter is the
// total number of heartbeats sent so far. recordSent returns the longest recent gap between two
// sent heartbeats, measured in heartbeat intervals. That value is reported to peers.
func (d *failureDetector) recordSent(now time.Time, beats uint32) (late byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.lastBeat.IsZero() {
		// The heartbeat thread may have sent several heartbeats since lastBeat. Each of them except
		// the latest accounts for one interval of the elapsed time. Subtract those intervals to get
		// the gap.
		others := max(beats-d.beats, 1) - 1
		d.recordGap(int32(now.Sub(d.lastBeat)/heartbeatInterval) - int32(others))
	}
	if beats != d.beats {
		d.lastBeat, d.beats = now, beats
	}
	return byte(d.maxGap)
}

// recordGap updates maxGap with a gap measured in heartbeat intervals. It must be called with mu
// held.
func (d *failureDetector) recordGap(gap int32) {
	now := time.Now()
	if now.Sub(d.maxGapTime) > gapRetention {
		d.maxGap = 0
	}
	if gap >= d.maxGap && gap <= maxMissedBeats {
		d.maxGap, d.maxGapTime = gap, now
	}
}
