package sim

import (
	"fmt"
	"testing"
	"time"
)

func TestHealthyClientsDoNotWait(t *testing.T) {
	const ms = time.Millisecond
	for i, l := range []Liveness{
		{Fault: isKilled, RoundTrip: ms},
		{Fault: isFrozen, RoundTrip: ms},
		{Fault: isDeaf, RoundTrip: ms},
		{Fault: isDistant, RoundTrip: ms, By: 300 * ms},
		{Fault: isFlapping, RoundTrip: ms, By: 400 * ms},
		{Fault: hasSlowDisk, RoundTrip: ms, By: 100 * ms},
		{Fault: isUnplugged, RoundTrip: 300 * ms},
	} {
		t.Run(fmt.Sprint(l.Fault), func(t *testing.T) {
			if delegate(t) {
				return
			}
			l.Node = i % 3
			checkPlan(t, &Plan{Seed: 1, Nodes: 3, Liveness: &l})
		})
	}
}
