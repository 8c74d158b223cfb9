package queues_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// testTimeout is the timeout for expected events.
const testTimeout = 20 * time.Second

// rig is a queues.Set on an in-memory disk, with consumers that record their deliveries.
type rig struct {
	*queues.Set
	t    testing.TB
	disk vfs.FS
	o    queues.Options
	of   replicas.Options
	wal  *wal.Log
	host *replog.Host
	wrap func(replicas.ReplicatedLogs) replicas.ReplicatedLogs // wraps the logs; may be nil

	wake    chan *queues.Partition
	pumping sync.WaitGroup
	stop    chan struct{}
	mu      struct {
		sync.Mutex
		got     []got
		lost    []*queues.Consumer
		opened  []*queues.Queue
		verdict func(*queues.Consumer, *partition.Delivery) partition.OfferResult
	}
}

// got is one delivery.
type got struct {
	p       *queues.Partition
	to      *queues.Consumer
	token   partition.LeaseToken
	offset  uint64
	count   uint32
	topic   string
	props   string
	payload string
}

func newRig(t testing.TB, change func(*queues.Options)) *rig {
	t.Helper()
	return newRigOf(t, replicas.Options{}, change)
}

func newRigOf(t testing.TB, of replicas.Options, change func(*queues.Options)) *rig {
	t.Helper()
	r := &rig{t: t, disk: memdisk.New(), of: of}
	r.o = queues.Options{Log: slog.New(slog.DiscardHandler), Policy: queues.Policy{AutoCreate: true, Defaults: catalog.DefaultSettings()}}
	if change != nil {
		change(&r.o)
	}
	r.start()
	t.Cleanup(r.close)
	return r
}

func (r *rig) start() {
	r.t.Helper()
	w, err := wal.Open(wal.Options{FS: r.disk, Dir: "wal", SegmentSize: 4 << 20})
	if err != nil {
		r.t.Fatal(err)
	}
	r.wal, r.host = w, replog.New(replog.Options{Log: w, Node: 1})
	r.wake, r.stop = make(chan *queues.Partition, 1<<16), make(chan struct{})
	logs := replicas.NewStandaloneLogs(r.host, 1)
	if s, ok := r.of.Logs.(*stubborn); ok {
		s.ReplicatedLogs = logs
		logs = s
	}
	r.of.Log, r.of.Logs, r.o.Runner = r.o.Log, logs, r
	if r.wrap != nil {
		r.of.Logs = r.wrap(r.of.Logs)
	}
	r.pumping.Go(r.pump)
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if r.o.Replicas, err = replicas.Open(ctx, r.of); err != nil {
		r.t.Fatal(err)
	}
	if r.Set, err = queues.Open(ctx, r.o); err != nil {
		r.t.Fatal(err)
	}
}

// close shuts the rig down gracefully.
func (r *rig) close() {
	if r.Set == nil {
		return
	}
	r.Set.Stop()
	r.o.Replicas.Stop()
	r.host.Close()
	if err := r.wal.Close(); err != nil {
		r.t.Error(err)
	}
	close(r.stop)
	r.pumping.Wait()
	r.Set = nil
}

func (r *rig) restart() {
	r.t.Helper()
	r.close()
	r.mu.got = nil
	r.start()
}

// Wake implements queues.PumpScheduler, as do the next two methods.
func (r *rig) Lag() time.Duration { return 0 }

func (r *rig) Wake(p *queues.Partition) { r.wake <- p }

func (r *rig) ConsumerLost(c *queues.Consumer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.lost = append(r.mu.lost, c)
}

func (r *rig) QueueOpened(q *queues.Queue) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.opened = append(r.mu.opened, q)
}

func (r *rig) pump() {
	for {
		select {
		case <-r.stop:
			return
		case p := <-r.wake:
			for p.Pump(time.Now().UnixMilli(), r) {
			}
		}
	}
}

// Deliver implements queues.DeliverySink.
func (r *rig) Deliver(p *queues.Partition, c *queues.Consumer, d *partition.Delivery) partition.OfferResult {
	r.mu.Lock()
	defer r.mu.Unlock()
	v := partition.Leased
	if r.mu.verdict != nil {
		v = r.mu.verdict(c, d)
	}
	if v == partition.Leased || v == partition.Done {
		m := &d.Message
		r.mu.got = append(r.mu.got, got{p, c, d.Token, d.Offset, d.Count, string(m.Topic), string(m.Props), string(m.Payload)})
	}
	return v
}

// LastSettledAt implements queues.DeliverySink.
func (r *rig) LastSettledAt(*queues.Consumer) int64 { return 0 }

