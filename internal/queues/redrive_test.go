package queues_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// makeDeadLetters dead-letters n messages of q through a consumer group.
func (r *rig) makeDeadLetters(q *queues.Queue, n int) {
	r.t.Helper()
	c := r.consume(q, partition.GroupSpec{Name: "g"}, n)
	var want []string
	for i := range n {
		m := &partition.Message{Topic: []byte("k"), Key: partition.KeyOf([]byte("k")), Payload: fmt.Append(nil, "m", i), QoS: 1}
		m.Props = mqtt.UserProperties(nil).Append("own", "property")
		if _, _, err := q.Publish(r.t.Context(), m); err != nil {
			r.t.Fatal(err)
		}
		want = append(want, fmt.Sprintf("m%d#1", i))
	}
	for i, g := range r.want("what is rejected", want...) {
		r.settle(g, queues.Rejected) // one at a time, because dead letters are unordered
		r.unsettled(q, "g", uint64(n-1-i))
	}
	c.Detach(false)
}

func (r *rig) redrive(name string, limit int) queues.RedriveResult {
	r.t.Helper()
	done, err := r.Redrive(r.t.Context(), name, queues.RedriveRequest{Limit: limit, TimeLimit: time.Minute})
	if err != nil {
		r.t.Fatal(err)
	}
	return done
}

// kept returns the messages stored in q, ordered by partition and offset.
func (r *rig) kept(q *queues.Queue) (all []queues.StoredMessage) {
	r.t.Helper()
	for _, p := range q.Partitions() {
		for at := uint64(0); ; {
			list, next, err := p.Peek(at, 3, 1<<20)
			if err != nil {
				r.t.Fatal(err)
			}
			if len(list) == 0 {
				break
			}
			all = append(all, list...)
			at = next
		}
	}
	return all
}

func TestRedriveRestoresOriginalMessages(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.Partitions = 4 })
	q := r.use("orders")
	r.makeDeadLetters(q, 10)
	letters := r.Find([]byte("orders.dlq"))
	if n := len(r.kept(letters)); n != 10 {
		t.Fatalf("%d letters", n)
	}
	if done := r.redrive("orders.dlq", 4); done != (queues.RedriveResult{Moved: 4, Left: 6}) {
		t.Errorf("the first four: %+v", done)
	}
	if done := r.redrive("orders.dlq", 100); done != (queues.RedriveResult{Moved: 6}) {
		t.Errorf("the others: %+v", done)
	}
	c := r.consume(q, partition.GroupSpec{Name: "g"}, 100)
	var want []string
	for i := range 10 {
		want = append(want, fmt.Sprintf("m%d#1", i))
	}
	for _, g := range r.want("what came back", want...) {
		if own := string(mqtt.UserProperties(nil).Append("own", "property")); g.topic != "k" || g.props != own {
			t.Errorf("%s came back on %q with %q", g.payload, g.topic, g.props)
		}
		r.settle(g, queues.Rejected) // a redriven message can be dead-lettered again
	}
	r.unsettled(q, "g", 0)
	c.Detach(false)
	if n := len(r.kept(letters)); n != 10 {
		t.Errorf("%d letters the second time", n)
	}
}

// A failure between storing dead letters in the source queue and removing them from the dead-letter
// queue neither loses nor duplicates any, even across a restart.
func TestInterruptedRedriveLosesAndDuplicatesNothing(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.Partitions = 2 })
	q := r.use("orders")
	r.makeDeadLetters(q, 10)
	r.wrap = func(l replicas.ReplicatedLogs) replicas.ReplicatedLogs { return noRemove{l} }
	r.restart()
	done, err := r.Redrive(t.Context(), "orders.dlq", queues.RedriveRequest{Limit: 100, TimeLimit: time.Minute})
	if !errors.Is(err, errNoRemove) || done != (queues.RedriveResult{Left: 10}) {
		t.Fatalf("redrive when letters stay: %+v %v", done, err)
	}
	r.wrap = nil
	r.restart()
	if done := r.redrive("orders.dlq", 100); done != (queues.RedriveResult{Moved: 10}) {
		t.Errorf("the second time: %+v", done)
	}
	q = r.use("orders")
	r.consume(q, partition.GroupSpec{Name: "g"}, 100)
	var want []string
	for i := range 10 {
		want = append(want, fmt.Sprintf("m%d#1", i))
	}
	r.want("what came back", want...)
	r.unsettled(q, "g", 10)
}

