package replicas

import (
	"encoding/binary"
	"time"
)

// measurePause is the time between two questions to a node how long an answer takes, and what time
// it is there.
const measurePause = 5 * time.Second

// NodeRoundTrip is the measured round trip to another node, and the offset of its clock.
type NodeRoundTrip struct {
	RoundTrip time.Duration // of a message and its answer, with what was to be sent before them
	// how far its node time is ahead of this node's, to within half a round trip
	Skew time.Duration
}

// Distances gives those of the nodes to which there is a link, by number.
func (d *Controller) Distances() map[uint64]NodeRoundTrip {
	all := map[uint64]NodeRoundTrip{}
	if x := d.o.Peers; x != nil {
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

// measure asks all nodes now and then, until Stop.
func (d *Controller) measure() {
	tick := time.NewTicker(measurePause)
	defer tick.Stop()
	for x := d.o.Peers; ; {
		for _, n := range x.Nodes() {
			if n.Number != x.node {
				x.post(n.Number, binary.AppendUvarint([]byte{msgTime}, uint64(time.Since(x.began))))
			}
		}
		select {
		case <-d.stopping.Done():
			return
		case <-tick.C:
		}
	}
}

// timed takes the answer to a question that was sent at a time since x began, and what time it was
// there.
func (x *Peers) timed(node uint64, sent time.Duration, there int64) {
	now := x.clock.Load()
	if now == nil {
		return
	}
	trip := time.Since(x.began) - sent
	skew := time.Duration(there-now.Now())*time.Millisecond + trip/2
	x.mu.Lock()
	defer x.mu.Unlock()
	x.mu.distances[node] = NodeRoundTrip{trip, skew}
}

// FollowerLag is how the replicas on a node keep up with the partitions that this one leads.
type FollowerLag struct {
	OutOfSync int
	// Of the one that lacks most: entries, bytes, and for how long it has lacked the oldest of
	// them.
	Lag      uint64
	LagBytes int64
	LagTime  time.Duration
}

// Following gives that of each node, by number, and how many partitions have no leader that this
// node knows. It waits for the logs.
func (d *Controller) Following() (by map[uint64]FollowerLag, leaderless int) {
	by = map[uint64]FollowerLag{}
	for _, p := range d.partitions() {
		l, ok := p.Log().(*ClusterLog)
		if !ok {
			continue
		}
		leader, local := l.leaderNode(), l.replica()
		if leader == 0 {
			leaderless++
		}
		if leader != l.x.node || local == nil {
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

// Elections is how often this node has begun to lead a log.
func (d *Controller) Elections() uint64 {
	if d.o.Peers == nil {
		return 0
	}
	return d.o.Peers.elections.Load()
}
