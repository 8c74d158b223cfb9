package queues_test

import (
	"context"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

func TestDropsAreNotCountedAgainByReplay(t *testing.T) {
	drops := drop.NewReporter(nil)
	r := newRig(t, func(o *queues.Options) { o.Drops, o.Defaults.MaxDepth, o.Defaults.Overflow = drops, 2, "drop_oldest" })
	for range 5 {
		r.store(r.use("jobs"), "", "job")
	}
	r.restart()
	r.store(r.use("jobs"), "", "job")
	if err := r.Delete(context.Background(), "jobs"); err != nil {
		t.Fatal(err)
	}
	r.unguarded("the deleted backlog is reported", func() bool { return drops.Count(drop.QueuePurged) == 2 })
	if n := drops.Count(drop.QueueOverflow); n != 4 || drops.Total() != 6 {
		t.Errorf("%d dropped by overflow and %d in total, want 4 and 6", n, drops.Total())
	}
}

func TestUnacknowledgedHeadDoesNotFillQueue(t *testing.T) {
	for _, overflow := range []string{"reject", "drop_oldest"} {
		r := newRig(t, func(o *queues.Options) { o.Defaults.MaxBytes, o.Defaults.Overflow = 2500, overflow })
		q, job := r.use("jobs"), strings.Repeat("x", 1000)
		r.store(q, "", "head")
		for range 2 {
			r.consume(q, partition.GroupSpec{Name: "g"}, 10)
			r.want("the head", "head#1")
			for range 5 {
				if o := r.store(q, "", job); o.Status != partition.Stored {
					t.Fatalf("%s: outcome %v", overflow, o)
				}
				r.settle(r.want("a job", job+"#1")[0], queues.Done)
				r.unsettled(q, "g", 1)
			}
			r.restart()
			q = r.use("jobs")
		}
	}
}