var errNoRemove = errors.New("nothing is removed")

// noRemove wraps logs and rejects commands that remove messages.
type noRemove struct{ replicas.ReplicatedLogs }

func (n noRemove) Open(group uint64, m replog.StateMachine, rep replicas.ReplicationSettings, at *catalog.Placement) (replicas.ReplicatedLog, error) {
	l, err := n.ReplicatedLogs.Open(group, m, rep, at)
	return noRemoveLog{l}, err
}

type noRemoveLog struct{ replicas.ReplicatedLog }

func (n noRemoveLog) Propose(data []byte, essential bool, to replog.Proposer) error {
	if remove := partition.AppendMove(nil, nil); data[1] == remove[1] {
		return errNoRemove
	}
	return n.ReplicatedLog.Propose(data, essential, to)
}

// A redriven message goes only to the group that failed to process it. If that group was deleted,
// the dead letter stays until the group exists again. Individual dead letters can be selected.
func TestRedriveToTheGroupThatFailed(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.Partitions = 3 })
	q := r.use("orders")
	groups := map[*queues.Consumer]string{}
	members := map[string]*queues.Consumer{}
	join := func(group string) {
		members[group] = r.consume(q, partition.GroupSpec{Name: group}, 100)
		groups[members[group]] = group
	}
	// come waits for n deliveries and returns them.
	come := func(n int) (list []string, all []got) {
		t.Helper()
		r.until(fmt.Sprint(n, " deliveries"), func() bool { return len(r.mu.got) >= n })
		time.Sleep(20 * time.Millisecond) // allow time for unexpected deliveries
		r.mu.Lock()
		all, r.mu.got = r.mu.got, nil
		r.mu.Unlock()
		for _, g := range all {
			list = append(list, groups[g.to]+" "+g.payload)
		}
		slices.Sort(list)
		return list, all
	}
	for _, group := range []string{"a", "b", "c"} {
		join(group)
	}
	for i := range 3 {
		r.store(q, fmt.Sprint("k", i), fmt.Sprint("m", i))
	}
	_, all := come(9)
	for _, g := range all {
		how := queues.Done
		if group := groups[g.to]; group == "a" || group == "b" && g.payload == "m1" {
			how = queues.Rejected
		}
		r.settle(g, how)
	}
	for group := range members {
		r.unsettled(q, group, 0)
	}
	members["b"].Detach(false)
	errs := make(chan error, 1)
	q.DeleteGroup("b", func(err error) { errs <- err })
	if err := wait(t, "the end of a group", errs); err != nil {
		t.Fatal(err)
	}
	if done := r.redrive("orders.dlq", 100); done != (queues.RedriveResult{Moved: 3, Stuck: 1, Left: 1}) {
		t.Errorf("%+v", done)
	}
	if list, _ := come(3); fmt.Sprint(list) != "[a m0 a m1 a m2]" {
		t.Errorf("came back: %v", list)
	}

	join("b")
	letters := r.Find([]byte("orders.dlq"))
	var places []queues.MessageID
	for _, p := range letters.Partitions() {
		if list, _, _ := p.Peek(0, 1, 1); len(list) > 0 {
			places = append(places, queues.MessageID{Partition: p.Number, Offset: list[0].Offset})
		}
	}
	chosen := queues.RedriveRequest{Letters: places, Limit: 10, TimeLimit: time.Minute}
	if done, err := r.Redrive(t.Context(), "orders.dlq", chosen); err != nil || done != (queues.RedriveResult{Moved: 1}) {
		t.Errorf("a chosen letter: %+v %v", done, err)
	}
	if list, _ := come(1); fmt.Sprint(list) != "[b m1]" {
		t.Errorf("came back: %v", list)
	}
	if _, err := r.Redrive(t.Context(), "orders.dlq", chosen); !errors.Is(err, queues.ErrNoDeadLetter) {
		t.Errorf("a letter that is gone: %v", err)
	}
}

