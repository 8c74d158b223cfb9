// Package historyservice provides the message history on a standalone or cluster node. Each node
// records the messages that its clients publish in one shared internal queue, and the leader of
// that queue serves all queries. Package history encodes and searches the blocks.
package historyservice

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// History records the messages published on this node and queries the message history of the whole
// cluster. Queries run locally if this node leads the history queue, and are otherwise forwarded to
// the leader. History is safe for concurrent use.
type History struct {
	*history.Recorder
	archive   *history.Archive
	topics    *history.TopicIndex
	partition *queues.Partition
	queues    *queues.Set
	replicas  *replicas.Controller
	member    *membership.LocalMember
	broker    *broker.Broker
	routing   *routing.PeerNodes // nil on a standalone node
	config    *config.PublishHistory
	log       *wal.Log

	stop    context.CancelFunc // stops the background goroutines
	running sync.WaitGroup
}

// Options holds the dependencies of a History.
type Options struct {
	Config   *config.PublishHistory
	Log      *wal.Log
	Queues   *queues.Set
	Replicas *replicas.Controller
	Member   *membership.LocalMember
	Broker   *broker.Broker
	Routing  *routing.PeerNodes // nil on a standalone node
	Loops    int                // number of broker event loops
}

// Open starts recording the broker's messages. It must be called before the broker starts. It
// returns nil if the message history is disabled or its queue is unavailable.
func Open(o Options) *History {
	h, q := o.Config, o.Queues.History()
	if !h.Enabled || q == nil {
		return nil
	}
	log, node := q.Partitions[0], uint16(o.Member.ID().Node)
	p := &History{
		partition: log, queues: o.Queues, replicas: o.Replicas, member: o.Member, broker: o.Broker, routing: o.Routing, config: h, log: o.Log,
		archive: history.NewArchive(Blocks(log)), topics: history.NewTopicIndex(Blocks(log)),
	}
	var budgets []*history.TopicByteBudget
	for _, t := range h.Topics {
		if t.MaxBytes > 0 {
			budgets = append(budgets, history.NewTopicByteBudget(t.Filters, int64(t.MaxBytes), h.MaxAge))
		}
	}
	// completed receives the number of each finished run (a fixed-length sequence of history
	// blocks) that needs a topic summary. If the channel is full, the run gets no summary.
	completed := make(chan uint64, 1)
	p.Recorder = history.NewRecorder(history.Options{
		Node: node, Now: o.Queues.Clock().Now, Loops: o.Loops, Exclude: h.Exclude, MaxRate: int(h.MaxRate), Budgets: budgets, MaxBatch: o.Log.QuotaMaxEntry(),
		Store: func(ctx context.Context, seq uint64, blocks [][]byte) (uint64, error) {
			p.trim(ctx) // trim first, so that the node stores no faster than it frees space
			end, err := log.Append(ctx, partition.DedupOrigin{Lane: uint32(node), Seq: seq, Floor: seq}, blocks)
			if run, ok := history.CompletedRun(end, len(blocks)); ok && len(completed) == 0 {
				completed <- run
			}
			return end, err
		},
	})
	ctx, stop := context.WithCancel(context.Background())
	p.stop = stop
	p.running.Go(func() { p.enforceQuota(ctx) })
	p.running.Go(func() { p.summarize(ctx, completed) })
	o.Broker.UseHistory(p.Recorder, p, node)
	return p
}

// Stop stops recording and waits for the background goroutines to exit. Later messages are not
// recorded. Stop is a no-op on a nil receiver.
func (h *History) Stop() {
	if h != nil {
		h.stop()
		h.running.Wait()
		h.Recorder.Stop()
	}
}

