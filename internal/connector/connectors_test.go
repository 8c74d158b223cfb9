package connector

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
)

// A connector drops its oldest messages when it is full, so only its own limits may apply.
func TestQueueInheritsNoLimit(t *testing.T) {
	q := Queue(new(config.Connector), config.Queue{MaxDepth: 10, MaxBytes: 10, MaxAge: 10})
	if q.MaxDepth != 0 || q.MaxBytes != 0 || q.MaxAge != 0 {
		t.Errorf("got %+v", q)
	}
}
