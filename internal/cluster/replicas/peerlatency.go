package replicas

import (
	"encoding/binary"
	"time"
)

// pingInterval is how often the round-trip time and clock skew of each peer are measured.
const pingInterval = 5 * time.Second

// NodeRoundTrip is the measured round trip to another node, and the offset of its clock.
type NodeRoundTrip struct {
	RoundTrip time.Duration // includes the time that the request and response spend in send queues
	// Skew is how far the peer's clock is ahead of this node's, accurate to half a round trip.
	Skew time.Duration
	sent time.Duration // time of the request, relative to Peers.began
}

// RoundTrips returns the latest measurement for each linked peer, keyed by node number.
func (con *Controller) RoundTrips() map[uint64]NodeRoundTrip {
	all := map[uint64]NodeRoundTrip{}
	if x := con.o.Peers; x != nil {
		x.mu.Lock()
		defer x.mu.Unlock()
		for node, at := range x.mu.distances {
			if _, linked := x.mu.links[node]; linked {
				all[node] = at
			}
		}
	}
	return all
}

// pingLoop runs until Stop is called. Every pingInterval, it sends each peer a time request and
// repeats this node's announcements; see repeatAnnouncements.
func (con *Controller) pingLoop() {
	tick := time.NewTicker(pingInterval)
	defer tick.Stop()
	for x := con.o.Peers; ; {
		for _, n := range x.Nodes() {
			if n.Number != x.node {
				x.requestTime(n.Number)
				x.repeatAnnouncements(n.Number)
			}
		}
		select {
		case <-con.stopping.Done():
			return
		case <-tick.C:
		}
	}
}

// requestTime asks a node for its clock reading. It returns the time at which the request was sent,
// relative to Peers.began.
func (peers *Peers) requestTime(node uint64) time.Duration {
	sent := time.Since(peers.began)
	peers.post(node, binary.AppendUvarint([]byte{msgTimeRequest}, uint64(sent)))
	return sent
}

// recordRoundTrip records a node's response to a time request. The second argument is the time at
// which the request was sent, relative to Peers.began. The third is the peer's clock reading, in
// milliseconds.
func (peers *Peers) recordRoundTrip(node uint64, sent time.Duration, remoteTime int64) {
	now := peers.clock.Load()
	if now == nil {
		return
	}
	trip := time.Since(peers.began) - sent
	skew := time.Duration(remoteTime-now.Now())*time.Millisecond + trip/2
	peers.mu.Lock()
	defer peers.mu.Unlock()
	peers.mu.distances[node] = NodeRoundTrip{trip, skew, sent}
}

// FollowerLag summarizes how far a node's replicas lag in the partitions that this node leads.
type FollowerLag struct {
	OutOfSync int
	// These are maximums over the node's replicas: the lag in entries, the lag in bytes, and the
	// age of the oldest missing entry.
	Lag      uint64
	LagBytes int64
	LagTime  time.Duration
}

// FollowerLags returns the lag of each node, keyed by node number, and the number of partitions
// with no known leader. It blocks while it reads the status of each Raft group.
func (con *Controller) FollowerLags() (by map[uint64]FollowerLag, leaderless int) {
	by = map[uint64]FollowerLag{}
	for _, p := range con.partitions() {
		l, ok := p.Log().(*ClusterLog)
		if !ok {
			continue
		}
		leader, local := l.leaderNode(), l.replica()
		if leader == 0 {
			leaderless++
		}
		if leader != l.peers.node || local == nil {
			continue
		}
		for _, r := range local.Status().Replicas {
			f := by[r.Node]
			if !r.InSync && !r.Learner {
				f.OutOfSync++
			}
			f.Lag, f.LagBytes, f.LagTime = max(f.Lag, r.Lag), max(f.LagBytes, r.LagBytes), max(f.LagTime, r.LagTime)
			by[r.Node] = f
		}
	}
	return by, leaderless
}

// Elections returns the number of times this node has become the leader of a log.
func (con *Controller) Elections() uint64 {
	if con.o.Peers == nil {
		return 0
	}
	return con.o.Peers.elections.Load()
}
