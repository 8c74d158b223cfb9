package crash

import (
	"flag"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

var killsWanted = flag.Int("kills", 0, "number of times to kill the node; 0 uses a small default")

func TestMain(m *testing.M) { process.Main(m) }

// killsOr returns the number of kills for a test: the -kills flag if set, three in the gate, and
// otherwise usual.
func killsOr(usual int) int {
	if *killsWanted > 0 {
		return *killsWanted
	}
	return tier.Choose(3, usual)
}

// A node is killed at random times under load and restarted from its disk. See doc.go for the
// invariants.
func TestKills(t *testing.T) {
	kills := killsOr(15)
	rng := tier.NewRand(t)
	trials := []*trial{newTrial(t, "log", false, true, 3), newTrial(t, "keys", true, true, 2), newTrial(t, "work", false, false, 1)}
	settings := []string{"limits.max_queued_messages=1048576"}
	for _, q := range trials {
		if *killsWanted == 0 {
			q.limit = 150 // keeps the final backlog quick to consume
		}
		settings = append(settings, q.settings(len(q.settled))...)
	}
	n := process.New(t, "", settings...)
	n.Start()
	for _, q := range trials {
		if err := q.learn(n.Addr); err != nil {
			t.Fatal(err)
		}
	}
	s := newSessions(t, n.Addr)
	var starts []time.Duration
	began := time.Now()
	for range kills {
		s.begin(n.Addr)
		for _, q := range trials {
			q.begin(n.Addr, nil)
		}
		time.Sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
		if rng.IntN(2) == 0 {
			s.reader.Drop() // offline for the rest of the round
		}
		time.Sleep(time.Duration(rng.IntN(100)) * time.Millisecond)
		n.Kill()
		s.crashed()
		for _, q := range trials {
			q.crashed()
		}
		n.Start()
		starts = append(starts, n.Took)
		if t.Failed() {
			t.Fatalf("after %d kills", len(starts))
		}
	}
	loaded := time.Since(began)
	for _, q := range trials {
		for _, f := range q.finish(n.Addr) {
			t.Error(f)
		}
		t.Log(q)
	}
	s.check(n.Addr)
	n.Alive()
	slices.Sort(starts)
	t.Logf("%d kills in %v, judged in %v; ready again after %v, %v at the most", kills, loaded.Round(time.Millisecond),
		(time.Since(began) - loaded).Round(time.Millisecond), starts[len(starts)/2].Round(time.Millisecond), starts[len(starts)-1].Round(time.Millisecond))
}
