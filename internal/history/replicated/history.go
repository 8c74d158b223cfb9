// Package replicated is the history as a node of a cluster has it, or one that is alone: each
// remembers what clients publish there in one internal queue, and whichever leads that queue finds
// what all have remembered. Package history makes the blocks and searches them.
package replicated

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
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/membership"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/wal"
)

// History is what was published: this node remembers what clients publish here, and finds what all
// nodes remember while it leads the queue with it; else the leader is asked. Its methods may be
// called by any goroutine.
type History struct {
	*history.Recorder
	archive   *history.Archive
	topics    *history.TopicIndex
	partition *queues.Partition
	queues    *queues.Set
	replicas  *replicas.Controller
	member    *membership.LocalMember
	broker    *broker.Broker
	routing   *routing.PeerNodes // nil: the node is alone
	config    *config.PublishHistory
	log       *wal.Log

	stop    context.CancelFunc // ends what runs beside the recorder
	running sync.WaitGroup
}

// Options are the parts that the history is made of.
type Options struct {
	Config   *config.PublishHistory
	Log      *wal.Log
	Queues   *queues.Set
	Replicas *replicas.Controller
	Member   *membership.LocalMember
	Broker   *broker.Broker
	Routing  *routing.PeerNodes // nil: the node is alone
	Loops    int                // event loops of the broker
}

// Open has the broker remember, before it starts. It gives nil if nothing is to be remembered.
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
	completed := make(chan uint64, 1) // a run; one that has no room here gets no summary
	p.Recorder = history.NewRecorder(history.Options{
		Node: node, Now: o.Queues.Clock().Now, Loops: o.Loops, Exclude: h.Exclude, MaxRate: int(h.MaxRate), Budgets: budgets, MaxBatch: o.Log.QuotaEntry(),
		Store: func(ctx context.Context, seq uint64, blocks [][]byte) (uint64, error) {
			p.trim(ctx) // so that the node stores no faster than it frees
			end, err := log.Append(ctx, partition.DedupOrigin{Lane: uint32(node), Seq: seq, Floor: seq}, blocks)
			if run, ok := history.Completes(end, len(blocks)); ok && len(completed) == 0 {
				completed <- run
			}
			return end, err
		},
	})
	ctx, stop := context.WithCancel(context.Background())
	p.stop = stop
	p.running.Go(func() { p.keepQuota(ctx) })
	p.running.Go(func() { p.summarize(ctx, completed) })
	o.Broker.UseHistory(p.Recorder, p, node)
	return p
}

// Stop ends it. What comes afterwards is not remembered. p may be nil.
func (p *History) Stop() {
	if p != nil {
		p.stop()
		p.running.Wait()
		p.Recorder.Stop()
	}
}

