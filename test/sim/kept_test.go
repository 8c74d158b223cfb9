package sim

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// With default settings, acknowledged messages survive each scene on one node, and on three nodes
// of which one fails.
func TestDefaultsKeepMessages(t *testing.T) {
	for _, scene := range keepScenes {
		for _, nodes := range []int{1, 3} {
			t.Run(fmt.Sprintf("%s on %d", scene, nodes), func(t *testing.T) {
				k := newKeeping(scene, rand.New(rand.NewPCG(uint64(nodes), 1)))
				if nodes > 1 {
					if k.hasSmallDisk() || k.Absence > time.Minute {
						tier.SkipInGate(t, "a single node covers the scene")
					}
					k.IsEarly, k.LateFault = true, Fault{Kind: kill, From: 1, At: time.Second, For: 5 * time.Second}
				}
				if !delegate(t) {
					checkPlan(t, &Plan{Seed: 1, Nodes: nodes, Standalone: nodes == 1, Keeping: k})
				}
			})
		}
	}
}

// The rule reports a loss, here by a limit that an operator has set.
func TestLostMessageIsNotKept(t *testing.T) {
	if delegate(t) {
		return
	}
	k := &Keeping{Scene: longSession, Holder: inSession, QoS: 1, Messages: 20, Size: 8}
	p := &Plan{Seed: 1, Nodes: 1, Standalone: true, Keeping: k, Settings: []string{"limits.max_queued_messages=19"}}
	if s := run(t, p); !s.Violates(ruleKept) {
		t.Errorf("not found: %v", s)
	}
}

// A node that restarts while another program's file fills its disk must not take the remaining
// space for the size of the disk.
func TestRestartBesideForeignFileKeepsMessages(t *testing.T) {
	if delegate(t) {
		return
	}
	for holder, kind := range map[fillStore]faultKind{inBacklog: restart, inSession: kill} {
		k := newKeeping(foreignFile, rand.New(rand.NewPCG(1, 1)))
		k.Holder, k.IsEarly, k.LateFault = holder, true, Fault{Kind: kind, At: time.Second, For: time.Second}
		checkPlan(t, &Plan{Seed: 1, Nodes: 1, Standalone: true, Keeping: k})
	}
}
