package queues_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

func (r *rig) alterSettings(name string, change func(*catalog.QueueSettings)) {
	r.t.Helper()
	s := *r.Find([]byte(name)).Settings()
	change(&s)
	if err := r.Alter(r.t.Context(), name, nil, s); err != nil {
		r.t.Fatal(err)
	}
}

// A redrive proceeds at the pace of the consumer, keeps the order and displaces nothing.
func TestRedriveWaitsForRoom(t *testing.T) {
	for name, limit := range map[string]func(*catalog.QueueSettings){
		"reject":    func(s *catalog.QueueSettings) { s.MaxDepth = 8 },
		"max_depth": func(s *catalog.QueueSettings) { s.MaxDepth, s.Overflow = 8, "drop_oldest" },
		"max_bytes": func(s *catalog.QueueSettings) { s.MaxBytes, s.Overflow = 400, "drop_oldest" },
		"log depth": func(s *catalog.QueueSettings) { s.MaxDepth, s.Retention = 8, "log" },
		"log bytes": func(s *catalog.QueueSettings) { s.MaxBytes, s.Retention = 400, "log" },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, func(o *queues.Options) { o.Defaults.Partitions = 2 })
			q := r.use("orders")
			r.makeDeadLetters(q, 10)
			r.alterSettings("orders", limit)
			r.consume(q, partition.GroupSpec{Name: "g"}, 1)
			result := make(chan error, 1)
			go func() { // exits when the redrive ends
				_, err := r.Redrive(t.Context(), "orders.dlq", queues.RedriveRequest{Limit: 100, TimeLimit: time.Minute})
				result <- err
			}()
			for i := range 10 {
				r.settle(r.want("the next message", fmt.Sprintf("m%d#1", i))[0], queues.Done)
			}
			if err := wait(t, "the redrive", result); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestRedriveLeavesRoomForNewMessages(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	r.makeDeadLetters(q, 10)
	r.alterSettings("orders", func(s *catalog.QueueSettings) { s.MaxDepth, s.Overflow = 6, "drop_oldest" })
	r.store(q, "k", "backlog")
	done, err := r.Redrive(t.Context(), "orders.dlq", queues.RedriveRequest{Limit: 100, TimeLimit: 300 * time.Millisecond})
	if err != nil || done != (queues.RedriveResult{Moved: 2, Left: 8, Waiting: true}) {
		t.Errorf("%+v %v", done, err)
	}
	for range 3 {
		r.store(q, "k", "new")
	}
	if dropped := q.Status()[0].Dropped; dropped != 0 {
		t.Errorf("%d messages were dropped", dropped)
	}
}

func TestFullDeadLetterQueueBlocksNothing(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.Overflow, o.Defaults.Dispatch = "drop_oldest", "key_ordered" })
	q := r.use("orders")
	r.use("orders.dlq")
	r.alterSettings("orders.dlq", func(s *catalog.QueueSettings) { s.MaxDepth, s.Overflow = 2, "reject" })
	r.consume(q, partition.GroupSpec{Name: "g"}, 1)
	for range 5 {
		r.store(q, "k", "m")
		r.settle(r.want("the next message", "m#1")[0], queues.Rejected)
		r.unsettled(q, "g", 0)
	}
	letters := r.Find([]byte("orders.dlq"))
	if n := len(r.kept(letters)); n != 2 || !letters.IsOverflowing() {
		t.Errorf("%d dead letters, overflowing: %t", n, letters.IsOverflowing())
	}
	if n := q.Status()[0].Dropped; n != 3 {
		t.Errorf("%d messages count as dropped, want 3", n)
	}
	// The limit follows that of the source queue until it is set explicitly.
	for _, step := range []struct {
		queue     string
		set, want config.Size
	}{
		{"orders", 1000, 16 * config.MiB}, {"orders", config.GiB, config.GiB}, {"orders.dlq", 5000, 5000}, {"orders", 1000, 5000},
	} {
		if r.alterSettings(step.queue, func(s *catalog.QueueSettings) { s.MaxBytes = step.set }); letters.Settings().MaxBytes != step.want {
			t.Errorf("%+v: max_bytes is %d", step, letters.Settings().MaxBytes)
		}
	}
}

