package sim

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/test/support/tier"
)

func TestOverloadOnlySlowsPublishers(t *testing.T) {
	for _, c := range []struct {
		scene              overloadScene
		nodes              int
		hasResults, isSlow bool
	}{
		{scene: flood, nodes: 1},
		{scene: flood, nodes: 1, hasResults: true},
		{scene: flood, nodes: 3, isSlow: true},
		{scene: flood, nodes: 3, hasResults: true, isSlow: true},
		{scene: burst, nodes: 3},
		{scene: slowWorker, nodes: 3},
		{scene: nodePause, nodes: 3},
	} {
		t.Run(fmt.Sprintf("%s on %d results %t", c.scene, c.nodes, c.hasResults), func(t *testing.T) {
			if c.isSlow {
				tier.SkipInGate(t, "a single node covers the scene")
			}
			if o := newOverload(c.scene); !delegate(t) {
				o.HasResults = c.hasResults
				checkPlan(t, &Plan{Seed: 1, Nodes: c.nodes, Standalone: c.nodes == 1, Overload: o})
			}
		})
	}
}
