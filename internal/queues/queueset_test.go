package queues_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/topic"
)

func TestSettlementsSurviveRestart(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	for i := range 4 {
		if o := r.store(q, "k", fmt.Sprint("m", i)); o.Offset != uint64(i) {
			t.Errorf("message %d has the offset %d", i, o.Offset)
		}
	}
	r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	all := r.want("first", "m0#1", "m1#1", "m2#1", "m3#1")
	r.settle(all[1], queues.Done)
	r.settle(all[3], queues.Done)
	r.unsettled(q, "g", 2)
	r.restart()
	q = r.use("orders")
	r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	r.want("after a restart", "m0#1", "m2#1")
}

// A consumer that starts far behind reads from disk, in offset order.
func TestBacklogIsReadFromTheDisk(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Memory = 1 })
	q := r.use("orders")
	filler := strings.Repeat("x", 10_000)
	const n = 200
	var wanted []string
	for i := range n {
		payload := fmt.Sprint(i, filler)
		r.store(q, "k", payload)
		wanted = append(wanted, payload+"#1")
	}
	for _, name := range []string{"a", "b", "c"} {
		r.consume(q, partition.GroupSpec{Name: name}, n)
		r.want(name, wanted...)
	}
}

func TestDisconnectReleasesMessagesImmediately(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.Lease = time.Hour })
	q := r.use("orders")
	a := r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	r.store(q, "k", "m")
	r.want("the first member", "m#1")
	b := r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	a.Detach(false)
	if got := r.want("the second member", "m#1"); got[0].to != b {
		t.Error("the message came to the member that went")
	}
}

func TestExpiredLeaseRedeliversMessage(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.Lease = 30 * time.Millisecond })
	q := r.use("orders")
	r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	r.store(q, "k", "m")
	r.want("two deliveries", "m#1", "m#2")
}

// Alter returns even if another change replaces its settings before they take effect.
func TestConcurrentAltersReturn(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	var alters sync.WaitGroup
	for i := range 16 {
		settings := *q.Settings()
		settings.MaxDepth = 100 + i
		alters.Go(func() {
			if err := r.Alter(ctx, "orders", nil, settings); err != nil {
				t.Errorf("max_depth %d: %v", settings.MaxDepth, err)
			}
		})
	}
	alters.Wait()
}

// Messages expire by max_age even without consumers or publishers.
func TestMaxAgeNeedsNoConsumer(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.MaxAge = 50 * time.Millisecond })
	q := r.use("orders")
	for n := range uint64(3) {
		r.store(q, "k", "m")
		r.unguarded("the message is dropped", func() bool { return q.Status()[0].Dropped == n+1 })
	}
}

func TestRejectedMessagesGoToTheDeadLetterQueue(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	r.store(q, "k", "m")
	r.settle(r.want("delivery", "m#1")[0], queues.Rejected)
	r.unsettled(q, "g", 0)
	dlq := r.Find([]byte("orders.dlq"))
	if dlq == nil {
		t.Fatal("there is no dead-letter queue")
	}
	r.consume(dlq, partition.GroupSpec{Name: "g"}, 10)
	l := r.want("letter", "m#1")[0]
	if l.topic != "k" || !strings.Contains(l.props, "rejected") || !strings.Contains(l.props, "orders") {
		t.Errorf("letter on %q with %q", l.topic, l.props)
	}
}

// The largest message that a queue accepts fits in its log, even as a dead letter. A larger limit
// is rejected with an error that names the setting.
func TestLargestMessageFitsInLog(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.MaxMessageSize = 0 })
	s := catalog.DefaultSettings()
	s.MaxMessageSize = queues.MaxMessage + 1
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if _, err := r.Create(ctx, "toolong", s); err == nil || !strings.Contains(err.Error(), "max_message_size") {
		t.Errorf("a queue with longer messages than the log takes: %v", err)
	}
	q := r.use("orders")
	limit := int(q.MaxMessage())
	if takes := r.host.MaxCommand(); limit < takes/2 || limit >= takes {
		t.Fatalf("messages of %d bytes, where the log takes %d", limit, takes)
	}
	m := &partition.Message{Payload: make([]byte, limit+1)}
	q.Partitions()[0].Store(m, time.Now().UnixMilli(), func(_ partition.AppendOutcome, err error) {
		if !errors.Is(err, partition.ErrTooLarge) {
			t.Errorf("a message that is too long: %v", err)
		}
	})
	payload := strings.Repeat("x", limit)
	r.store(q, "", payload)
	r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	r.settle(r.want("delivery", payload+"#1")[0], queues.Rejected)
	r.unsettled(q, "g", 0)
	r.consume(r.Find([]byte("orders.dlq")), partition.GroupSpec{Name: "g"}, 10)
	r.want("letter", payload+"#1")
}

