package sim

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/test/tier"
)

var (
	seeds    = flag.String("seeds", "10000001-10000008", "the seeds to run: FIRST-LAST")
	shrink   = flag.Duration("shrink", 20*time.Second, "time limit for shrinking a plan that violates an invariant")
	showLogs = flag.Bool("logs", false, "print the logs of the nodes")
)

// logBuffer collects the nodes' logs in memory. Blocking on a file would change the order in which
// goroutines run.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

// run executes a plan in a synctest bubble.
func run(t *testing.T, p *Plan) (s *RunReport) {
	tier.SkipInGate(t, "the schedule of the simulation is random")
	log := slog.New(slog.DiscardHandler)
	if *showLogs {
		var said logBuffer
		log = slog.New(slog.NewTextHandler(&said, &slog.HandlerOptions{Level: slog.LevelDebug}))
		defer func() { os.Stderr.Write(said.text.Bytes()) }()
	}
	var seconds atomic.Int64
	ctx, end := context.WithCancel(t.Context())
	defer end()
	go watch(ctx, p, &seconds)
	cryptotest.SetGlobalRandom(t, p.Seed)
	synctest.Test(t, func(t *testing.T) {
		go count(t.Context(), &seconds)
		s = p.Run(log)
	})
	return s
}

// count counts simulated seconds, up to a limit that exceeds the length of any plan.
func count(ctx context.Context, seconds *atomic.Int64) {
	for ctx.Err() == nil && seconds.Add(1) < 3600 {
		wait(ctx, time.Second)
	}
}

// watch runs outside the bubble, in real time, until ctx is canceled. It panics if simulated time
// stops advancing, for example because a goroutine waits for a lock whose owner sleeps, or loops
// forever. A run that is only slow has no time limit.
func watch(ctx context.Context, p *Plan, seconds *atomic.Int64) {
	for {
		before := seconds.Load()
		if wait(ctx, 3*time.Minute); ctx.Err() != nil {
			return
		}
		if seconds.Load() == before {
			// The hang is in a goroutine that synctest does not mark "durable".
			debug.SetTraceback("all")
			panic(fmt.Sprintf("seed %d hangs", p.Seed))
		}
	}
}

// smaller shrinks a plan for a limited time. It returns the smallest plan found that violates the
// same invariant, and its report.
func smaller(t *testing.T, p *Plan, s *RunReport) (*Plan, *RunReport) {
	for end := time.Now().Add(*shrink); ; {
		found := false
		for _, q := range p.Smaller(&s.Violations[0]) {
			if time.Now().After(end) {
				return p, s
			}
			if again := run(t, q); again.Violates(s.Violations[0].Rule) {
				p, s, found = q, again, true
				break
			}
		}
		if !found {
			return p, s
		}
	}
}

// The invariants hold under faults of nodes, links, disks and clocks. tools/simulate runs many more
// seeds, and parses the output lines that begin with "seed".
func TestSeeds(t *testing.T) {
	var first, last uint64
	if _, err := fmt.Sscanf(*seeds, "%d-%d", &first, &last); err != nil {
		t.Fatal(err)
	}
	for seed := first; seed <= last; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			p := Make(seed)
			p.SmallTurns = seed%2 == 1
			checkSeed(t, p)
		})
	}
}

// Each of these seeds reports a violation if the bug that it is named after returns.
func TestRegressionSeeds(t *testing.T) {
	for name, seed := range map[string]uint64{
		"a queue rejects a message that was delivered":      60000000,
		"a replay loses live messages":                      60000012,
		"a resent message is overtaken after a short cut":   60000014,
		"a low disk rejects a message that was delivered":   60000073,
		"the storage error of another node is not reported": 60001189,
		"node time goes back after a power loss":            60002089,
		"a low disk stops a replay at QoS 2":                60000350,
		"the history repeats a resent QoS 2 message":        60000228,
		"the history has a rejected QoS 2 message":          60000545,
		"a recovered QoS 2 message was already replayed":    60000154,
		"a low disk loses a will":                           60001026,
		"a shard without quorum repeats a message":          60001471,
		"a connection closes between PUBREC and PUBCOMP":    60001016,
		"a rejected QoS 2 message is overtaken in a queue":  60100023,
		"a client returns within the will grace period":     60300007,
		"the will grace period follows a cluster restart":   60001575,
	} {
		t.Run(name, func(t *testing.T) { checkSeed(t, Make(seed)) })
	}
}

// checkSeed runs the plan of a seed. It reports a violation with the smallest plan that repeats it.
func checkSeed(t *testing.T, p *Plan) {
	seed, s := p.Seed, run(t, p)
	fmt.Printf("seed %d took %.1f s, broke %v\n", seed, s.Took.Seconds(), s.Rules())
	if len(s.Violations) > 0 {
		p, s := smaller(t, p, s)
		t.Errorf("seed %d, made smaller:\n%v%v", seed, p, s)
	}
}