// Redrive moves only as many dead letters as fit in the source queue. The rest stay in the
// dead-letter queue.
func TestRedriveToAFullQueue(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	r.makeDeadLetters(q, 10)
	s := *q.Settings()
	s.MaxDepth = 3
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	if err := r.Alter(ctx, "orders", nil, s); err != nil {
		t.Fatal(err)
	}
	done, err := r.Redrive(ctx, "orders.dlq", queues.RedriveRequest{Limit: 100, TimeLimit: 300 * time.Millisecond})
	if err != nil || done != (queues.RedriveResult{Moved: 3, Left: 7, Waiting: true}) {
		t.Errorf("%+v %v", done, err)
	}
	if n := len(r.kept(r.Find([]byte("orders.dlq")))); n != 7 {
		t.Errorf("%d letters are left", n)
	}
}

// A dead letter that has been settled is not redriven. Properties written by a publisher cannot
// redirect a redrive to another queue.
func TestRedriveLeavesSettledLettersAndForeignQueuesAlone(t *testing.T) {
	r := newRig(t, nil)
	r.use("secret")
	r.use("orders")
	dlq := r.use("orders.dlq")
	for i := range 3 {
		m := &partition.Message{Payload: fmt.Append(nil, "m", i)}
		m.Props = mqtt.UserProperties(nil).Append(queues.PropReason, "x").Append(queues.PropQueue, "secret")
		if _, _, err := dlq.Publish(t.Context(), m); err != nil {
			t.Fatal(err)
		}
	}
	c := r.consume(dlq, partition.GroupSpec{Name: "person"}, 10)
	r.settle(r.want("letters", "m0#1", "m1#1", "m2#1")[1], queues.Done)
	r.unsettled(dlq, "person", 2)
	c.Detach(false)
	if done := r.redrive("orders.dlq", 100); done != (queues.RedriveResult{Moved: 2, Dropped: 1}) {
		t.Errorf("%+v", done)
	}
	var list []string
	for _, k := range r.kept(r.use("orders")) {
		list = append(list, string(k.Message.Payload))
	}
	if fmt.Sprint(list) != "[m0 m2]" || len(r.kept(r.use("secret"))) > 0 {
		t.Errorf("orders has %v, secret %v", list, r.kept(r.use("secret")))
	}
}

func TestInvalidRedrivesAreRejected(t *testing.T) {
	r := newRig(t, nil)
	r.use("orders")
	r.use("alone.dlq")
	for name, want := range map[string]error{"orders": queues.ErrNotDeadLetterQueue, "orders.dlq": catalog.ErrNotFound, "alone.dlq": queues.ErrNoSource} {
		if _, err := r.Redrive(t.Context(), name, queues.RedriveRequest{Limit: 1, TimeLimit: time.Minute}); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", name, err, want)
		}
	}
}

