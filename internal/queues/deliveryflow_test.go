package queues

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/store/partition"
)

func TestOnlyTheBrokersOwnDelaySlowsPublishers(t *testing.T) {
	const elapsed = FlowSampleMillis * time.Millisecond
	for name, c := range map[string]struct {
		leased, delivered, growth int // the last two in each sample
		lag                       time.Duration
		want                      bool
	}{
		"fast members behind a lagging broker": {4000, 500, 2000, 100 * time.Millisecond, true},
		"small windows behind a busy broker":   {80, 200, 1000, 5 * time.Millisecond, true},
		"fast members and an idle broker":      {1, 100, 2000, 200 * time.Microsecond, false},
		"slow members and a lagging broker":    {1000, 10, 2000, 50 * time.Millisecond, false},
		"hung members":                         {1000, 0, 2000, time.Second, false},
		"offline members":                      {0, 0, 2000, time.Second, false},
		"an old backlog that shrinks":          {4000, 2000, -500, 100 * time.Millisecond, false},
	} {
		now := partition.GroupFlow{Undelivered: 100_000, Leased: c.leased}
		flow, isBehind := NewFlowJudge(now), false
		for range 20 {
			now.Undelivered, now.Leases = uint64(int(now.Undelivered)+c.growth), now.Leases+uint64(c.delivered)
			isBehind = flow.Update(now, elapsed, c.lag)
		}
		if isBehind != c.want {
			t.Errorf("%s: got %t", name, isBehind)
		}
	}
}
