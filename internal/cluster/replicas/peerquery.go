package replicas

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// Queries about a log are sent to its leader. Only the leader has the state of in-flight
// deliveries, and some nodes have no replica at all.

// pendingQuery is a query sent to another node that has not been answered yet.
type pendingQuery struct {
	node uint64
	to   chan []byte // buffered; receives the response, or is closed if the link is lost
}

// Query types that every log supports. Other values are passed to the log's PartitionMachine.
const (
	queryLogStatus = 3 // the response is a LogStatus
	// queryLogSize may be sent to any replica. Its argument is a log index, encoded as a uvarint.
	// The response is a replog.LogSize.
	queryLogSize = 11
	// Sent to any node; the response is a survivorState.
	querySurvivor = 9
	// queryForceQuorum may be sent to any replica. Its argument is a replog.QuorumRepair, encoded
	// as JSON. The response is an error text, or "" on success.
	queryForceQuorum = 10
	// Sent to any replica with three uvarints (first index, end index, byte limit); the response is
	// a replicaDigest.
	queryDigest = 5
	// queryQuorums may be sent to any node, and is addressed to the catalog's Raft group. The
	// response lists the quorumState of the logs that the node leads; see listQuorums.
	queryQuorums       = 8
	queryConfirmQuorum = 20 // the response is the result of confirmQuorum
	queryAdvance       = 21 // takes an index as a uvarint; see RequestAdvance
	// queryReconciled may be sent to any node, and is addressed to the catalog's Raft group. The
	// response is the node's Peers.effectiveIndex.
	queryReconciled  = 22
	querySubscribers = 23 // see Peers.QuerySubscribers
)

// queryTimeout is how long a query waits for a response.
const queryTimeout = 2 * time.Second

// errNoAnswer means that the log has no leader, or that the leader did not respond in time.
var errNoAnswer = fmt.Errorf("queue: no response from the partition's leader: %w", replog.ErrNotLeader)

// Query sends a query about a Raft group to another node, and decodes the JSON response into
// answer. If no response arrives within two seconds, it returns an error that wraps
// replog.ErrNotLeader.
func (peers *Peers) Query(leader, group uint64, answer any, what byte, about []byte) error {
	q := pendingQuery{leader, make(chan []byte, 1)}
	peers.mu.Lock()
	peers.mu.last++
	id := peers.mu.last
	peers.mu.queries[id] = q
	peers.mu.Unlock()
	b := append(binary.AppendUvarint(binary.AppendUvarint([]byte{msgQuery}, id), group), what)
	if peers.post(leader, append(b, about...)) {
		select {
		case b, ok := <-q.to:
			if ok {
				return json.Unmarshal(b, answer)
			}
		case <-time.After(queryTimeout):
		}
	}
	peers.mu.Lock()
	defer peers.mu.Unlock()
	delete(peers.mu.queries, id)
	return errNoAnswer
}

// UseSubscribers sets the function that responds to QuerySubscribers on this node. It is called on
// any goroutine, and its result is encoded as JSON.
func (peers *Peers) UseSubscribers(report func(queue string) any) {
	peers.reportSubscribers.Store(&report)
}

// QuerySubscribers is like Query, and requests a node's subscribers of a queue, which need not
// exist.
func (peers *Peers) QuerySubscribers(node uint64, queue string, answer any) error {
	return peers.Query(node, catalog.Group, answer, querySubscribers, []byte(queue))
}

// queryNode is like Peers.Query, but the node may also be this node.
func (l *ClusterLog) queryNode(node uint64, answer any, what byte, about []byte) error {
	if node != l.peers.node {
		return l.peers.Query(node, l.group, answer, what, about)
	}
	response, ok := l.answer(what, about)
	b, err := json.Marshal(response)
	if !ok || err != nil {
		return errNoAnswer
	}
	return json.Unmarshal(b, answer)
}

// answerQuery responds to a query from another node. The response is computed in a new goroutine
// because it may require disk reads.
func (peers *Peers) answerQuery(node uint64, r *peerMessageDecoder) {
	id, l, what := r.Uvarint(), peers.log(r.Uvarint()), r.Byte()
	if l == nil || r.Bad {
		return
	}
	about := slices.Clone(r.Rest)
	go func() { // exits after handling this query
		answer, ok := l.answer(what, about)
		if b, err := json.Marshal(answer); ok && err == nil {
			peers.post(node, append(binary.AppendUvarint([]byte{msgAnswer}, id), b...))
		}
	}()
}

// answer computes the response to a query. It handles the query types common to all logs, and
// passes the rest to PartitionMachine.AnswerQuery.
func (l *ClusterLog) answer(what byte, about []byte) (answer any, ok bool) {
	switch p, is := l.machine.(PartitionMachine); {
	case what == queryLogStatus:
		return l.status(), true
	case what == queryQuorums:
		return l.peers.listQuorums(), true
	case what == queryReconciled:
		return l.peers.effectiveIndex(), true
	case what == querySubscribers:
		if report := l.peers.reportSubscribers.Load(); report != nil {
			return (*report)(string(about)), true
		}
		return nil, true // the node is starting, and has no sessions yet
	case what == queryConfirmQuorum:
		return l.confirmQuorum(), true
	case what == queryAdvance:
		index, n := binary.Uvarint(about)
		if local := l.replica(); local != nil && n > 0 {
			local.AdvancePast(index)
			return true, true
		}
	case what == queryDigest:
		r := wire.Decoder{Rest: about}
		if lo, hi, maxBytes := r.Uvarint(), r.Uvarint(), r.Uvarint(); !r.Bad {
			return l.localDigest(lo, hi, int64(maxBytes)), true
		}
	case what == queryLogSize:
		after, n := binary.Uvarint(about)
		if local := l.replica(); local != nil && n > 0 {
			return local.MeasureLog(after), true
		}
	case what == querySurvivor:
		return l.inspectSurvivor()
	case what == queryForceQuorum:
		return l.forceQuorum(about), true
	case is:
		return p.AnswerQuery(what, about)
	}
	return nil, false
}

// resolve delivers a response to the pending query with the given ID, if it is still waiting.
func (peers *Peers) resolve(id uint64, answer []byte) {
	peers.mu.Lock()
	defer peers.mu.Unlock()
	if q, ok := peers.mu.queries[id]; ok {
		delete(peers.mu.queries, id)
		q.to <- slices.Clone(answer)
	}
}

// dropQueries fails all pending queries to a node. It must be called with mu held.
func (peers *Peers) dropQueries(node uint64) {
	for id, q := range peers.mu.queries {
		if q.node == node {
			delete(peers.mu.queries, id)
			close(q.to)
		}
	}
}
