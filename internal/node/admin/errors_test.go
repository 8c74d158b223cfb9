package admin

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/queues"
)

func TestErrorTextKeepsTheWordQueue(t *testing.T) {
	const want = "not a dead-letter queue: the name must end in .dlq"
	if got := stripPackagePrefixes(queues.ErrNotDeadLetterQueue.Error()); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