// keepQuota trims whenever a file of the log is full, until ctx ends: other nodes fill it too.
func (p *History) keepQuota(ctx context.Context) {
	for {
		select {
		case <-p.log.Filled():
			p.trim(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// summarize stores the summaries of runs that this node has completed, until ctx ends.
func (p *History) summarize(ctx context.Context, completed <-chan uint64) {
	for {
		select {
		case run := <-completed:
			_ = p.Summarize(ctx, Blocks(p.partition), run) // else readers take longer
		case <-ctx.Done():
			return
		}
	}
}

// trim drops the oldest blocks, on all nodes, if the files here have no room for them.
func (p *History) trim(ctx context.Context) {
	p.log.Reclaim(ctx)
	if index := p.log.Excess(); index > 0 {
		_ = p.partition.DropBefore(ctx, index) // else the log takes no blocks either
	}
}

// ErrOff is the answer of a node that has no History.
var ErrOff = errors.New("the node remembers nothing: history.enabled is false, or its log says why")

// Answers gives the questions of other nodes with what answers them: whichever History is there
// then.
func Answers(p *atomic.Pointer[History]) []cluster.RPCMethod {
	return []cluster.RPCMethod{
		cluster.AnswerBy(p, ErrOff, "History", (*History).answerFind),
		cluster.AnswerBy(p, ErrOff, "Tree", (*History).answerTree),
		cluster.AnswerBy(p, ErrOff, "HistoryCut", (*History).answerCut),
	}
}

// Blocks gives a partition as a log of blocks.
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

// answerFind finds what another node asks for.
func (p *History) answerFind(ctx context.Context, q *history.Query) (*history.Page, error) {
	var err error
	if q.Forgotten, err = p.hidden(); err != nil {
		return nil, err
	}
	q.Exclude = p.config.Exclude
	if q.After == (history.MessagePosition{}) && q.Cut == nil {
		p.refresh(ctx)
	}
	return p.archive.Find(ctx, q)
}

// refresh has the log get what was published here last, if that takes no longer than a second.
func (p *History) refresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, _ = p.Flush(ctx) // the rest is an answer too
}

// forgotten reads what nobody is to see any more, without what is too old to be there.
func (p *History) forgotten(d catalog.ConfigDocument) (list []history.DeletionMark, err error) {
	if d.Version > 0 {
		err = json.Unmarshal([]byte(d.Text), &list)
	}
	oldest := p.queues.Clock().Now() - p.partition.Queue().Settings().MaxAge.Milliseconds()
	return slices.DeleteFunc(list, func(f history.DeletionMark) bool { return f.Until < oldest }), err
}

// hidden gives what was forgotten, and what is too old by history.topics.
func (p *History) hidden() ([]history.DeletionMark, error) {
	list, err := p.forgotten(p.replicas.Document(catalog.Forgotten))
	now := p.queues.Clock().Now()
	for _, t := range p.config.Topics {
		for _, f := range t.Filters {
			if t.MaxAge > 0 {
				list = append(list, history.DeletionMark{Filter: f, Until: now - t.MaxAge.Milliseconds(), Aged: true})
			}
		}
	}
	return list, err
}

// maxForgotten bounds their number: each of them is compared with each message that is found.
const maxForgotten = 1000

// ErrTooMany: no more filters can be forgotten.
var ErrTooMany = fmt.Errorf("%d filters are forgotten already: write one that matches more", maxForgotten)

// Forget has nobody see any more what was published until now to topics that match.
// Error: ErrTooMany.
func (p *History) Forget(ctx context.Context, filter string) error {
	_, err := p.replicas.Rewrite(ctx, catalog.Forgotten, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		list, err := p.forgotten(now)
		if err != nil {
			return now, err
		}
		list = slices.DeleteFunc(list, func(f history.DeletionMark) bool { return f.Filter == filter })
		if len(list) == maxForgotten {
			return now, ErrTooMany
		}
		text, err := json.Marshal(append(list, history.DeletionMark{Filter: filter, Until: p.queues.Clock().Now() + 1}))
		now.Text = string(text)
		return now, err
	})
	return err
}

// Find implements history.Source.
func (p *History) Find(ctx context.Context, q *history.Query) (*history.Page, error) {
	return askLeader(ctx, p, "History", q, p.answerFind)
}

// askLeader has the node that leads the log answer: another one by a method, or this one by own.
func askLeader[A, Q any](ctx context.Context, p *History, method string, q *Q, own func(context.Context, *Q) (*A, error)) (*A, error) {
	leader := p.partition.Leader()
	if p.member.Mesh() != nil && leader != p.member.ID().Node {
		p.refresh(ctx)
		for _, n := range p.member.Nodes() {
			if n.Number == leader {
				return membership.Ask[A](ctx, p.member, &n, method, q, nil)
			}
		}
	}
	return own(ctx, q)
}

// mostNames is the number of topics that a query names.
const mostNames = 2000

// Each finds messages page by page: all of them, or until each topic that is open has had one.
// Those are taken out of open.
func (p *History) Each(ctx context.Context, q *history.Query, open map[string]bool, visit func(*history.PastMessage) error) error {
	for open == nil || len(open) > 0 {
		if len(open) <= mostNames {
			q.Names = slices.Collect(maps.Keys(open))
		}
		page, err := p.Find(ctx, q)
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

// Tree asks whichever node leads the log what topics had said at a moment.
func (p *History) Tree(ctx context.Context, q *history.TopicTreeQuery) (*history.TopicTreePage, error) {
	return askLeader(ctx, p, "Tree", q, p.answerTree)
}

// answerTree is for the node that leads it.
func (p *History) answerTree(ctx context.Context, q *history.TopicTreeQuery) (tree *history.TopicTreePage, err error) {
	if q.Forgotten, err = p.hidden(); err != nil {
		return nil, err
	}
	p.refresh(ctx)
	return p.topics.Tree(ctx, q)
}
