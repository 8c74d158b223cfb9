package queues_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// lines is a writer that sends each log record to a channel.
type lines chan string

func (l lines) Write(b []byte) (int, error) {
	l <- string(b)
	return len(b), nil
}

// Each dead letter is logged with its queue, partition, offset, group and reason.
func TestDeadLettersAreLogged(t *testing.T) {
	log := make(lines, 100)
	r := newRig(t, func(o *queues.Options) { o.Log = slog.New(slog.NewTextHandler(log, nil)) })
	r.makeDeadLetters(r.use("orders"), 2)
	for _, offset := range []string{"offset=0", "offset=1"} {
		line := ""
		for !strings.Contains(line, "moved to the dead-letter queue") {
			line = <-log
		}
		for _, want := range []string{"level=WARN", "queue=orders", "partition=0", offset, "group=g", "reason=rejected"} {
			if !strings.Contains(line, want) {
				t.Errorf("no %s in %s", want, line)
			}
		}
	}
}

// A redrive does not move a message to a group that would drop it.
func TestRedriveSkipsMessagesOutsideTheFilter(t *testing.T) {
	r := newRig(t, nil)
	q := r.use("orders")
	r.consume(q, partition.GroupSpec{Name: "g"}, 0).Detach(false)
	r.consume(q, partition.GroupSpec{Name: "other"}, 0).Detach(false) // otherwise m would stay
	r.store(q, "us", "m")
	c := r.consume(q, partition.GroupSpec{Name: "g", Filter: "eu"}, 1)
	r.unsettled(q, "g", 0)
	redrive := func(want queues.RedriveResult) {
		t.Helper()
		if got, err := r.Redrive(t.Context(), "orders.dlq", queues.RedriveRequest{Limit: 10, TimeLimit: testTimeout}); got != want || err != nil {
			t.Errorf("got %+v, %v, want %+v", got, err, want)
		}
	}
	redrive(queues.RedriveResult{Stuck: 1, Left: 1})
	c.Detach(false)
	r.consume(q, partition.GroupSpec{Name: "g"}, 1)
	redrive(queues.RedriveResult{Moved: 1})
	r.want("after the redrive", "m#1")
}