// Overdue implements queues.DeliverySink.
func (r *rig) DeliverTransient(*queues.Consumer, *partition.Message) {}

func (r *rig) Overdue(_ *queues.Partition, _ *queues.Consumer, _ *partition.ExpiringLease, now int64) (int64, bool) {
	return now, true
}

// use returns the named queue, creating it with the defaults if necessary.
func (r *rig) use(name string) *queues.Queue {
	r.t.Helper()
	type answer struct {
		q   *queues.Queue
		err error
	}
	answers := make(chan answer, 1)
	r.FindOrCreate(name, queues.AutoCreator{}, func(q *queues.Queue, err error) { answers <- answer{q, err} })
	a := wait(r.t, "a queue", answers)
	if a.err != nil {
		r.t.Fatal(a.err)
	}
	return a.q
}

func wait[T any](t testing.TB, what string, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(testTimeout):
		t.Fatalf("waited in vain for %s", what)
	}
	return v
}

// store stores a message and returns the outcome, which includes its offset.
func (r *rig) store(q *queues.Queue, key, payload string) partition.AppendOutcome {
	r.t.Helper()
	m := &partition.Message{Topic: []byte(key), Key: partition.KeyOf([]byte(key)), Payload: []byte(payload), QoS: 1}
	type answer struct {
		o   partition.AppendOutcome
		err error
	}
	answers := make(chan answer, 1)
	q.Partition(m.Key).Store(m, time.Now().UnixMilli(), func(o partition.AppendOutcome, err error) { answers <- answer{o, err} })
	a := wait(r.t, "an outcome", answers)
	if a.err != nil {
		r.t.Fatal(a.err)
	}
	return a.o
}

// consume creates the group g and attaches a new consumer to it.
func (r *rig) consume(q *queues.Queue, g partition.GroupSpec, window int) *queues.Consumer {
	r.t.Helper()
	errs := make(chan error, 1)
	q.EnsureGroup(&g, func(err error) { errs <- err })
	if err := wait(r.t, "a group", errs); err != nil {
		r.t.Fatal(err)
	}
	c := queues.NewConsumer(q, g.Name, g.Filter, nil)
	c.SetWindow(window, true)
	c.Attach()
	return c
}

// want waits until the given payloads have been delivered, then returns and clears the recorded
// deliveries.
func (r *rig) want(what string, payloads ...string) []got {
	r.t.Helper()
	var all []got
	deadline := time.Now().Add(testTimeout)
	for {
		r.mu.Lock()
		all = slices.Clone(r.mu.got)
		if len(all) >= len(payloads) {
			r.mu.got = nil
			r.mu.Unlock()
			break
		}
		r.mu.Unlock()
		if time.Now().After(deadline) {
			break
		}
		time.Sleep(time.Millisecond)
	}
	var list []string
	for _, g := range all {
		list = append(list, fmt.Sprintf("%s#%d", g.payload, g.count))
	}
	if !slices.Equal(list, payloads) {
		r.t.Fatalf("%s: delivered %v, want %v", what, list, payloads)
	}
	return all
}

func (r *rig) settle(g got, s queues.Settlement) {
	g.p.Settle(g.token, s, time.Now().UnixMilli())
	g.p.Wake()
}

// Proposed implements replog.Proposer for proposals whose outcome is ignored.
func (r *rig) Proposed(replog.Outcome) {}

// until polls the condition is with r.mu held. The condition must not take a partition's lock,
// because deliveries acquire r.mu while holding it.
func (r *rig) until(what string, is func() bool) {
	r.t.Helper()
	r.unguarded(what, func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return is()
	})
}

// unguarded is like until, but does not hold r.mu.
func (r *rig) unguarded(what string, is func() bool) {
	r.t.Helper()
	for deadline := time.Now().Add(testTimeout); !is(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			r.t.Fatalf("waited in vain until %s", what)
		}
	}
}

// unsettled waits until the group has n unsettled messages.
func (r *rig) unsettled(q *queues.Queue, group string, n uint64) {
	r.t.Helper()
	deadline := time.Now().Add(testTimeout)
	for {
		left := uint64(0)
		for _, s := range q.Status() {
			for _, g := range s.Groups {
				if g.Name == group {
					left += g.Unsettled
				}
			}
		}
		if left == n {
			return
		}
		if time.Now().After(deadline) {
			r.t.Fatalf("group %s has %d messages that are not settled, want %d", group, left, n)
		}
		time.Sleep(time.Millisecond)
	}
}
