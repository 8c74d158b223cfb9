package queues_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// countedLogs wraps logs and counts their proposals.
type countedLogs struct {
	replicas.ReplicatedLogs
	proposals atomic.Int64
}

func (l *countedLogs) Open(group uint64, m replog.StateMachine, r replicas.ReplicationSettings, at *catalog.Placement) (replicas.ReplicatedLog, error) {
	log, err := l.ReplicatedLogs.Open(group, m, r, at)
	return countedLog{log, l}, err
}

type countedLog struct {
	replicas.ReplicatedLog
	of *countedLogs
}

func (l countedLog) Propose(data []byte, essential bool, to replog.Proposer) error {
	l.of.proposals.Add(1)
	return l.ReplicatedLog.Propose(data, essential, to)
}

// leased stores n messages in q and waits until they are delivered.
func (r *rig) leased(q *queues.Queue, n int) []got {
	for range n {
		r.store(q, "k", "m")
	}
	r.consume(q, partition.GroupSpec{Name: "g"}, n)
	return r.want("delivery", slices.Repeat([]string{"m#1"}, n)...)
}

func TestSettlementsAreBatchedAndSurviveStop(t *testing.T) {
	r, logs := newRig(t, nil), new(countedLogs)
	r.wrap = func(l replicas.ReplicatedLogs) replicas.ReplicatedLogs { logs.ReplicatedLogs = l; return logs }
	r.restart()
	all := r.leased(r.use("orders"), 100)
	before, began := logs.proposals.Load(), time.Now()
	for _, g := range all {
		r.settle(g, queues.Done)
		time.Sleep(time.Millisecond)
	}
	if n, limit := logs.proposals.Load()-before, 2+time.Since(began).Milliseconds()/queues.SettleRest; n > limit {
		t.Errorf("%d commands for %d settles, want %d at most: one in %d ms", n, len(all), limit, queues.SettleRest)
	}
	r.restart()
	r.unsettled(r.use("orders"), "g", 0)
}

// In a nearly full queue, settlements are proposed immediately so that they free capacity.
func TestFullQueueDoesNotDeferSettlements(t *testing.T) {
	r, s := newRig(t, nil), catalog.DefaultSettings()
	s.MaxDepth = 10
	q, err := r.Create(context.Background(), "orders", s)
	if err != nil {
		t.Fatal(err)
	}
	all := r.leased(q, 10)
	q.Partitions()[0].DeferSettles(time.Hour)
	r.settle(all[0], queues.Done)
	r.unsettled(q, "g", 9)
}

func TestStoringMessagesFlushesSettlements(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	all := r.leased(q, 2)
	q.Partitions()[0].DeferSettles(time.Hour)
	r.settle(all[0], queues.Done)
	r.store(q, "k", "m")
	r.unsettled(q, "g", 2)
}

// behindSettles stores held messages in a queue with a maximum depth of 10, settles all but the
// oldest, and stores a batch while those settlements are deferred.
func behindSettles(t *testing.T, overflow string, held, batch int) (*queues.Queue, partition.CommandResult) {
	r, s := newRig(t, nil), catalog.DefaultSettings()
	s.MaxDepth, s.Overflow = 10, overflow
	q, err := r.Create(context.Background(), "orders", s)
	if err != nil {
		t.Fatal(err)
	}
	all, p := r.leased(q, held), q.Partitions()[0]
	p.DeferSettles(time.Hour)
	for _, g := range all[1:] {
		p.Settle(g.token, queues.Done, time.Now().UnixMilli())
	}
	var b partition.Batch
	p.Begin(&b, nil, time.Now().UnixMilli())
	for range batch {
		b.Add(&partition.Message{Topic: []byte("k"), Payload: []byte("n"), QoS: 1})
	}
	results := make(chan partition.CommandResult, 1)
	if err := p.Propose(b.Command(), replog.ProposerFunc(func(o replog.Outcome) { results <- replicas.ResultOf(&o) })); err != nil {
		t.Fatal(err)
	}
	return q, wait(t, "an outcome", results)
}

func TestDeferredSettlementsDoNotCauseDrops(t *testing.T) {
	q, _ := behindSettles(t, "drop_oldest", 10, 2)
	if g := q.Status()[0].Groups[0]; g.Floor != 0 {
		t.Errorf("with 3 of 10 places needed, the message that nobody has settled was dropped: %+v", g.GroupInfo)
	}
}

func TestDeferredSettlementsDoNotCauseRejections(t *testing.T) {
	if _, r := behindSettles(t, "reject", 5, 8); r.Outcomes != nil {
		t.Errorf("with 9 of 10 places needed: %+v", r.Outcomes)
	}
}
