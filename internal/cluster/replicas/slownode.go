package replicas

import (
	"math/bits"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// This file detects that this node, its disk or a link to it is too slow. The detectors are owned
// by monitorHealth. They count health checks instead of elapsed time, so even a long process
// pause counts as only one slow check.

const (
	// The disk counts as slow once writes have taken at least slowWrite for slowChecks consecutive
	// checks. It then counts as slow for another slowHoldChecks checks. This hold is needed because
	// a node that has given up its leaderships may write so little that its disk appears fast.
	slowWrite      = 500 * time.Millisecond
	slowChecks     = 10
	slowHoldChecks = 60
	// The disk also counts as slow once slow writes have made the node give up leaderships in
	// stuckChecks checks, with fewer than slowChecks checks between one and the next. Otherwise the
	// leaderships would be handed back to the node, and lost again.
	stuckChecks = 3
	// starvedFactor is how much of a write's time a process may have lost for each wait for a CPU
	// that it has noticed. Short waits go unnoticed, and a write spans several checks.
	starvedFactor = 10
)

type slowDiskDetector struct {
	streak, hold int
	transfers    uint64 // result of CountStuckTransfers at the last check
	// stuck counts the checks that found a new transfer, and sinceStuck the checks since the last
	// of them.
	stuck, sinceStuck int
	starved           time.Duration // result of StarvedTime at the last check
}

// recordTransfers records the result of replog.Host.CountStuckTransfers at one check.
func (d *slowDiskDetector) recordTransfers(count uint64) {
	d.sinceStuck++
	if count != d.transfers {
		d.transfers, d.stuck, d.sinceStuck = count, d.stuck+1, 0
	}
	if d.stuck >= stuckChecks {
		d.stuck, d.hold = 0, slowHoldChecks
	} else if d.sinceStuck >= slowChecks {
		d.stuck = 0
	}
}

// recordLatency records the write latency and replog.Host.StarvedTime at one check, and reports
// whether the disk is slow.
func (d *slowDiskDetector) recordLatency(latency, starved time.Duration) bool {
	latency -= starvedFactor * (starved - d.starved)
	d.streak, d.starved = d.streak+1, starved
	if latency < slowWrite {
		d.streak = 0
	}
	d.hold = max(0, d.hold-1)
	if d.streak >= slowChecks {
		d.hold = slowHoldChecks
	}
	return d.hold > 0
}

const (
	// A node is overloaded while Options.Lag has been at least overloadLag at overloadChecks of
	// the last eight checks.
	overloadLag    = 25 * time.Millisecond
	overloadChecks = 3
)

// overloadDetector has a bit for each of the last checks.
type overloadDetector uint8

// record adds the lag at one check, and reports whether the node is overloaded.
func (d *overloadDetector) record(lag time.Duration) bool {
	if *d <<= 1; lag >= overloadLag {
		*d |= 1
	}
	return bits.OnesCount8(uint8(*d)) >= overloadChecks
}

// A link is probed for delay only if it has delivered at least busyLinkBytes of Raft data since the
// previous health check.
const busyLinkBytes = 256 << 10

// linkProbe detects that the Raft messages from one node are queuing up on the link. A replica
// cannot detect such lag by itself: it learns of the leader's newer entries only from the messages
// that are still queued. So this node sends a time request (msgTimeRequest) over a busy link. The
// response waits in the same queue as the Raft messages, and a late response reveals the
// congestion.
type linkProbe struct {
	received    int64         // bytes received until the last check
	sent        time.Duration // time of the last check's request since Peers.began; 0 if none
	isCongested bool
}

// probeLinks returns the state of each link at this check, given its state at the previous one.
func (peers *Peers) probeLinks(host *replog.Host, previous map[uint64]linkProbe) map[uint64]linkProbe {
	next := map[uint64]linkProbe{}
	for _, n := range peers.Nodes() {
		old, p := previous[n.Number], linkProbe{received: host.CountReceivedBytes(n.Number)}
		if p.received-old.received >= busyLinkBytes {
			peers.mu.Lock()
			p.isCongested = peers.mu.distances[n.Number].sent < old.sent
			peers.mu.Unlock()
			p.sent = peers.requestTime(n.Number)
		}
		next[n.Number] = p
	}
	return next
}