// A queue that rejects messages instead of dropping them does not drop a dead letter either.
func TestDeadLetterWaitsForRoom(t *testing.T) {
	r := newRig(t, nil)
	q, letters := r.use("orders"), r.use("orders.dlq")
	r.alterSettings("orders.dlq", func(s *catalog.QueueSettings) { s.MaxDepth = 1 })
	r.store(letters, "k", "earlier")
	r.consume(q, partition.GroupSpec{Name: "g"}, 1)
	r.store(q, "k", "m")
	r.settle(r.want("the message", "m#1")[0], queues.Rejected)
	for end := time.Now().Add(20 * time.Second); !letters.IsOverflowing(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the full queue is not reported")
		}
	}
	r.alterSettings("orders.dlq", func(s *catalog.QueueSettings) { s.MaxDepth = 0 })
	if r.unsettled(q, "g", 0); len(r.kept(letters)) != 2 {
		t.Errorf("%d dead letters, want 2", len(r.kept(letters)))
	}
}

// A redrive proceeds although the source is full of messages that wait for the dead-letter queue.
func TestRedriveFromFullQueueToFullQueue(t *testing.T) {
	r := newRig(t, func(o *queues.Options) { o.Defaults.MaxDepth = 1 })
	q, letters := r.use("orders"), r.use("orders.dlq")
	r.store(letters, "k", "earlier")
	r.consume(q, partition.GroupSpec{Name: "g"}, 1)
	r.store(q, "k", "m")
	r.settle(r.want("the message", "m#1")[0], queues.Rejected)
	if done, err := r.Redrive(t.Context(), "orders.dlq", queues.RedriveRequest{Limit: 1, TimeLimit: 2 * time.Second}); err != nil || done.Moved != 1 {
		t.Errorf("%+v, %v", done, err)
	}
}

// A dead-letter queue has the settings that derive from its source, in whichever order the two are
// created and changed.
func TestDeadLetterQueueFollowsItsSource(t *testing.T) {
	change := func(s *catalog.QueueSettings) {
		s.MaxMessageSize, s.MaxBytes, s.RecordPublisher, s.ReplicaSync = 4*config.MiB, config.GiB, true, "all"
	}
	steps := map[rune]func(*rig){
		'r': func(r *rig) { r.use("orders.dlq") }, // a reader
		'u': func(r *rig) { r.use("orders") },
		'l': func(r *rig) { r.makeDeadLetters(r.use("orders"), 1) },
		'a': func(r *rig) { r.alterSettings("orders", change) },
		'c': func(r *rig) {
			s := r.Policy().Defaults
			change(&s)
			if _, err := r.Create(t.Context(), "orders", s); err != nil {
				t.Fatal(err)
			}
		},
		'd': func(r *rig) {
			if err := r.Delete(t.Context(), "orders"); err != nil {
				t.Fatal(err)
			}
		},
	}
	for _, order := range []string{"r", "ru", "ur", "rc", "cr", "rua", "la", "ldc"} {
		r := newRig(t, func(o *queues.Options) {
			o.Defaults.MaxAge, o.Defaults.Overflow, o.Defaults.Partitions = time.Hour, "drop_oldest", 2
		})
		for _, step := range order {
			steps[step](r)
		}
		want := r.use("orders").Settings().ForDeadLetters()
		if got := r.use("orders.dlq").Settings(); !got.Equal(&want) {
			t.Errorf("%s:\ngot  %+v\nwant %+v", order, *got, want)
		}
	}
}

// A message that a queue has accepted can become a dead letter, whatever the size limits are now.
func TestDeadLetterIsNeverTooLarge(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	r.consume(q, partition.GroupSpec{Name: "g"}, 1)
	large := strings.Repeat("m", 10_000)
	r.store(q, "k", large)
	r.alterSettings("orders", func(s *catalog.QueueSettings) { s.MaxMessageSize = 100 })
	r.settle(r.want("the message", large+"#1")[0], queues.Rejected)
	r.unsettled(q, "g", 0)
	if _, _, err := r.use("orders.dlq").Publish(t.Context(), &partition.Message{Payload: []byte(large)}); !errors.Is(err, partition.ErrTooLarge) {
		t.Errorf("a publish to the dead-letter queue: %v", err)
	}
}
