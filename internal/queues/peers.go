package queues

import (
	"encoding/binary"
	"errors"
	"math"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// This file defines the messages that a partition exchanges with its counterparts on other nodes,
// and implements the methods that package replicas calls.

// Kinds of peer message. The kind is the first byte of a message. Values below 16 belong to package
// replicas.
const (
	// Messages from a consumer's node to the leader. Each starts with two uvarints: the Raft group,
	// and the slot number that identifies the consumer on its node.

	// Registers a consumer or updates its window. The body is the window as a uvarint, followed by
	// the consumer group, its filter and Consumer.Name, each preceded by its length. Consumer.Since
	// follows as a uvarint, and then a byte that says that the node can read a msgReference. Nodes
	// of feature level 0 neither send nor read these two.
	msgJoin  = 16
	msgLeave = 17 // removes a consumer, or all of the node's consumers if the slot number is 0
	// Ends a delivery. The body is the Raft term, the lease token, the Settlement and the
	// consumer's reason code, as uvarints.
	msgSettle = 18
	// Asks for the dispatch of a transient message. Its key replaces the slot number, and the body
	// is the output of appendDelivery.
	msgDispatch = 19
	// Responds to msgAskProgress. The body is a uvarint: the milliseconds since the consumer's
	// client last settled its oldest message, of any partition or queue.
	msgProgress = 20

	// Messages from the leader to a consumer's node.

	// Delivers a message. The body is the Raft term, the lease token and the offset as uvarints,
	// followed by the output of appendDelivery.
	msgMessage = 32
	// Reports that a lease has expired. The body is the Raft term, the lease token and the offset
	// as uvarints, followed by a byte that is 1 if this was the last delivery attempt.
	msgLeaseExpired = 33
	msgGroupMissing = 34 // reports that the group does not exist, or has a different filter
	// The leader sends a barrier when a consumer registers, or when a consumer's node returns a
	// message because the consumer has no room (noRoom). The barrier arrives after all earlier
	// deliveries to that consumer. Once it has arrived, none of those deliveries is still in
	// transit.
	msgBarrier = 35
	// Delivers a transient message. The body is the output of appendDelivery.
	msgTransient   = 36
	msgAskProgress = 37 // requests a msgProgress, because a lease is due
	// Goes to all nodes while the queue is behind; see Queue.IsBehind. Its slot number is 0. A
	// node of feature level 0 ignores it.
	msgBehind = 38
	// Is like msgMessage, with the output of appendReference.
	msgReference = 39
)

// Kinds of query between nodes. The numbers missing from this list are used by package replicas.
const (
	queryKindStatus = 1 // returns PartitionStatus
	// Takes an offset, a message limit and a byte limit as uvarints; returns peekResponse.
	queryKindPeek        = 2
	queryKindSubscribers = 4 // takes a consumer group name; returns groupExpiryInfo
	queryKindRoom        = 7 // returns roomResponse
)

// peekResponse carries the results of Peek from the leader to another node.
type peekResponse struct {
	List  []StoredMessage `json:"list"`
	Next  uint64          `json:"next"`
	Error string          `json:"error,omitempty"`
}

// query sends a query to the partition's leader and decodes the response into answer. ok is false
// if this node is the leader or no leader is known; the caller then falls back to local state.
func (p *Partition) query(answer any, what byte, numbers ...uint64) (ok bool, err error) {
	p.mu.Lock()
	leader := p.mu.remote.leader
	p.mu.Unlock()
	if leader == 0 {
		return false, nil
	}
	var about []byte
	for _, n := range numbers {
		about = binary.AppendUvarint(about, n)
	}
	return true, p.peers().Query(leader, p.group, answer, what, about)
}

// AnswerQuery implements replicas.PartitionMachine.
func (p *Partition) AnswerQuery(what byte, about []byte) (answer any, ok bool) {
	switch what {
	case queryKindStatus:
		return p.statusAsLeader(), true
	case queryKindRoom:
		return p.reportRoom(), true
	case queryKindSubscribers:
		return p.queue.localExpiryInfo(string(about)), true
	case queryKindPeek:
		r := wire.Decoder{Rest: about}
		offset, limit, maxBytes := r.Uvarint(), r.Uvarint(), r.Uvarint()
		if r.Bad {
			return nil, false
		}
		list, next, err := p.peekLocal(offset, int(limit), int(maxBytes))
		a := peekResponse{List: list, Next: next}
		if err != nil {
			a.Error = err.Error()
		}
		return a, true
	}
	return nil, true // unknown query from a newer version
}

// HandlePeerMessage implements replicas.PartitionMachine.
func (p *Partition) HandlePeerMessage(node uint64, kind byte, body []byte) {
	if r := (wire.Decoder{Rest: body}); kind == msgBehind {
		p.queue.behindAt.Store(p.set.clock.Now())
	} else if kind >= msgMessage {
		p.handleLeaderMessage(node, kind, &r)
	} else {
		p.handleConsumerMessage(node, kind, &r)
	}
}

// Linked implements replicas.PartitionMachine. If node is the leader, the local consumers register
// with it again.
func (p *Partition) Linked(node uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := &p.mu.remote; f.leader == node {
		p.resetRemoteLeader(node, f.term)
	}
}

// Unlinked implements replicas.PartitionMachine. It removes the consumers of the disconnected node.
func (p *Partition) Unlinked(node uint64) { p.leaveRemote(remoteConsumerID{node: node}) }

// Name implements replicas.PartitionMachine.
func (p *Partition) Name() (queue string, number int) { return p.queue.Name, p.Number }

// Log implements replicas.PartitionMachine.
func (p *Partition) Log() replicas.ReplicatedLog { return p.log }

// LogStatus implements replicas.PartitionMachine.
func (p *Partition) LogStatus() replicas.LogStatus {
	s := p.Status()
	return replicas.LogStatus{Leader: s.Leader, Replicas: s.Replicas}
}

const (
	// settleTimeout is how long to wait for in-flight messages to be settled before a leadership
	// transfer or a shutdown. Messages that remain unsettled are redelivered.
	settleTimeout = time.Second
	// settlePollInterval is the polling interval during that wait.
	settlePollInterval = time.Millisecond
)

// maxYieldTime limits how long Yield waits for a backlog whose members keep acknowledging messages.
// A member's window holds about two seconds of work, unless the member has set a larger Receive
// Maximum.
const maxYieldTime = 15 * time.Second

// Yield implements replicas.PartitionMachine. It stops dispatch, and gives consumers a short time
// to settle their messages. The next leader of a backlog with a hash strategy assigns the keys
// anew. For such a backlog, Yield therefore keeps waiting while settlements arrive.
func (p *Partition) Yield() {
	began, fewest := time.Now(), math.MaxInt
	awaitsKeys := p.queue.IsBacklog() && p.queue.limits.Load().Dispatch == partition.KeyPipelined
	for limit := began.Add(settleTimeout); time.Now().Before(limit); time.Sleep(settlePollInterval) {
		p.mu.Lock()
		d := p.mu.dispatcher
		if d != nil {
			d.Hold(true)
			if n := d.CountLeases(); awaitsKeys && n < fewest && time.Since(began) < maxYieldTime {
				fewest, limit = n, time.Now().Add(settleTimeout)
			}
		}
		idle := d == nil || d.Idle() && !p.mu.settling && p.mu.retrySettle == nil
		p.mu.Unlock()
		if idle {
			return
		}
		p.Wake()
	}
}

// Resume implements replicas.PartitionMachine.
func (p *Partition) Resume() {
	p.mu.Lock()
	if d := p.mu.dispatcher; d != nil {
		d.Hold(false)
	}
	p.mu.Unlock()
	p.Wake()
}

// isRemoteLeader reports whether another node is the leader.
func (qs *Set) isRemoteLeader(l *replog.Leadership) bool {
	return qs.peers != nil && l.Node != 0 && l.Node != qs.peers.Node()
}

// isLocalLeader reports whether this node is the leader or is about to become it.
func (qs *Set) isLocalLeader(l *replog.Leadership) bool {
	return qs.peers == nil || l.Node == qs.peers.Node()
}

// leaderConfirmed reports whether this node may deliver messages of the partition. If the process
// was paused, the node may have missed a leader change, and could deliver stale messages. After a
// pause, leaderConfirmed therefore returns false and starts confirmLeader, which checks the leader
// and then wakes the partition. The caller must hold p.mu.
func (p *Partition) leaderConfirmed() bool {
	x := p.peers()
	if x == nil || p.log == nil || p.mu.used == 0 && len(p.mu.remote.inbox) == 0 {
		return true
	}
	stops := x.PauseCount()
	if stops == p.mu.confirmedPauses {
		return true
	}
	if !p.mu.confirming {
		p.mu.confirming = true
		go p.confirmLeader(stops, p.mu.remote.leader) // returns within two seconds
	}
	return false
}

// confirmPause is the delay before a failed leader confirmation is retried.
const confirmPause = 20 * time.Millisecond

// confirmLeader checks that the partition's leader has not changed, and then wakes the partition.
// The parameter stops is the number of process pauses that the node had detected when the check
// began.
func (p *Partition) confirmLeader(stops, leader uint64) {
	err := p.log.(*replicas.ClusterLog).ConfirmLeader(leader)
	p.mu.Lock()
	p.mu.confirming = false
	if err == nil {
		p.mu.confirmedPauses = stops
	}
	p.mu.Unlock()
	switch {
	case err == nil:
		p.Wake()
	case !errors.Is(err, replog.ErrStopped):
		time.AfterFunc(confirmPause, p.Wake) // fires once and needs no cleanup
	}
}

// ClusterNode returns this node's number, and false if the node is standalone.
func (qs *Set) ClusterNode() (number uint64, ok bool) {
	if peers := qs.o.Replicas.Peers(); peers != nil {
		return peers.Node(), true
	}
	return 0, false
}
