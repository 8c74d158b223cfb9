package replicas

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// newVoters returns in-sync voters on the nodes 1 to n.
func newVoters(n uint64) (have []replog.ReplicaProgress) {
	for i := range n {
		have = append(have, replog.ReplicaProgress{Member: replog.Member{Replica: i + 1, Node: i + 1}, Match: 1, InSync: true})
	}
	return have
}

func TestLearnerOfEarlierPlacementIsRemoved(t *testing.T) {
	stale := replog.Member{Replica: 4, Node: 2, Learner: true}
	got, done := nextChange(append(newVoters(1), replog.ReplicaProgress{Member: stale}), []catalog.Replica{{ID: 1, Node: 1}, {ID: 6, Node: 2}}, 1)
	if want := []replog.MemberChange{{Member: stale, Remove: true}}; done || !slices.Equal(got, want) {
		t.Errorf("got %v, %t; want %v", got, done, want)
	}
}

func TestLeaderDoesNotDemoteItself(t *testing.T) {
	if got, done := nextChange(newVoters(2), []catalog.Replica{{ID: 1, Node: 1, Learner: true}, {ID: 2, Node: 2}}, 1); done || len(got) > 0 {
		t.Errorf("got %v, %t; want a leadership transfer first", got, done)
	}
}

func TestHealthyVotersAreNotRemovedInFavorOfFailedOnes(t *testing.T) {
	for _, c := range []struct {
		down, low, removed []uint64
		want               bool
	}{
		{removed: []uint64{2, 3}, want: true},
		{down: []uint64{4, 5}, removed: []uint64{2, 3}},
		{low: []uint64{4, 5}, removed: []uint64{2, 3}},
		{down: []uint64{5}, removed: []uint64{2, 3}},
		{down: []uint64{4, 5}, removed: []uint64{5}, want: true},
		{down: []uint64{4}, low: []uint64{5}, removed: []uint64{4, 5}, want: true},
	} {
		x, have := NewPeers(1, nil, nil), newVoters(5)
		var changes []replog.MemberChange
		for _, h := range have {
			if !slices.Contains(c.down, h.Node) {
				x.mu.links[h.Node] = time.Now()
			}
			if slices.Contains(c.low, h.Node) {
				x.setHealth(h.Node, flagDiskLow)
			}
			if slices.Contains(c.removed, h.Node) {
				changes = append(changes, replog.MemberChange{Member: h.Member, Remove: true})
			}
		}
		if got := x.isSafeChange(have, changes); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}

// The new leader's announcement is lost, and the link to the previous leader stays up.
func TestLostLeaderAnnouncementIsRepeated(t *testing.T) {
	observer := NewPeers(2, nil, nil)
	stale := &ClusterLog{peers: observer, group: 9, machine: &listener{}, placement: &catalog.Placement{}, leader: 3, term: 4}
	observer.mu.logs[9] = stale
	leader := NewPeers(1, func(_ uint64, message []byte) bool { observer.HandleMessage(1, message); return true }, nil)
	leader.mu.logs[9] = &ClusterLog{peers: leader, group: 9, machine: &listener{}, placement: &catalog.Placement{}, leader: 1, term: 5}
	if leader.Linked(2); stale.leaderNode() != 1 {
		t.Errorf("the known leader is node %d, want 1", stale.leaderNode())
	}
}

func TestShardMoveWaitsForAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peers := NewPeers(1, nil, nil)
		peers.nodes.Store(&[]catalog.Node{{Number: 1}, {Number: 2}})
		shard, partition := &ClusterLog{peers: peers, machine: sessionMachine{}}, &ClusterLog{peers: peers}
		for _, flag := range []healthFlags{flagMoving, flagBusy, flagRecovering} {
			if peers.setHealth(2, flag); !shard.mustDelayMove() || partition.mustDelayMove() {
				t.Errorf("flag %b must delay session shards, and only those", flag)
			}
			if time.Sleep(maxMoveDelay); shard.mustDelayMove() || !shard.mustDelayMove() {
				t.Errorf("flag %b must let exactly one move pass after %v", flag, maxMoveDelay)
			}
			if peers.setHealth(2, 0); shard.mustDelayMove() {
				t.Error("a move waits although no node is busy")
			}
		}
	})
}

func TestLeadershipReturnsWhenTheLagAllows(t *testing.T) {
	peers := NewPeers(1, nil, nil)
	peers.nodes.Store(&[]catalog.Node{{Number: 1}, {Number: 2}})
	var load overloadDetector
	for i, c := range []struct {
		lag    time.Duration
		checks int
		waits  bool
	}{{time.Minute, 1, false}, {0, 8, false}, {overloadLag, 4, true}, {0, 2, true}, {0, 6, false}} {
		for range c.checks {
			peers.setOwnFlag(flagOverloaded, load.record(c.lag))
		}
		for _, l := range []*ClusterLog{{peers: peers, machine: sessionMachine{}}, {peers: peers}} {
			if l.mustDelayMove() != c.waits {
				t.Errorf("step %d: the move waits: %t", i, !c.waits)
			}
		}
	}
}