// Peek returns every stored message from disk, for any start offset and batch size.
func TestPeek(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	for i := range 30 {
		r.store(q, "k", fmt.Sprint("m", i, strings.Repeat("x", 20_000*(i%3))))
	}
	r.restart()
	q = r.use("orders")
	p := q.Partitions()[0]
	errs := make(chan error, 1)
	q.Purge(func(uint64, error) { errs <- nil })
	wait(t, "the purge", errs)
	for i := range 30 {
		r.store(q, "k", fmt.Sprint("m", i))
	}
	for _, from := range []uint64{0, 30, 31, 45, 59, 60, 1 << 40} {
		first := max(from, 30)
		list, next, err := p.Peek(from, 7, 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		n := uint64(7)
		if first >= 60 {
			n = 0
		} else {
			n = min(n, 60-first)
		}
		if uint64(len(list)) != n || next != max(first+n, from) {
			t.Errorf("from %d: %d messages, next %d", from, len(list), next)
		}
		for i, k := range list {
			if k.Offset != first+uint64(i) || string(k.Message.Payload) != fmt.Sprint("m", k.Offset-30) || k.Time == 0 || k.Settled {
				t.Errorf("from %d: message %d at %d: %s", from, i, k.Offset, k.Message.Payload)
			}
		}
	}
	if list, _, _ := p.Peek(0, 100, 1); len(list) != 1 {
		t.Errorf("%d messages in one byte", len(list))
	}
}

// threeNodes reports a cluster of three nodes, of which only one is up.
type threeNodes struct {
	replicas.ReplicatedLogs
	host *replog.Host
}

func (threeNodes) Nodes() int { return 3 }

func (n threeNodes) Open(group uint64, m replog.StateMachine, r replicas.ReplicationSettings, at *catalog.Placement) (replicas.ReplicatedLog, error) {
	l, err := n.ReplicatedLogs.Open(group, m, r, at)
	if err != nil {
		return nil, err
	}
	replica := clusterReplica{l, n.host.Group(group)}
	return replica, replica.Set(r, at)
}

// clusterReplica applies MinInSync, which a standalone node ignores.
type clusterReplica struct {
	replicas.ReplicatedLog
	group *replog.Group
}

func (c clusterReplica) Set(r replicas.ReplicationSettings, _ *catalog.Placement) error {
	c.group.SetSettings(replog.GroupSettings{Mode: r.Mode, MinInSync: r.MinInSync})
	return nil
}

// A queue that needs more replicas than are available rejects messages, but it does not prevent
// startup and can be altered.
func TestQueueWithTooFewReplicasRejectsPublishes(t *testing.T) {
	r := newRig(t, nil)
	r.wrap = func(l replicas.ReplicatedLogs) replicas.ReplicatedLogs { return threeNodes{l, r.host} }
	r.restart()
	s := catalog.DefaultSettings()
	s.ReplicationFactor, s.MinISR = 3, 2
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	if _, err := r.Create(ctx, "orders", s); err != nil {
		t.Fatal(err)
	}
	r.restart()
	q := r.use("orders")
	if _, _, err := q.Publish(ctx, &partition.Message{}); !errors.Is(err, replog.ErrTooFewInSync) {
		t.Errorf("a publish: %v", err)
	}
	s.MinISR, s.MaxDepth = 1, 1
	if err := r.Alter(ctx, "orders", nil, s); err != nil {
		t.Fatal(err)
	}
	var err error
	for err = replog.ErrTooFewInSync; errors.Is(err, replog.ErrTooFewInSync) && ctx.Err() == nil; time.Sleep(time.Millisecond) {
		// Retry until the log has applied the change.
		_, _, err = q.Publish(ctx, &partition.Message{})
	}
	if err != nil {
		t.Fatal(err)
	}
	// The settings apply to the first message that the queue accepts.
	if _, _, err := q.Publish(ctx, &partition.Message{}); !errors.Is(err, partition.ErrFull) {
		t.Errorf("one message too many: %v", err)
	}
}

// A small dead letter and a large one do not fit in one command.
func TestRedriveOfLargeMessages(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	r.alterSettings("orders", func(s *catalog.QueueSettings) { s.MaxMessageSize = 0 })
	dead := r.use("orders" + catalog.DeadLetterSuffix)
	for _, size := range []int{200 << 10, int(q.MaxMessage()) - 100} {
		if _, _, err := dead.Publish(t.Context(), &partition.Message{Key: 1, Payload: make([]byte, size), QoS: 1}); err != nil {
			t.Fatal(err)
		}
	}
	if done := r.redrive(dead.Name, 10); done.Moved != 2 {
		t.Errorf("got %+v", done)
	}
}

func TestSeekInALogSkipsRedrivenCopies(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.Retention = "log" })
	q := r.use("orders")
	r.consume(q, partition.GroupSpec{Name: "a"}, 100)
	// process settles n deliveries, and returns their payloads.
	process := func(n int, how queues.Settlement) (payloads []string) {
		t.Helper()
		r.until(fmt.Sprint(n, " deliveries"), func() bool { return len(r.mu.got) >= n })
		r.mu.Lock()
		all := r.mu.got
		r.mu.got = nil
		r.mu.Unlock()
		for _, g := range all {
			payloads = append(payloads, g.payload)
			r.settle(g, how)
		}
		r.unsettled(q, "a", 0)
		return payloads
	}
	r.store(q, "k", "first")
	process(1, queues.Rejected)
	r.redrive("orders.dlq", 100)
	process(1, queues.Done)
	r.store(q, "k", "second")
	process(1, queues.Done)
	errs := make(chan error, 1)
	q.Seek("a", partition.StartPosition{Kind: partition.Earliest}, func(err error) { errs <- err })
	if err := wait(t, "the seek", errs); err != nil {
		t.Fatal(err)
	}
	if got := process(2, queues.Done); fmt.Sprint(got) != "[first second]" {
		t.Errorf("the replay has %v", got)
	}
}
