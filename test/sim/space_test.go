package sim

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/tier"
)

// Space returns after each way of filling and emptying a disk.
func TestSpaceReturns(t *testing.T) {
	const size = 100 << 10
	outage := Fault{Kind: kill, From: 1, At: time.Second, For: 5 * time.Second}
	for name, c := range map[string]struct {
		nodes  int
		isSlow bool
		Fill
	}{
		"a queue is purged":                   {1, false, Fill{Store: inQueue, Release: isPurged, QoS: 1}},
		"a queue is consumed":                 {1, true, Fill{Store: inQueue, Release: isConsumed, QoS: 2}},
		"the messages of a queue expire":      {1, false, Fill{Store: inQueue, Release: isExpired, QoS: 1}},
		"a backlog is purged":                 {3, true, Fill{Store: inBacklog, Release: isPurged, QoS: 1}},
		"a backlog is consumed at QoS 2":      {1, false, Fill{Store: inBacklog, Release: isConsumed, QoS: 2}},
		"a member keeps one message":          {1, false, Fill{Store: inBacklog, Release: isConsumed, QoS: 1, KeepEvery: 1 << 20, Flows: true}},
		"a full queue keeps every tenth":      {1, true, Fill{Store: inQueue, Release: isConsumed, QoS: 1, KeepEvery: 10}},
		"a replica misses the relocations":    {3, true, Fill{Store: inQueue, Release: isConsumed, QoS: 1, KeepEvery: 100, Flows: true, Fault: outage}},
		"a session is consumed":               {1, false, Fill{Store: inSession, Release: isConsumed, QoS: 1}},
		"a replicated session is deleted":     {3, false, Fill{Store: inSession, Release: isDeleted, QoS: 1}},
		"retained messages are cleared":       {1, false, Fill{Store: inRetained, Release: isConsumed, QoS: 1}},
		"another program fills the disk, too": {1, true, Fill{Store: inSession, Release: isConsumed, QoS: 2, Fault: Fault{Kind: fullDisk, For: 8 * time.Second}}},
	} {
		t.Run(name, func(t *testing.T) {
			if c.isSlow {
				tier.SkipInGate(t, "another case covers the same store")
			}
			if delegate(t) {
				return
			}
			c.Size = size
			if s := run(t, &Plan{Seed: 1, Nodes: c.nodes, Standalone: c.nodes == 1, Fills: []Fill{c.Fill}}); len(s.Violations) > 0 {
				t.Error(s)
			}
		})
	}
}
