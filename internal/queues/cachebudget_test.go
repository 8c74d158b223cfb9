package queues_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/wal"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// While a backlog is consumed and more messages are published, the caches stay within the budget
// plus one chunk per reader, for any number of partitions and groups. They are freed when the last
// consumer leaves.
func TestMemoryForConsumersIsBounded(t *testing.T) {
	const (
		budget     = 1 << 20
		readers    = 2
		piece      = 256<<10 + 10_000 // one chunk, plus one entry and its overhead
		partitions = 200
		backlog    = 4000
		more       = 400
	)
	groups := []string{"a", "b", "c"}
	r := newRig(t, func(o *queues.Options) { o.Memory, o.Readers, o.Defaults.Partitions = budget, readers, partitions })
	q := r.use("orders")
	filler := strings.Repeat("x", 4000)
	for i := range backlog {
		r.store(q, fmt.Sprint(i), filler)
	}
	limit := int64(0)
	r.mu.Lock()
	r.mu.verdict = func(*queues.Consumer, *partition.Delivery) partition.OfferResult {
		limit = max(limit, r.Held())
		return partition.Leased
	}
	r.mu.Unlock()
	var consumers []*queues.Consumer
	for _, name := range groups {
		consumers = append(consumers, r.consume(q, partition.GroupSpec{Name: name}, 8))
	}
	go func() { // exits after the last publish
		for i := range more {
			key := []byte(fmt.Sprint(i))
			m := &partition.Message{Topic: key, Key: partition.KeyOf(key), Payload: []byte(filler), QoS: 1}
			q.Partition(m.Key).Store(m, time.Now().UnixMilli(), func(partition.AppendOutcome, error) {})
		}
	}()
	left := len(groups) * (backlog + more)
	for deadline := time.Now().Add(testTimeout); left > 0; {
		r.mu.Lock()
		batch := r.mu.got
		r.mu.got = nil
		limit = max(limit, r.Held())
		r.mu.Unlock()
		for _, g := range batch {
			r.settle(g, queues.Done)
		}
		if left -= len(batch); len(batch) == 0 {
			if time.Now().After(deadline) {
				t.Fatalf("%d messages have not come", left)
			}
			time.Sleep(time.Millisecond)
		}
	}
	t.Logf("at most %d bytes were held, of a budget of %d", limit, budget)
	if limit > budget+readers*piece {
		t.Errorf("%d bytes were held, more than %d", limit, budget+readers*piece)
	}
	if limit < budget/2 {
		t.Errorf("no more than %d bytes were held: the test shows nothing", limit)
	}
	for _, c := range consumers {
		c.Detach(false)
	}
	r.until("nothing is held", func() bool { return r.Held() == 0 })
}

// Chunks that are read for a dead letter after the last consumer has left are freed too.
func TestDeadLetterWithoutConsumersFreesCache(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.MaxDeliveries = 1 })
	q := r.use("orders")
	r.store(q, "k", "m")
	c := r.consume(q, partition.GroupSpec{Name: "g"}, 1)
	r.settle(r.want("delivery", "m#1")[0], queues.Failed)
	c.Detach(false)
	r.unsettled(q, "g", 0)
	if r.Find([]byte("orders.dlq")) == nil {
		t.Error("there is no dead-letter queue")
	}
	r.until("nothing is held", func() bool { return r.Held() == 0 })
}

// A group that settles nothing retains only its own messages. Other traffic reuses a few log
// segments, the slow group's messages are moved out of those segments, and memory use stays
// constant.
func TestSlowGroupPinsNothing(t *testing.T) {
	tier.SkipInGate(t, "writes a large backlog")
	r := newRig(t, func(o *queues.Options) { o.Memory = 1 << 20 })
	slow, busy := r.use("slow"), r.use("busy")
	filler := strings.Repeat("x", 20_000)
	for i := range 20 {
		r.store(slow, "k", fmt.Sprint(i))
	}
	r.consume(slow, partition.GroupSpec{Name: "g"}, 10)
	r.until("the slow group has its window full", func() bool { return len(r.mu.got) == 10 })
	r.mu.Lock()
	first := r.mu.got[0]
	r.mu.got = nil
	r.mu.Unlock()
	r.consume(busy, partition.GroupSpec{Name: "g"}, 100)
	const rounds, batch = 80, 50 // 80 MB in total; the log has up to 8 hot 4 MiB segments
	for range rounds {
		for range batch {
			r.store(busy, "k", filler)
		}
		r.until("the busy group has all", func() bool { return len(r.mu.got) == batch })
		r.mu.Lock()
		got := r.mu.got
		r.mu.got = nil
		r.mu.Unlock()
		for _, g := range got {
			r.settle(g, queues.Done)
		}
		r.unsettled(busy, "g", 0)
	}
	var s wal.Stats
	// Segments are reclaimed concurrently with the writes.
	r.until("12 segments or fewer are in use", func() bool {
		s = r.wal.Stats()
		return s.HotSegments+s.ColdSegments <= 12
	})
	t.Logf("%d MB written: %d hot segments, %d cold, %d free, %d bytes copied; %d bytes in memory for consumers",
		s.Written>>20, s.HotSegments, s.ColdSegments, s.FreeSegments, s.Copied, r.Held())
	if s.Written < 60<<20 {
		t.Errorf("%d bytes written", s.Written)
	}
	if s.Recycled == 0 || s.Copied > s.Written/20 {
		t.Errorf("%d segments recycled, %d bytes copied", s.Recycled, s.Copied)
	}
	if r.Held() > 1<<20 {
		t.Errorf("%d bytes in memory for consumers", r.Held())
	}
	r.settle(first, queues.Done)
	r.want("the slow group goes on", "10#1")
}
