package replicas

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/wire"
)

// Questions about a log go to its leader, whichever node is asked: it alone knows what is
// out, and some nodes have no replica.

// pendingQuery is a query to another node that waits for its answer.
type pendingQuery struct {
	node uint64
	to   chan []byte // has room for the answer; closed if none comes
}

// What is asked of any log. Other numbers are for its PartitionMachine.
const (
	askLog  = 3 // LogStatus
	askHeld = 5 // of any replica: entries from, up to, bytes: uvarints; replicaDigest
)

// queryTime bounds how long somebody waits for the leader.
const queryTime = 2 * time.Second

// errNoAnswer: the leader did not answer in time, or there is none.
var errNoAnswer = fmt.Errorf("queue: no answer about the partition: %w", replog.ErrNotLeader)

// Query asks another node about a group, and reads its JSON into answer. It waits two seconds at
// most; the error is a replog.ErrNotLeader then.
func (x *Peers) Query(leader, group uint64, answer any, what byte, about []byte) error {
	q := pendingQuery{leader, make(chan []byte, 1)}
	x.mu.Lock()
	x.mu.last++
	id := x.mu.last
	x.mu.queries[id] = q
	x.mu.Unlock()
	b := append(binary.AppendUvarint(binary.AppendUvarint([]byte{msgQuery}, id), group), what)
	if x.post(leader, append(b, about...)) {
		select {
		case b, ok := <-q.to:
			if ok {
				return json.Unmarshal(b, answer)
			}
		case <-time.After(queryTime):
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.mu.queries, id)
	return errNoAnswer
}

// answerQuery answers, on a goroutine of its own since the disk may be read.
func (x *Peers) answerQuery(node uint64, r *peerMessageDecoder) {
	id, l, what := r.Uvarint(), x.log(r.Uvarint()), r.Byte()
	if l == nil || r.Bad {
		return
	}
	about := slices.Clone(r.Rest)
	go func() { // ends by itself
		answer, ok := l.answer(what, about)
		if b, err := json.Marshal(answer); ok && err == nil {
			x.post(node, append(binary.AppendUvarint([]byte{msgAnswer}, id), b...))
		}
	}()
}

// answer is as PartitionMachine.Answer.
func (l *ClusterLog) answer(what byte, about []byte) (answer any, ok bool) {
	switch p, is := l.machine.(PartitionMachine); {
	case what == askLog:
		return l.status(), true
	case what == askHeld:
		r := wire.Decoder{Rest: about}
		if lo, hi, maxBytes := r.Uvarint(), r.Uvarint(), r.Uvarint(); !r.Bad {
			return l.holds(lo, hi, int64(maxBytes)), true
		}
	case is:
		return p.Answer(what, about)
	}
	return nil, false
}

// resolve hands an answer to who waits for it.
func (x *Peers) resolve(id uint64, answer []byte) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if q, ok := x.mu.queries[id]; ok {
		delete(x.mu.queries, id)
		q.to <- slices.Clone(answer)
	}
}

// dropQueries ends the waiting for a node. The caller holds the lock.
func (x *Peers) dropQueries(node uint64) {
	for id, q := range x.mu.queries {
		if q.node == node {
			delete(x.mu.queries, id)
			close(q.to)
		}
	}
}
