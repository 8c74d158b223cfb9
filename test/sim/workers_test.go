package sim

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestWorkerScenes(t *testing.T) {
	for i, name := range []string{"redeploy", "scale up", "two subscriptions", "QoS change", "orderly exit"} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			for _, nodes := range []int{1, 3} {
				s := newScript().add(Step{Kind: pings})
				g := &generator{combiner: combiner{&Plan{Nodes: nodes}, rand.New(rand.NewPCG(1, 9))}, Sequence: &s.Sequence, nodeOf: map[int]int{}}
				g.choices = []func(){g.step(pings)}
				g.addWorkerScenes(slices.Repeat(workerScenes[i:i+1], 2*nodes)...)
				s.check(t, nodes)
			}
		})
	}
}
