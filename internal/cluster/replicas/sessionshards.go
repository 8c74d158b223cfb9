package replicas

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// SessionShard is the state machine of a session shard. Its leader is the node that serves the
// shard's sessions, so it accepts no commands from other nodes.
type SessionShard interface {
	replog.DurableMachine
	handoverPreparer
	// Discard deletes the state, after this node's replica has been deleted.
	Discard() error
	// IsNodeBusy reports whether connections on this node wait for a new owner of any shard, or
	// the node is copying a large message to its shards.
	IsNodeBusy() bool
	// IsNodeRecovering reports whether this node serves a shard that is only partly in memory, or
	// buffers messages for an unreachable node.
	IsNodeRecovering() bool
}

// reconcileSessions opens the logs of the session shards on the first call, and later updates their
// placement to match the catalog.
func (con *Controller) reconcileSessions(s *catalog.Table) error {
	r := s.Sessions
	if con.o.Sessions == nil || r == nil || r == con.sessions.record {
		return nil
	}
	for i, group := range r.Groups {
		var err error
		if con.sessions.record == nil {
			con.sessions.logs[i], err = con.o.Logs.Open(group, sessionMachine{con.o.Sessions[i]}, ReplicationSettings{}, r.Place(i))
		} else if old := con.sessions.record.Place(i); !old.Equal(r.Place(i)) {
			err = con.sessions.logs[i].Set(ReplicationSettings{}, r.Place(i))
		}
		if err != nil {
			return fmt.Errorf("session shard %d: %w", i, err)
		}
	}
	con.sessions.record = r
	return nil
}

func (l *ClusterLog) isSessionShard() bool {
	_, ok := l.machine.(sessionMachine)
	return ok
}

// awaitsPreferredLeader reports whether a session shard is due to move to a node that is still
// starting. Handing it to another node meanwhile would move its sessions twice.
func (l *ClusterLog) awaitsPreferredLeader() bool {
	l.mu.Lock()
	preferred := l.placement.PreferredLeader
	l.mu.Unlock()
	return preferred != 0 && l.rateLeader(preferred) == absentLeader
}

const (
	// maxMoveDelay limits how long other nodes can delay each planned move.
	maxMoveDelay = 30 * time.Second
	// moveStagger is how much longer each node waits than the one before it in the node list, so
	// that they do not all start when a move has ended.
	moveStagger = 3 * reconcileInterval
)

// mustDelayMove reports whether a planned move of the log's leadership should wait. A session shard
// waits while a node is busy with an earlier move, because overlapping moves can create
// reattachments faster than the cluster completes them. Any log waits while a node is overloaded,
// unless this node must give up its leaderships.
func (l *ClusterLog) mustDelayMove() bool {
	peers := l.peers
	var flags healthFlags
	if l.rateLeader(peers.node) == healthyLeader {
		// A recovering node reads from disk for each message and each partly loaded shard.
		flags = flagOverloaded | flagRecovering
	}
	if l.isSessionShard() {
		flags |= flagMoving | flagBusy
	} else {
		flags &^= flagRecovering
	}
	busy := slices.ContainsFunc(peers.Nodes(), func(n catalog.Node) bool { return peers.hasFlag(n.Number, flags) })
	if !busy && !l.isSessionShard() {
		return false
	}
	rank := slices.IndexFunc(peers.Nodes(), func(n catalog.Node) bool { return n.Number == peers.node })
	peers.mu.Lock()
	defer peers.mu.Unlock()
	if busy {
		peers.mu.nextMoveAt = time.Now().Add(time.Duration(rank) * moveStagger)
	}
	if peers.mu.moveDelayedSince.IsZero() {
		peers.mu.moveDelayedSince = time.Now()
	}
	if (busy || time.Now().Before(peers.mu.nextMoveAt)) && time.Since(peers.mu.moveDelayedSince) < maxMoveDelay {
		return true
	}
	peers.mu.moveDelayedSince = time.Time{}
	return false
}

// handOverPaced is like handOver for a planned move. After moving a session shard, it pauses for as
// long as that took, so that a busy cluster moves its shards more slowly.
func (l *ClusterLog) handOverPaced(to uint64) bool {
	if !l.isSessionShard() {
		return l.handOver(to)
	}
	l.peers.setOwnFlag(flagMoving, true)
	defer l.peers.setOwnFlag(flagMoving, false)
	began := time.Now()
	moved := l.handOver(to)
	if moved {
		time.Sleep(min(time.Since(began), reconcileStepWait))
	}
	return moved
}

// SetServing tells the peers whether this node can serve sessions. They hand it no session shard
// while it cannot. A node with session shards starts in that state.
func (con *Controller) SetServing(serving bool) {
	if con.o.Peers != nil && con.o.Sessions != nil {
		con.o.Peers.setOwnFlag(flagNotServing, !serving)
	}
}

// IsServing returns the argument of a node's last call of SetServing, as far as this node knows.
func (con *Controller) IsServing(node uint64) bool {
	return con.o.Peers == nil || !con.o.Peers.hasFlag(node, flagNotServing)
}

// HandOverSessions moves the session shards of a stopping node to its peers, one at a time. After
// the given time or three failures, it moves the rest at once. They must not be left to
// PrepareShutdown: they would have no owner while the broker stops, which with many clients takes
// longer than a connection waits. The caller must first call SetServing with false.
func (con *Controller) HandOverSessions(within time.Duration) {
	began, failures := time.Now(), 0
	var rest sync.WaitGroup
	defer rest.Wait()
	for _, paced := range []bool{true, false} {
		for _, l := range con.o.Peers.allLogs() {
			local := l.replica()
			if !l.isSessionShard() || local == nil || l.leaderNode() != con.o.Peers.node {
				continue
			}
			for paced && failures < 3 && time.Since(began) < within && l.mustDelayMove() {
				time.Sleep(reconcileInterval)
			}
			switch to := l.findRelief(local.Status().Replicas); {
			case to == 0:
			case !paced:
				rest.Go(func() { l.handOver(to) }) // exits when the transfer ends or times out
			case failures < 3 && time.Since(began) < within && !l.handOverPaced(to):
				failures++
			}
		}
	}
}

// sessionMachine adapts a SessionShard to the replicatedMachine interface.
type sessionMachine struct{ SessionShard }

// InitialCommands implements replicatedMachine.
func (sessionMachine) InitialCommands() [][]byte { return nil }

// Admit implements replicatedMachine.
func (sessionMachine) Admit([]byte, bool) error { return replog.ErrNotLeader }

// leaderAwareDurableMachine is the equivalent of leaderAwareMachine for a state machine that stores
// its state on disk.
type leaderAwareDurableMachine struct {
	sessionMachine
	log *ClusterLog
}

// Lead implements replog.StateMachine.
func (m leaderAwareDurableMachine) Lead(l replog.Leadership) {
	m.sessionMachine.Lead(l)
	m.log.handleLocalLeadership(l)
}
