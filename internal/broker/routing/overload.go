package routing

import (
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// This file exchanges lag and the state of parked connections. See docs/design/overload.md.

// linkLag measures the lag of one link and its peer.
type linkLag struct {
	probe    fairshare.Probe
	shortest atomic.Int64 // round trip in nanoseconds; 0 if it is unknown
	reported atomic.Int64 // the peer's own lag in nanoseconds
}

// roundTripDrift is how much each measurement may raise linkLag.shortest, which thereby follows a
// network that has become slower.
const roundTripDrift = 20 * time.Microsecond

func (l *linkLag) recordResponse(reported uint64) {
	roundTrip := l.probe.Finish()
	if shortest := time.Duration(l.shortest.Load()); shortest != 0 {
		roundTrip = min(roundTrip, shortest+roundTripDrift)
	}
	l.shortest.Store(int64(roundTrip))
	l.reported.Store(int64(reported))
}

// Lag implements broker.PeerHealth.
func (n *PeerNodes) Lag() (lag time.Duration) {
	for _, o := range *n.all.Load() {
		if !o.responds() {
			continue
		}
		l := o.lag.Load()
		roundTrip := l.probe.Lag(func() { o.out.sendFrame(frameAskLag, nil) })
		lag = max(lag, roundTrip-time.Duration(l.shortest.Load()), time.Duration(l.reported.Load()))
	}
	return lag
}

// ReportSessionsBehind implements broker.PeerHealth.
func (n *PeerNodes) ReportSessionsBehind() {
	for _, o := range *n.all.Load() {
		o.out.sendFrame(frameBehind, nil)
	}
}

// RequestReattach implements broker.ShardRoutes.
func (n *PeerNodes) RequestReattach(shard int, token uint64) {
	if uint8(token) == uint8(n.self) {
		n.b.Shards.HastenReattach(shard, token)
	}
	for _, o := range *n.all.Load() {
		if uint8(token) == uint8(o.number) {
			o.out.sendFrame(frameReattach, binary.AppendUvarint([]byte{byte(shard)}, token))
		}
	}
}

// ReportParked implements broker.ShardRoutes.
func (n *PeerNodes) ReportParked() {
	n.reportingParked.Lock()
	defer n.reportingParked.Unlock()
	shards := n.b.Shards.ParkedShards()
	n.parked.Store(shards)
	for _, o := range *n.all.Load() {
		o.out.sendFrame(frameParked, binary.AppendUvarint(nil, shards))
	}
}

// MayBeParked implements broker.ShardRoutes.
func (n *PeerNodes) MayBeParked(shard int, token uint64) bool {
	matches := func(node, parked uint64) bool {
		return parked>>shard&1 != 0 && (token == 0 || uint8(token) == uint8(node))
	}
	for _, o := range *n.all.Load() {
		if matches(o.number, o.parked.Load()) && (o.out.linked.Load() || o.isRecentlyLost()) {
			return true
		}
	}
	return matches(n.self, n.parked.Load())
}

func (n *peerNode) isRecentlyLost() bool {
	_, since := n.out.downSince()
	return time.Since(since) < returnTime
}

// HasOwner implements broker.ShardRoutes.
func (n *PeerNodes) HasOwner(shard int) bool {
	return !n.shards[shard].ownerless() && !n.IsInMinority()
}
