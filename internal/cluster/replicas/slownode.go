package replicas

import (
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// This file detects that this node's disk, or a link to this node, is too slow. Both detectors are
// owned by monitorHealth. They count checks instead of time, so a process pause counts only once.

const (
	// The disk is slow once writes have taken at least slowWrite for slowChecks consecutive checks.
	// It stays so for slowHoldChecks, because a node without leaderships may write little.
	slowWrite      = 500 * time.Millisecond
	slowChecks     = 10
	slowHoldChecks = 60
)

type slowDiskDetector struct{ streak, hold int }

// recordLatency records the write latency at one check, and reports whether the disk is slow.
func (d *slowDiskDetector) recordLatency(latency time.Duration) bool {
	if d.streak++; latency < slowWrite {
		d.streak = 0
	}
	if d.hold = max(0, d.hold-1); d.streak >= slowChecks {
		d.hold = slowHoldChecks
	}
	return d.hold > 0
}

// busyLinkBytes is the amount of Raft data per health check from which a link is probed.
const busyLinkBytes = 256 << 10

// linkProbe measures the delay of one node's Raft messages. A replica cannot see that it lags while
// the messages that would show it are still queued. The response to a time request waits in the
// same queue, so a late response on a busy link reveals the backlog.
type linkProbe struct {
	received   int64         // bytes received until the last check
	sent       time.Duration // time of the last check's request since Peers.began; 0 if none
	backlogged bool
}

// probeLinks returns the state of each link at this check, given its state at the previous one.
func (peers *Peers) probeLinks(host *replog.Host, previous map[uint64]linkProbe) map[uint64]linkProbe {
	next := map[uint64]linkProbe{}
	for _, n := range peers.Nodes() {
		old, p := previous[n.Number], linkProbe{received: host.CountReceivedBytes(n.Number)}
		if p.received-old.received >= busyLinkBytes {
			peers.mu.Lock()
			p.backlogged = peers.mu.distances[n.Number].sent < old.sent
			peers.mu.Unlock()
			p.sent = peers.requestTime(n.Number)
		}
		next[n.Number] = p
	}
	return next
}
