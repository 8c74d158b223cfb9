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
)

// Past is what was published: this node remembers what clients publish here, and finds what all
// nodes remember while it leads the queue with it; else the leader is asked. Its methods may be
// called by any goroutine.
type Past struct {
	*history.Recorder
	archive   *history.Archive
	topics    *history.TopicIndex
	partition *queues.Partition
	queues    *queues.Set
	replicas  *replicas.Controller
	member    *membership.Self
	broker    *broker.Broker
	routing   *routing.Nodes // nil: the node is alone
	exclude   []string
}

// Options are the parts that the history is made of.
type Options struct {
	Config   *config.PublishHistory
	Queues   *queues.Set
	Replicas *replicas.Controller
	Member   *membership.Self
	Broker   *broker.Broker
	Routing  *routing.Nodes // nil: the node is alone
	Loops    int            // event loops of the broker
}

// Open has the broker remember, before it starts. It gives nil if nothing is to be remembered.
func Open(o Options) *Past {
	h, q := o.Config, o.Queues.History()
	if !h.Enabled || q == nil {
		return nil
	}
	log, node := q.Partitions[0], uint16(o.Member.ID().Node)
	p := &Past{
		partition: log, queues: o.Queues, replicas: o.Replicas, member: o.Member, broker: o.Broker, routing: o.Routing, exclude: h.Exclude,
		archive: history.NewArchive(blockLog{log}), topics: history.NewTopicIndex(blockLog{log}),
	}
	p.Recorder = history.NewRecorder(history.Options{
		Node: node, Now: o.Queues.Clock().Now, Loops: o.Loops, Exclude: h.Exclude, MaxRate: int(h.MaxRate),
		Store: func(ctx context.Context, seq uint64, blocks [][]byte) (uint64, error) {
			return log.Append(ctx, partition.Origin{Lane: uint32(node), Seq: seq, Floor: seq}, blocks)
		},
	})
	o.Broker.UseHistory(p.Recorder, p, node)
	return p
}

// Stop ends it. What comes afterwards is not remembered. p may be nil.
func (p *Past) Stop() {
	if p != nil {
		p.Recorder.Stop()
	}
}

// ErrOff is the answer of a node that has no Past.
var ErrOff = errors.New("the node remembers nothing: history.enabled is false, or its log says why")

// Answers gives the questions of other nodes with what answers them: whichever Past is there then.
func Answers(p *atomic.Pointer[Past]) []cluster.Method {
	return []cluster.Method{
		cluster.AnswerBy(p, ErrOff, "History", (*Past).answerFind),
		cluster.AnswerBy(p, ErrOff, "Tree", (*Past).answerTree),
		cluster.AnswerBy(p, ErrOff, "HistoryCut", (*Past).answerCut),
	}
}

// blockLog is a partition as a log of blocks.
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
func (p *Past) answerFind(ctx context.Context, q *history.Query) (*history.Page, error) {
	var err error
	if q.Forgotten, err = p.forgotten(p.replicas.Document(catalog.Forgotten)); err != nil {
		return nil, err
	}
	q.Exclude = p.exclude
	if q.After == (history.Place{}) && q.Cut == nil {
		p.refresh(ctx)
	}
	return p.archive.Find(ctx, q)
}

// refresh has the log get what was published here last, if that takes no longer than a second.
func (p *Past) refresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, _ = p.Flush(ctx) // the rest is an answer too
}

// forgotten reads what nobody is to see any more, without what is too old to be there.
func (p *Past) forgotten(d catalog.Document) (list []history.Forgotten, err error) {
	if d.Version > 0 {
		err = json.Unmarshal([]byte(d.Text), &list)
	}
	oldest := p.queues.Clock().Now() - p.partition.Queue().Settings().MaxAge.Milliseconds()
	return slices.DeleteFunc(list, func(f history.Forgotten) bool { return f.Until < oldest }), err
}

// maxForgotten bounds their number: each of them is compared with each message that is found.
const maxForgotten = 1000

// ErrTooMany: no more filters can be forgotten.
var ErrTooMany = fmt.Errorf("%d filters are forgotten already: write one that matches more", maxForgotten)

// Forget has nobody see any more what was published until now to topics that match.
// Error: ErrTooMany.
func (p *Past) Forget(ctx context.Context, filter string) error {
	_, err := p.replicas.Rewrite(ctx, catalog.Forgotten, func(now catalog.Document) (catalog.Document, error) {
		list, err := p.forgotten(now)
		if err != nil {
			return now, err
		}
		list = slices.DeleteFunc(list, func(f history.Forgotten) bool { return f.Filter == filter })
		if len(list) == maxForgotten {
			return now, ErrTooMany
		}
		text, err := json.Marshal(append(list, history.Forgotten{Filter: filter, Until: p.queues.Clock().Now() + 1}))
		now.Text = string(text)
		return now, err
	})
	return err
}

// Find implements history.Source.
func (p *Past) Find(ctx context.Context, q *history.Query) (*history.Page, error) {
	return askLeader(ctx, p, "History", q, p.answerFind)
}

// askLeader has the node that leads the log answer: another one by a method, or this one by own.
func askLeader[A, Q any](ctx context.Context, p *Past, method string, q *Q, own func(context.Context, *Q) (*A, error)) (*A, error) {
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
func (p *Past) Each(ctx context.Context, q *history.Query, open map[string]bool, visit func(*history.PastMessage) error) error {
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
		q.After = page.List[len(page.List)-1].Place
	}
	return nil
}

// Tree asks whichever node leads the log what topics had said at a moment.
func (p *Past) Tree(ctx context.Context, q *history.TreeQuery) (*history.Tree, error) {
	return askLeader(ctx, p, "Tree", q, p.answerTree)
}

// answerTree is for the node that leads it.
func (p *Past) answerTree(ctx context.Context, q *history.TreeQuery) (tree *history.Tree, err error) {
	if q.Forgotten, err = p.forgotten(p.replicas.Document(catalog.Forgotten)); err != nil {
		return nil, err
	}
	p.refresh(ctx)
	return p.topics.Tree(ctx, q)
}