// enforceQuota trims the history whenever a segment of the write-ahead log fills up. Trimming only
// before this node's own writes is not enough, because blocks replicated from peers also use disk
// space. It returns when ctx is done.
func (h *History) enforceQuota(ctx context.Context) {
	for {
		select {
		case <-h.log.SegmentFilled():
			h.trim(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// summarize stores a topic summary for each run number received from completed. A run is a
// fixed-length sequence of history blocks, and its summary speeds up indexing. It returns when ctx
// is done.
func (h *History) summarize(ctx context.Context, completed <-chan uint64) {
	for {
		select {
		case run := <-completed:
			// Ignore the error: a missing summary only slows down queries.
			_ = h.Summarize(ctx, Blocks(h.partition), run)
		case <-ctx.Done():
			return
		}
	}
}

// trim deletes the oldest blocks, on all replicas, if this node's log files exceed the history
// quota.
func (h *History) trim(ctx context.Context) {
	h.log.Reclaim(ctx)
	if index := h.log.QuotaTrimIndex(); index > 0 {
		// Ignore the error: if the queue cannot drop blocks, it cannot accept new ones either.
		_ = h.partition.DropBefore(ctx, index)
	}
}

// ErrOff is returned by a node on which the message history is disabled or unavailable.
var ErrOff = errors.New("message history is not available on this node: set history.enabled to true, or check the node's log for the cause")

// Answers returns the RPC methods that serve history requests from peers. Each call uses the
// History that p holds at that time, and fails with ErrOff if it is nil.
func Answers(p *atomic.Pointer[History]) []mesh.RPCMethod {
	return []mesh.RPCMethod{
		mesh.NewLateBoundRPCMethod(p, ErrOff, "History", (*History).runLocalQuery),
		mesh.NewLateBoundRPCMethod(p, ErrOff, "Tree", (*History).runLocalTreeQuery),
		mesh.NewLateBoundRPCMethod(p, ErrOff, "HistoryCut", (*History).localCutover),
	}
}

// Blocks adapts a queue partition to the history.BlockLog interface.
func Blocks(p *queues.Partition) history.BlockLog { return blockLog{p} }

type blockLog struct{ *queues.Partition }

// Read implements history.BlockLog.
func (l blockLog) Read(from, to uint64) (list []history.StoredBlock, err error) {
	for from < to {
		found, next, err := l.Peek(from, int(to-from), math.MaxInt)
		if err != nil {
			return nil, err
		}
		for _, m := range found {
			if m.Offset < to {
				list = append(list, history.StoredBlock{Offset: m.Offset, Time: m.Time, Data: m.Message.Payload})
			}
		}
		if from = next; len(found) == 0 {
			break
		}
	}
	return list, nil
}

// runLocalQuery runs a query against this node's replica of the history.
func (h *History) runLocalQuery(ctx context.Context, q *history.Query) (*history.Page, error) {
	var err error
	if q.Forgotten, err = h.deletionMarks(); err != nil {
		return nil, err
	}
	q.Exclude = h.config.Exclude
	if q.After == (history.MessagePosition{}) && q.Cut == nil {
		h.refresh(ctx)
	}
	return h.archive.Find(ctx, q)
}

// refresh flushes the messages recently published on this node to the history log, waiting at most
// one second.
func (h *History) refresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, _ = h.Flush(ctx) // on failure, query the messages that are already stored
}

// decodeDeletionMarks returns the deletion marks in d, omitting marks that cover only messages
// older than the queue's maximum age.
func (h *History) decodeDeletionMarks(d catalog.ConfigDocument) (list []history.DeletionMark, err error) {
	if d.Version > 0 {
		err = json.Unmarshal([]byte(d.Text), &list)
	}
	oldest := h.queues.Clock().Now() - h.partition.Queue().Settings().MaxAge.Milliseconds()
	return slices.DeleteFunc(list, func(f history.DeletionMark) bool { return f.Until < oldest }), err
}

// deletionMarks returns the marks that hide messages from queries: those added by Forget, and those
// derived from the age limits in history.topics.
func (h *History) deletionMarks() ([]history.DeletionMark, error) {
	list, err := h.decodeDeletionMarks(h.replicas.Document(catalog.HistoryDeletions))
	now := h.queues.Clock().Now()
	for _, t := range h.config.Topics {
		for _, f := range t.Filters {
			if t.MaxAge > 0 {
				list = append(list, history.DeletionMark{Filter: f, Until: now - t.MaxAge.Milliseconds(), FromAgeLimit: true})
			}
		}
	}
	return list, err
}

// maxDeletionMarks limits the number of deletion marks, because every query result is compared with
// each mark.
const maxDeletionMarks = 1000

// ErrTooMany is returned by Forget when the limit on deletion marks has been reached.
var ErrTooMany = fmt.Errorf("the limit of %d history deletion filters has been reached; use fewer, broader filters", maxDeletionMarks)

// Forget hides from history queries all messages published so far to topics that match filter. It
// returns ErrTooMany if there are too many such filters already.
func (h *History) Forget(ctx context.Context, filter string) error {
	_, err := h.replicas.UpdateDocument(ctx, catalog.HistoryDeletions, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		list, err := h.decodeDeletionMarks(now)
		if err != nil {
			return now, err
		}
		list = slices.DeleteFunc(list, func(f history.DeletionMark) bool { return f.Filter == filter })
		if len(list) == maxDeletionMarks {
			return now, ErrTooMany
		}
		text, err := json.Marshal(append(list, history.DeletionMark{Filter: filter, Until: h.queues.Clock().Now() + 1}))
		now.Text = string(text)
		return now, err
	})
	return err
}

// Find implements history.Source.
func (h *History) Find(ctx context.Context, q *history.Query) (*history.Page, error) {
	return queryLeader(ctx, h, "History", q, h.runLocalQuery)
}

// queryLeader runs a query on the leader of the history queue. If the leader is a peer, it calls
// the named RPC method. Otherwise it calls the given function locally.
func queryLeader[A, Q any](ctx context.Context, p *History, method string, q *Q, own func(context.Context, *Q) (*A, error)) (*A, error) {
	leader := p.partition.Leader()
	if p.member.Mesh() != nil && leader != p.member.ID().Node {
		p.refresh(ctx)
		for _, n := range p.member.Nodes() {
			if n.Number == leader {
				return membership.Call[A](ctx, p.member, &n, method, q, nil)
			}
		}
	}
	return own(ctx, q)
}

// maxQueryTopics is the maximum number of topic names that one query lists.
const maxQueryTopics = 2000

// Each calls visit for each message that matches q, fetching results page by page. open is an
// optional set of topics that the caller is still looking for. Each deletes the topic of every
// visited message from that set, and stops fetching pages once the set is empty.
func (h *History) Each(ctx context.Context, q *history.Query, open map[string]bool, visit func(*history.PastMessage) error) error {
	for open == nil || len(open) > 0 {
		if len(open) <= maxQueryTopics {
			q.Names = slices.Collect(maps.Keys(open))
		}
		page, err := h.Find(ctx, q)
		if err != nil {
			return err
		}
		for i := range page.List {
			delete(open, page.List[i].Topic)
			if err := visit(&page.List[i]); err != nil {
				return err
			}
		}
		if !page.More {
			break
		}
		q.After = page.List[len(page.List)-1].MessagePosition
	}
	return nil
}

// Tree returns a page of the topic tree as it was at a given time. The query runs on the leader of
// the history queue.
func (h *History) Tree(ctx context.Context, q *history.TopicTreeQuery) (*history.TopicTreePage, error) {
	return queryLeader(ctx, h, "Tree", q, h.runLocalTreeQuery)
}

// runLocalTreeQuery runs a topic tree query against this node's replica of the history.
func (h *History) runLocalTreeQuery(ctx context.Context, q *history.TopicTreeQuery) (tree *history.TopicTreePage, err error) {
	if q.Forgotten, err = h.deletionMarks(); err != nil {
		return nil, err
	}
	h.refresh(ctx)
	return h.topics.Tree(ctx, q)
}
