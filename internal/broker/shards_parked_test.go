package broker

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/proxy"
)

func TestStalledShardKeepsItsConnectionsWhileOthersProgress(t *testing.T) {
	const began = 1_000_000
	for _, c := range []struct {
		stalled, othersStalled time.Duration
		hasOwner, waits        bool
		closed                 int
	}{
		{stalled: 2 * proxy.Timeout, waits: true},
		{stalled: 2 * proxy.Timeout, othersStalled: proxy.Timeout, hasOwner: true, waits: true},
		{stalled: 2 * proxy.Timeout, othersStalled: proxy.Timeout, closed: 1001},
		{stalled: ownerPatience, hasOwner: true, closed: 1},
		{stalled: ownerPatience, othersStalled: ownerPatience, hasOwner: true, closed: 1001},
	} {
		now := began + c.stalled.Milliseconds()
		q := reattachQueue{
			w: &Worker{reattachedAt: now - c.othersStalled.Milliseconds()}, activeSince: began,
			urgent: make([]*parkedConnection, 1), idle: make([]*parkedConnection, 1000),
		}
		waits, closed := q.mayWait(now, c.hasOwner), 0
		if !waits {
			closed = len(q.takeStranded(now))
		}
		if waits != c.waits || closed != c.closed {
			t.Errorf("%+v: the reattachment waits: %t, and %d connections close", c, waits, closed)
		}
	}
}
