package sim

import (
	"testing"
	"time"
)

func TestPromotedStandbyHasEverythingBeforeItsRecoveryPoint(t *testing.T) {
	after := func(kind disasterFault, d time.Duration) []DisasterStep { return []DisasterStep{{Kind: kind, For: d}} }
	for name, c := range map[string]struct {
		nodes int
		Disaster
	}{
		"a cluster of one node":     {1, Disaster{}},
		"the links fail one by one": {3, Disaster{CutPause: 1500 * time.Millisecond, FirstCut: 1}},
		"after a long absence":      {3, Disaster{Steps: after(standbyKilled, 8*time.Second), Recovers: true}},
		"after a node's absence":    {3, Disaster{Steps: after(memberKilled, 12*time.Second), Recovers: true}},
	} {
		t.Run(name, func(t *testing.T) {
			if c.JoinAt, c.Delay = time.Second, 75*time.Millisecond; !delegate(t) {
				checkPlan(t, &Plan{Seed: 1, Nodes: c.nodes, Disaster: &c.Disaster})
			}
		})
	}
}
