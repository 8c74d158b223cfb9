package queues_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// late wraps logs and delays their leadership notifications until lead is called.
type late struct {
	replicas.ReplicatedLogs
	mu   sync.Mutex
	hold bool
	tell []func()
}

func (l *late) Open(group uint64, m replog.StateMachine, r replicas.ReplicationSettings, at *catalog.Placement) (replicas.ReplicatedLog, error) {
	return l.ReplicatedLogs.Open(group, lateMachine{m, l}, r, at)
}

type lateMachine struct {
	replog.StateMachine
	of *late
}

func (m lateMachine) Lead(x replog.Leadership) {
	m.of.mu.Lock()
	defer m.of.mu.Unlock()
	if m.of.hold {
		m.of.tell = append(m.of.tell, func() { m.StateMachine.Lead(x) })
		return
	}
	m.StateMachine.Lead(x)
}

func (l *late) lead() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hold = false
	for _, f := range l.tell {
		f()
	}
}

// A queue whose leaders are elected after the wait has timed out becomes usable later, and does not
// block other queues.
func TestQueueOpensAfterLateElection(t *testing.T) {
	l := &late{}
	r := newRig(t, func(o *queues.Options) { o.LeaderWaitTimeout = 20 * time.Millisecond })
	r.wrap = func(logs replicas.ReplicatedLogs) replicas.ReplicatedLogs { l.ReplicatedLogs = logs; return l }
	r.restart()
	l.mu.Lock()
	l.hold = true
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if _, err := r.Create(ctx, "orders", catalog.DefaultSettings()); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("Create without a leader: %v", err)
	}
	l.lead()
	r.until("the queue can be used", func() bool { return r.Find([]byte("orders")) != nil })
	q := r.use("orders")
	r.store(q, "k", "m")
	r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	r.want("delivery", "m#1")
}