// stubborn wraps logs and temporarily rejects their commands.
type stubborn struct {
	replicas.ReplicatedLogs
	refuses atomic.Bool
	// propose, if set, handles the commands that are not refused.
	propose func(l replicas.ReplicatedLog, data []byte, essential bool, to replog.Proposer) error
}

type stubbornLog struct {
	replicas.ReplicatedLog
	of *stubborn
}

func (s *stubborn) Open(group uint64, m replog.StateMachine, r replicas.ReplicationSettings, at *catalog.Placement) (replicas.ReplicatedLog, error) {
	l, err := s.ReplicatedLogs.Open(group, m, r, at)
	return stubbornLog{l, s}, err
}

// isConfigure reports whether a command changes the settings of a partition.
func isConfigure(command []byte) bool { return command[0] == 1 && command[1] == 7 }

func (l stubbornLog) Propose(data []byte, essential bool, to replog.Proposer) error {
	if l.of.refuses.Load() && isConfigure(data) {
		return replog.ErrBusy
	}
	if l.of.propose != nil {
		return l.of.propose(l.ReplicatedLog, data, essential, to)
	}
	return l.ReplicatedLog.Propose(data, essential, to)
}

// AwaitCatalog must not return while the partitions are being configured, because the queue still
// has its old capture filters then.
func TestAwaitCatalogWaitsForCaptureFilters(t *testing.T) {
	var isArmed atomic.Bool
	configuring, proceed := make(chan struct{}), make(chan struct{})
	logs := &stubborn{propose: func(l replicas.ReplicatedLog, data []byte, essential bool, to replog.Proposer) error {
		if isConfigure(data) && isArmed.Swap(false) {
			close(configuring)
			<-proceed
		}
		return l.Propose(data, essential, to)
	}}
	r := newRigOf(t, replicas.Options{Logs: logs}, nil)
	settings := *r.use("orders").Settings()
	settings.MaxDepth, settings.Capture = 10, []string{"shop/#"}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	isArmed.Store(true)
	if err := r.o.Replicas.Change(ctx, &catalog.Change{Alter: &catalog.AlterQueue{Name: "orders", Settings: settings}}); err != nil {
		t.Fatal(err)
	}
	<-configuring
	canceled, cancelNow := context.WithCancel(ctx)
	cancelNow()
	if err := r.AwaitCatalog(canceled); !errors.Is(err, context.Canceled) {
		t.Errorf("AwaitCatalog returns %v before the settings are in effect", err)
	}
	close(proceed)
	if err := r.AwaitCatalog(ctx); err != nil {
		t.Fatal(err)
	}
	if found := r.Captures([]byte("shop/a"), new(topic.Matches[queues.Queue]), nil); len(found) != 1 {
		t.Errorf("%d queues capture the topic, want 1", len(found))
	}
}

// If a partition rejects new settings, Alter returns the error and the queue keeps running with all
// its messages. The settings can be applied again.
func TestRejectedSettingsLoseNoMessages(t *testing.T) {
	s := &stubborn{}
	r := newRigOf(t, replicas.Options{Logs: s}, nil)
	q := r.use("orders")
	r.store(q, "k", "m")
	s.refuses.Store(true)
	settings := *q.Settings()
	settings.MaxDepth = 10
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	for range 2 {
		if err := r.Alter(ctx, "orders", nil, settings); !errors.Is(err, replog.ErrBusy) {
			t.Errorf("a partition refuses the settings, and Alter says %v", err)
		}
	}
	s.refuses.Store(false)
	if err := r.Alter(ctx, "orders", nil, settings); err != nil {
		t.Errorf("no partition refuses the settings any more, and Alter says %v", err)
	}
	if q.IsDeleted() || r.Find([]byte("orders")) != q {
		t.Fatal("the queue is gone")
	}
	r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	r.want("what was there", "m#1")
	for range 9 {
		r.store(q, "k", "m")
	}
	if _, _, err := q.Publish(ctx, &partition.Message{}); !errors.Is(err, partition.ErrFull) {
		t.Errorf("one message too many: %v", err)
	}
}

// observedError calls a function whenever it is formatted.
type observedError func()

