// Package historyservice provides the message history on a standalone or cluster node. Each node
// records the messages that its clients publish in one shared internal queue, and the leader of
// that queue serves all queries. Package history encodes and searches the blocks.
package historyservice

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/datadir"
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
	scheduler *history.Scheduler
	began     int64 // node time at which recording started
	usage     usageEstimate
	gaveWayAt atomic.Int64 // node time at which space was last short
	diskFull  atomic.Bool  // the last write to the history log was rejected because a disk is low
	// retainedQueries is a semaphore for RetainedAt, whose results can be large.
	retainedQueries chan struct{}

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
	Memory   int64              // the node's memory limit in bytes, or 0 if it has none
	Dir      *datadir.Dir
	Logger   *slog.Logger
}

// Open starts recording the broker's messages. It must be called before the broker starts. It
// returns nil if the message history is disabled or its queue is unavailable.
func Open(o Options) *History {
	h, q := o.Config, o.Queues.History()
	if !h.Enabled || q == nil {
		return nil
	}
	log, node := q.Partitions()[0], uint16(o.Member.ID().Node)
	p := &History{
		partition: log, queues: o.Queues, replicas: o.Replicas, member: o.Member, broker: o.Broker, routing: o.Routing, config: h, log: o.Log,
		archive: history.NewArchive(Blocks(log)), topics: history.NewTopicIndex(Blocks(log)),
		scheduler: history.NewScheduler(max(1, runtime.GOMAXPROCS(0)/2)), began: o.Queues.Clock().Now(), retainedQueries: make(chan struct{}, 1),
	}
	if o.Memory > 0 {
		p.archive.LimitMemory(int(min(o.Memory/8, math.MaxInt32)))
		p.topics.LimitMemory(int(min(o.Memory/8, math.MaxInt32)))
	}
	var usage func() history.Usage
	if h.WhenFull == config.OmitHeaviest {
		usage = p.measureUsage
	}
	var budgets []*history.TopicByteBudget
	for _, t := range h.Topics {
		if t.MaxBytes > 0 {
			budgets = append(budgets, history.NewTopicByteBudget(t.Filters, int64(t.MaxBytes), h.MaxAge))
		}
	}
	// A run is a fixed-length sequence of history blocks. The channel completed receives the number
	// of each finished run, so that its topic summary gets written. If the channel is full, the run
	// gets no summary.
	completed := make(chan uint64, 1)
	opened := false // whether the first block of this run is synced
	changed, members := o.Replicas.Changed(), p.listMembers()
	p.Recorder = history.NewRecorder(history.Options{
		Node: node, Now: o.Queues.Clock().Now, Loops: o.Loops, Exclude: h.Exclude, MaxRate: int(h.MaxRate), Budgets: budgets, MaxBatch: o.Log.QuotaMaxEntry(),
		Members: p.listMembers, Usage: usage, MaxAge: h.MaxAge, HasRetained: o.Broker.Retained.Store().Len() > 0,
		Store: func(ctx context.Context, seq uint64, blocks [][]byte) (uint64, error) {
			p.trim(ctx) // trim first, so that the node stores no faster than it frees space
			end, err := log.Append(ctx, partition.DedupOrigin{Lane: uint32(node), Seq: seq, Floor: seq}, blocks)
			p.usage.add(end, blocks)
			if ctx.Err() == nil {
				p.diskFull.Store(errors.Is(err, replog.ErrFull))
			}
			// Sync the first block that the node stores after it starts. If a power loss destroyed
			// that block too, readers could not detect that the later blocks are missing.
			if err == nil && !opened {
				err = o.Log.Sync()
				opened = err == nil
			}
			if run, ok := history.CompletedRun(end, len(blocks)); ok && len(completed) == 0 {
				completed <- run
			}
			return end, err
		},
	})
	ctx, stop := context.WithCancel(context.Background())
	p.stop = stop
	p.running.Go(func() { p.enforceQuota(ctx) })
	p.running.Go(func() { p.watchMembers(ctx, changed, members) })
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

// listMembers returns the numbers of the cluster's nodes, or only this node's if it is standalone.
func (h *History) listMembers() (list []uint16) {
	for _, n := range h.listNodes() {
		list = append(list, uint16(n.Number))
	}
	return list
}

func (h *History) listNodes() []catalog.Node {
	if h.member.Mesh() == nil {
		return []catalog.Node{{Number: h.member.ID().Node}}
	}
	return h.member.Nodes()
}

// watchMembers records each change of the cluster's members, until ctx is done. changed signals
// changes of the catalog. recorded is the initial list of members. It must not be newer than the
// list that the Recorder began with, or a change could be missed.
func (h *History) watchMembers(ctx context.Context, changed <-chan struct{}, recorded []uint16) {
	for {
		select {
		case <-changed:
			if members := h.listMembers(); !slices.Equal(members, recorded) {
				recorded = members
				h.MembersChanged()
			}
		case <-ctx.Done():
			return
		}
	}
}

// enforceQuota trims the history whenever a segment of the write-ahead log fills up, until ctx is
// done. The node also trims before each of its own writes. That alone is not enough, because blocks
// replicated from peers use disk space too.
func (h *History) enforceQuota(ctx context.Context) {
	tick := time.NewTicker(giveWayInterval)
	defer tick.Stop()
	defer h.queues.Clock().SlowWhenIdle(tick, giveWayInterval)()
	for {
		select {
		case <-h.log.SegmentFilled():
			h.trim(ctx)
		case <-tick.C:
			h.giveWay(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// giveWayInterval is the time between two calls of giveWay. The reclaimer frees the space of the
// dropped blocks in that time.
const giveWayInterval = 5 * time.Second

// giveWay deletes the older half of the history if space is short, so that messages which wait for
// a consumer can stay.
func (h *History) giveWay(ctx context.Context) {
	if !h.partition.IsSpaceShort() {
		return
	}
	h.gaveWayAt.Store(h.queues.Clock().Now())
	// A smaller history would free no segment.
	if h.partition.Leads() && h.partition.LocalStatus().Bytes > minGiveWayBytes {
		_ = h.partition.DropOlderHalf(ctx) // the next call repeats it
	}
}

const minGiveWayBytes = 256 << 10

// summarize stores a topic summary for each run number that it receives on the channel, until ctx
// is done. A run is a fixed-length sequence of history blocks, and its summary speeds up indexing.
func (h *History) summarize(ctx context.Context, completed <-chan uint64) {
	for {
		select {
		case run := <-completed:
			// Ignore the error: a missing summary only slows down queries.
			_ = h.Summarize(h.scheduler.WithQuery(ctx), Blocks(h.partition), run)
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
		// The error can be ignored. A queue that cannot drop blocks cannot accept new ones either,
		// so the history does not grow.
		_ = h.partition.DropBefore(ctx, index)
	}
}

// ErrOff is returned by a node on which the message history is disabled or unavailable.
var ErrOff = errors.New("message history is not available on this node: set history.enabled to true, or check the node's log for the cause")

// Answers returns the RPC methods that serve history requests from peers. Each RPC loads the
// current History from p, and fails with ErrOff if there is none.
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
		from = next
		if len(found) == 0 {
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
	if q.After == (history.MessagePosition{}) && q.Cut == nil && len(q.Spans) == 0 {
		h.refresh(ctx)
	}
	q.CompleteSince = h.completeSince()
	return h.archive.Find(h.scheduler.WithQuery(ctx), q)
}

// refresh flushes the messages recently published on this node to the history log, waiting at most
// one second.
func (h *History) refresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, _ = h.Flush(ctx) // on failure, query the messages that are already stored
}

// Find implements history.Source.
func (h *History) Find(ctx context.Context, q *history.Query) (*history.Page, error) {
	return queryLeader(ctx, h, "History", q, h.runLocalQuery)
}

// queryLeader runs a query on the leader of the history queue. If the leader is a peer, queryLeader
// calls the named RPC method on that peer. Otherwise it calls the function own on this node.
func queryLeader[A, Q any](ctx context.Context, p *History, method string, q *Q, own func(context.Context, *Q) (*A, error)) (*A, error) {
	leader := p.partition.Leader()
	if p.member.Mesh() != nil && leader != p.member.ID().Node {
		p.refresh(ctx)
		for _, n := range p.member.Nodes() {
			if n.Number == leader {
				ctx, cancel := context.WithCancel(ctx)
				defer cancel()
				go func() { // exits when the call returns
					// The call has no timeout, because a slow search cannot be distinguished from a
					// stuck leader. Instead, cancel the call if another node becomes the leader.
					for clock.Sleep(ctx, time.Second) && p.partition.Leader() == leader {
					}
					cancel()
				}()
				return membership.Call[A](ctx, p.member, &n, method, q, nil)
			}
		}
	}
	return own(ctx, q)
}

// RetainedAt returns the retained messages that matched filter at the given time; see
// history.RetainedAt. The function current must return the retained messages that match filter now.
// Calls to RetainedAt run one at a time.
func (h *History) RetainedAt(ctx context.Context, filter string, at int64, current func() (map[string]*history.PastMessage, error)) ([]history.TopicValue, []history.Gap, error) {
	select {
	case h.retainedQueries <- struct{}{}:
		defer func() { <-h.retainedQueries }()
	case <-ctx.Done():
		return nil, nil, context.Cause(ctx)
	}
	retained, err := current()
	if err != nil {
		return nil, nil, err
	}
	return history.RetainedAt(ctx, h, filter, at, retained, h.CutForQuery(ctx))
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
	q.Exclude = h.config.Exclude
	return h.topics.Tree(h.scheduler.WithQuery(ctx), q)
}
