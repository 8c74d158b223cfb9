package sim

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// planSpread returns the plan of the seed that is firstSpreadSeed lower, with backlogs that spread
// after a few messages. The rules and the model are the same, because users see one backlog.
func planSpread(seed uint64) *Plan {
	p, r := Make(seed-firstSpreadSeed), rand.New(rand.NewPCG(seed, 11))
	p.Seed, p.SpreadFrom = seed, pick[int64](r, 1, 100, 300)
	if p.Length == 0 || p.Sequence != nil {
		return p
	}
	p.SpreadFrom = pick[int64](r, 1, 1000, 5000)
	if !p.Standalone && p.script == nil && r.IntN(2) == 0 {
		p.Settings = append(p.Settings, "mqtt.shared_strategy=hash_client")
		p.script = changeStrategies(p.Length/4, "hash_topic", "hash_client", "hash_topic")
	}
	return p
}

// changeStrategies returns a script that sets each strategy after a pause. A spread backlog gets a
// new layout each time that its key changes.
func changeStrategies(pause time.Duration, strategies ...string) func(*World) {
	return func(w *World) {
		for _, s := range strategies {
			w.sleep(pause)
			w.post("config", "application/json", fmt.Sprintf(`{"set": {"mqtt.shared_strategy": %q}, "confirm_risks": true}`, s))
		}
	}
}