func (observe observedError) Error() string {
	observe()
	return "rejected"
}

// Alter reads the rejection while a retry may be running. If the retry cleared it for a moment,
// Alter would report success for settings that are not in effect.
func TestRejectionOfSettingsStaysDuringARetry(t *testing.T) {
	var rejected atomic.Pointer[queues.Queue]
	var isRejecting atomic.Bool
	var retries, gaps atomic.Int64
	rejection := observedError(func() {
		if q := rejected.Load(); q != nil {
			if retries.Add(1); !q.HasSettingsError() {
				gaps.Add(1)
			}
		}
	})
	logs := &stubborn{propose: func(l replicas.ReplicatedLog, data []byte, essential bool, to replog.Proposer) error {
		if isConfigure(data) && isRejecting.Load() {
			return rejection
		}
		return l.Propose(data, essential, to)
	}}
	r := newRigOf(t, replicas.Options{Logs: logs}, nil)
	q := r.use("orders")
	settings := *q.Settings()
	settings.MaxDepth = 10
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	isRejecting.Store(true)
	for range 2 {
		if r.Alter(ctx, "orders", nil, settings) == nil {
			t.Error("Alter accepts settings that a partition rejects")
		}
		rejected.Store(q)
	}
	if retries.Load() == 0 || gaps.Load() > 0 {
		t.Errorf("the rejection was missing in %d of %d retries", gaps.Load(), retries.Load())
	}
}

// When a queue is deleted, its consumers are notified once per partition, and its logs are no
// longer read.
func TestDeletingQueueNotifiesConsumers(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.Partitions = 3 })
	q := r.use("orders")
	c := r.consume(q, partition.GroupSpec{Name: "g"}, 10)
	r.store(q, "k", "m")
	got := r.want("delivery", "m#1")[0]
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if err := r.Delete(ctx, "orders"); err != nil {
		t.Fatal(err)
	}
	r.until("the consumer hears of it", func() bool { return len(r.mu.lost) == 3 })
	if r.mu.lost[0] != c || !q.IsDeleted() {
		t.Errorf("lost %v, gone %v", r.mu.lost, q.IsDeleted())
	}
	r.settle(got, queues.Done) // has no effect
	for _, s := range q.Status() {
		if s.Leads {
			t.Error("a partition of a deleted queue leads")
		}
	}
	c.Detach(false)
	again := r.use("orders")
	r.until("the queue is opened twice", func() bool { return len(r.mu.opened) == 2 })
	if again == q || r.mu.opened[0] != q || r.mu.opened[1] != again {
		t.Errorf("opened %v", r.mu.opened)
	}
	r.consume(again, partition.GroupSpec{Name: "g"}, 10)
	r.store(again, "k", "new")
	r.want("delivery from the new one", "new#1")
}

// A member is notified when its group is deleted. A member that reattaches to slots that it kept
// can use them again.
func TestDeletingGroupNotifiesMembers(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	c := r.consume(q, partition.GroupSpec{Name: "g"}, 2)
	r.store(q, "k", "m0")
	got := r.want("delivery", "m0#1")[0]
	c.Detach(true)
	r.store(q, "k", "m1")
	if !c.Attach() {
		t.Error("the group is not there")
	}
	r.want("with one place taken", "m1#1")
	r.store(q, "k", "m2")
	r.settle(got, queues.Done)
	r.want("when it is free", "m2#1")
	if s := q.Status()[0].Groups[0]; s.Members != 1 {
		t.Errorf("%d members, want 1", s.Members)
	}
	answers := make(chan error, 1)
	// Put a message in flight.
	q.Partitions()[0].Store(&partition.Message{}, 0, func(partition.AppendOutcome, error) {})
	q.DeleteGroup("g", func(err error) { answers <- err })
	if err := wait(t, "a refusal", answers); !errors.Is(err, partition.ErrGroupInUse) {
		t.Errorf("deleting a group with a member: %v", err)
	}
	if err := q.Partitions()[0].Propose(partition.AppendDeleteGroup(nil, "g"), r); err != nil {
		t.Fatal(err)
	}
	r.until("the member hears of it", func() bool { return len(r.mu.lost) == 1 && r.mu.lost[0] == c })
	if c.Attach() {
		t.Error("the group is there")
	}
}

