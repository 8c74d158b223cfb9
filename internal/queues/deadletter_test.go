package queues_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/queues"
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
