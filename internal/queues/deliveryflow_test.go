package queues

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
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

// Publishers offer 3,000 messages per second to a broker that lags, and send a tenth while slowed.
func TestSlowingThatDoesNotHelpEnds(t *testing.T) {
	const elapsed, samples, offered = FlowSampleMillis * time.Millisecond, 2400, 75
	for name, c := range map[string]struct {
		leased, delivered, deliveredIfSlowed int // the last two in each sample
		minSlowed, maxSlowed                 int // samples
	}{
		"a slow member with a small window": {1, 3, 4, 0, samples / 20},
		"members that the broker starves":   {20, 15, 60, samples / 4, samples},
	} {
		now := partition.GroupFlow{Leased: c.leased}
		flow, isBehind, slowed := NewFlowJudge(now), false, 0
		for range samples {
			arrived, delivered := offered, c.delivered
			if isBehind {
				arrived, delivered, slowed = offered/10, c.deliveredIfSlowed, slowed+1
			}
			delivered = min(delivered, int(now.Undelivered)+arrived)
			now.Undelivered, now.Leases = uint64(int(now.Undelivered)+arrived-delivered), now.Leases+uint64(delivered)
			isBehind = flow.Update(now, elapsed, 5*time.Millisecond)
		}
		if slowed < c.minSlowed || slowed > c.maxSlowed {
			t.Errorf("%s: the publishers are slowed in %d of %d samples", name, slowed, samples)
		}
	}
}

// Members that take 300 ms for a delivery are delayed by a lag of 30 ms, however many partitions
// have leased messages to them.
func TestSpreadBacklogSlowsPublishersToo(t *testing.T) {
	const step, lag, window, perStep = FlowSampleMillis * time.Millisecond, 30 * time.Millisecond, 3600, 300
	for partitions := 1; partitions <= 4; partitions++ {
		layouts := &layoutState{list: []catalog.Layout{catalog.FirstLayout, {First: 1, Count: partitions}}, open: 1}
		flow := partition.GroupFlow{Undelivered: toleratedBacklog, Leased: layouts.estimateSent(window)}
		judge, isBehind := NewFlowJudge(flow), false
		for range 40 {
			flow.Leases += uint64(perStep / partitions)
			flow.Undelivered += 20
			isBehind = judge.Update(flow, step, lag)
		}
		if !isBehind {
			t.Errorf("with %d partitions, a growing backlog does not slow the publishers", partitions)
		}
	}
}