// A full queue rejects publishes in every acknowledgement mode, and does not write the rejected
// messages. A duplicate of a stored message is not rejected.
func TestFullQueueRejectsPublishes(t *testing.T) {
	for _, sync := range []string{"quorum", "all", "leader"} {
		r := newRig(t, func(o *queues.Options) { o.Defaults.MaxDepth, o.Defaults.ReplicaSync = 2, sync })
		q := r.use("orders")
		const size = 4096 // larger than the entries that the node writes in the background
		publish := func(id string) string {
			m := &partition.Message{Payload: make([]byte, size), Dedup: partition.DedupOf([]byte(id))}
			_, o, err := q.Publish(t.Context(), m)
			return fmt.Sprint(o, err)
		}
		var list []string
		for _, id := range []string{"a", "b", "b"} {
			list = append(list, publish(id))
		}
		if fmt.Sprint(list) != "[{0 0} <nil> {0 1} <nil> {1 1} <nil>]" {
			t.Errorf("%s: %v", sync, list)
		}
		before := r.wal.Stats().Payload
		for range 20 {
			if got := publish(""); got != fmt.Sprint(partition.AppendOutcome{}, partition.ErrFull) {
				t.Errorf("%s: one too many: %s", sync, got)
			}
		}
		if written := r.wal.Stats().Payload - before; written >= size {
			t.Errorf("%s: %d bytes were written for rejected messages", sync, written)
		}
	}
}

// groupNames returns the names of a queue's consumer groups, excluding stream cursors.
func groupNames(q *queues.Queue) (names []string) {
	for _, g := range q.Status()[0].Groups {
		names = append(names, g.Name)
	}
	slices.Sort(names)
	return names
}

// A group expires after group_expiry without subscribers. A group whose consumer is offline or
// still connected does not expire.
func TestGroupsExpire(t *testing.T) {
	r := newRig(t, func(o *queues.Options) {
		o.Defaults.Partitions, o.Defaults.GroupExpiry = 2, 50*time.Millisecond
	})
	q := r.use("orders")
	r.store(q, "k", "m")
	for _, name := range []string{"ghost", "away", "there"} {
		c := r.consume(q, partition.GroupSpec{Name: name}, 1)
		if name != "there" {
			c.Detach(name == "away")
		}
	}
	for _, restarted := range []bool{false, true} {
		r.unguarded("the ghost is gone", func() bool { return !slices.Contains(groupNames(q), "ghost") })
		if names := groupNames(q); !restarted && fmt.Sprint(names) != "[away there]" {
			t.Errorf("groups: %v", names)
		}
		if !restarted { // groups without subscribers also expire after a restart
			r.consume(q, partition.GroupSpec{Name: "ghost"}, 1)
			r.restart()
			q = r.use("orders")
		}
	}
}

// A group created by a client that subscribed only briefly neither fills the queue nor blocks the
// creation of another group. A group that has settled messages keeps its backlog.
func TestIdleGroupsDoNotFillQueue(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.MaxDepth, o.Defaults.Partitions = 4, 2 })
	q := r.use("orders")
	r.consume(q, partition.GroupSpec{Name: "works"}, 10)
	r.consume(q, partition.GroupSpec{Name: "ghost"}, 1).Detach(false)
	for i := range 10 {
		r.store(q, "k", fmt.Sprint(i))
		r.settle(r.want("a delivery", fmt.Sprint(i, "#1"))[0], queues.Done)
		r.unsettled(q, "works", 0)
	}
	if names := groupNames(q); fmt.Sprint(names) != "[works]" {
		t.Errorf("groups: %v", names)
	}
	c := r.consume(q, partition.GroupSpec{Name: "slow"}, 1)
	r.store(q, "k", "first")
	for _, g := range r.want("deliveries", "first#1", "first#1") {
		r.settle(g, queues.Done)
	}
	r.unsettled(q, "slow", 0)
	r.unsettled(q, "works", 0)
	c.Detach(false)
	for i := range 2 {
		r.store(q, "k", fmt.Sprint("kept", i))
	}
	if _, _, err := q.Publish(t.Context(), &partition.Message{Key: partition.KeyOf([]byte("k"))}); !errors.Is(err, partition.ErrFull) {
		t.Errorf("one too many: %v", err)
	}
}

func TestIdleGroupsMakeRoomForOthers(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	for i := range partition.DefaultMaxGroups {
		r.consume(q, partition.GroupSpec{Name: fmt.Sprint("ghost", i)}, 1).Detach(false)
	}
	r.consume(q, partition.GroupSpec{Name: "honest"}, 1)
	if !slices.Contains(groupNames(q), "honest") {
		t.Error("there is no room for an honest group")
	}
}
