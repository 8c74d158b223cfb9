package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/broker/routing"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/topic"
)

// past is what was published: this node remembers what clients publish here, and finds what all
// nodes remember while it leads the queue with it; else the leader is asked.
type past struct {
	*history.Recorder
	archive   *history.Archive
	topics    *history.TopicIndex
	partition *queues.Partition
	m         *membership
	broker    *broker.Broker
	routing   *routing.Nodes // nil: the node is alone
	exclude   []string
}

// maxHistory is the most that is remembered where nobody said how much, in bytes.
const maxHistory = config.GiB

// historyQueue gives the settings of the queue with what was published.
func (s *store) historyQueue(h *config.PublishHistory) (catalog.Settings, error) {
	for _, f := range h.Exclude {
		if err := topic.ValidateFilter([]byte(f), 0); err != nil {
			return catalog.Settings{}, fmt.Errorf("history.exclude: %q: %w", f, err)
		}
	}
	q := catalog.DefaultSettings()
	q.Retention, q.MaxAge, q.MaxBytes, q.MaxMessageSize, q.DedupWindow = "log", h.MaxAge, h.MaxBytes, 0, 0
	if q.MaxBytes > 0 {
		return q, nil
	}
	disk, err := s.fs.Space(s.root)
	q.MaxBytes = max(1, min(maxHistory, config.Size(disk.Total/100)))
	return q, err
}

// openHistory begins to remember.
func (n *Node) openHistory(h *config.PublishHistory) {
	q := n.store.queues.History()
	if !h.Enabled || q == nil {
		return
	}
	p := q.Partitions[0]
	node := uint16(n.store.member.id.Node)
	n.past = &past{partition: p, m: n.store.member, broker: n.broker, routing: n.routing, exclude: h.Exclude, archive: history.NewArchive(blockLog{p})}
	n.past.Recorder = history.NewRecorder(history.Options{
		Node: node, Now: n.poller.Clock().Now, Loops: len(n.poller.Loops()), Exclude: h.Exclude, MaxRate: int(h.MaxRate),
		Store: func(ctx context.Context, seq uint64, blocks [][]byte) (uint64, error) {
			return p.Append(ctx, partition.Origin{Lane: uint32(node), Seq: seq, Floor: seq}, blocks)
		},
	})
	n.broker.UseHistory(n.past.Recorder, n.past, node)
	n.past.topics = history.NewTopicIndex(blockLog{p})
	n.store.member.history.Store(n.past)
}

// stop ends it. What comes afterwards is not remembered.
func (p *past) stop() {
	if p != nil {
		p.Recorder.Stop()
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

var errNoHistory = errors.New("the node remembers nothing: history.enabled is not set")

// answerHistory finds what another node asks for.
func (m *membership) answerHistory(ctx context.Context, q *history.Query) (*history.Page, error) {
	p := m.history.Load()
	if p == nil {
		return nil, errNoHistory
	}
	var err error
	if q.Forgotten, err = p.forgotten(m.queues.Load().Document(catalog.Forgotten)); err != nil {
		return nil, err
	}
	q.Exclude = p.exclude
	if q.After == (history.Place{}) && q.Cut == nil {
		p.refresh(ctx)
	}
	return p.archive.Find(ctx, q)
}

// refresh has the log get what was published here last, if that takes no longer than a second.
func (p *past) refresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, _ = p.Flush(ctx) // the rest is an answer too
}

// forgotten reads what nobody is to see any more, without what is too old to be there.
func (p *past) forgotten(d catalog.Document) (list []history.Forgotten, err error) {
	if d.Version > 0 {
		err = json.Unmarshal([]byte(d.Text), &list)
	}
	oldest := p.m.clock.Now() - p.partition.Queue().Settings().MaxAge.Milliseconds()
	return slices.DeleteFunc(list, func(f history.Forgotten) bool { return f.Until < oldest }), err
}

// maxForgotten bounds their number: each of them is compared with each message that is found.
const maxForgotten = 1000

// forget has nobody see any more what was published until now to topics that match.
func (n *Node) forget(ctx context.Context, filter string) error {
	if n.past == nil {
		return admin.Conflict(errNoHistory)
	}
	_, err := n.store.queues.Rewrite(ctx, catalog.Forgotten, func(now catalog.Document) (catalog.Document, error) {
		list, err := n.past.forgotten(now)
		if err != nil {
			return now, err
		}
		list = slices.DeleteFunc(list, func(f history.Forgotten) bool { return f.Filter == filter })
		if len(list) == maxForgotten {
			return now, admin.Conflict(fmt.Errorf("%d filters are forgotten already: write one that matches more", maxForgotten))
		}
		text, err := json.Marshal(append(list, history.Forgotten{Filter: filter, Until: n.poller.Clock().Now() + 1}))
		now.Text = string(text)
		return now, err
	})
	return err
}

// Find implements history.Source.
func (p *past) Find(ctx context.Context, q *history.Query) (*history.Page, error) {
	return askLeader(ctx, p, "History", q, p.m.answerHistory)
}

// askLeader has the node that leads the log answer: another one by a method, or this one by own.
func askLeader[A, Q any](ctx context.Context, p *past, method string, q *Q, own func(context.Context, *Q) (*A, error)) (*A, error) {
	leader := p.partition.Leader()
	if p.m.mesh != nil && leader != p.m.id.Node {
		p.refresh(ctx)
		for _, n := range p.m.queues.Load().Nodes() {
			if n.Number == leader {
				return askNode[A](ctx, p.m, &n, method, q, nil)
			}
		}
	}
	return own(ctx, q)
}

// history says in the words of the admin API what was published.
func (n *Node) history(ctx context.Context, in *admin.HistoryQuery) (page admin.Page[admin.PastMessage], err error) {
	if n.past == nil {
		return page, admin.Conflict(errNoHistory)
	}
	clock := n.poller.Clock()
	q := &history.Query{Filter: in.Filter, Until: clock.Now() + 1, Newest: in.Newest, Limit: in.Limit}
	if !in.Until.IsZero() {
		q.Until = min(q.Until, clock.FromDate(in.Until))
	}
	if !in.Since.IsZero() {
		q.Since = clock.FromDate(in.Since)
	}
	if in.After != "" {
		if q.After, err = parsePlace(in.After); err != nil {
			return page, err
		}
	}
	found, err := n.past.Find(ctx, q)
	if err != nil {
		return page, err
	}
	page.Items = make([]admin.PastMessage, len(found.List))
	for i := range found.List {
		m := &found.List[i]
		page.Items[i] = admin.DescribePast(m, clock.Date(m.Time))
		if found.More {
			page.Next = fmt.Sprintf("%d.%d.%d", m.Time, m.Block, m.Index)
		}
	}
	return page, nil
}

func parsePlace(text string) (at history.Place, err error) {
	var rest string
	if n, _ := fmt.Sscanf(text+" ", "%d.%d.%d%s", &at.Time, &at.Block, &at.Index, &rest); n != 3 {
		err = admin.Invalid("parameter after: %q is not what a page had as next", text)
	}
	return at, err
}
