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
)

var (
	seeds    = flag.String("seeds", "10000001-10000008", "the seeds to run: FIRST-LAST")
	shrink   = flag.Duration("shrink", 20*time.Second, "how long a plan that breaks a promise is made smaller")
	showLogs = flag.Bool("logs", false, "show what the nodes log")
)

// said is what nodes log. Nobody waits for a file meanwhile, which would change who comes next.
type said struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (s *said) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.Write(b)
}

// run has a plan happen in a bubble.
func run(t *testing.T, p *Plan) (s *RunReport) {
	log := slog.New(slog.DiscardHandler)
	if *showLogs {
		var said said
		log = slog.New(slog.NewTextHandler(&said, nil))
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

// count counts simulated seconds, up to more than any plan takes.
func count(ctx context.Context, seconds *atomic.Int64) {
	for ctx.Err() == nil && seconds.Add(1) < 3600 {
		wait(ctx, time.Second)
	}
}

// watch is outside of the bubble, where time is real. It ends the process when simulated time
// stands still, as when somebody waits for a lock whose owner sleeps, or runs for ever. A run on a
// busy machine may take as long as it needs.
func watch(ctx context.Context, p *Plan, seconds *atomic.Int64) {
	for {
		before := seconds.Load()
		if wait(ctx, 3*time.Minute); ctx.Err() != nil {
			return
		}
		if seconds.Load() == before {
			debug.SetTraceback("all") // whoever is not "durable" is the one
			panic(fmt.Sprintf("seed %d hangs", p.Seed))
		}
	}
}

// smaller gives the smallest plan that is found in a while and breaks the same promise, and its
// story.
func smaller(t *testing.T, p *Plan, s *RunReport) (*Plan, *RunReport) {
	for end := time.Now().Add(*shrink); ; {
		found := false
		for _, q := range p.Smaller(&s.Wrongs[0]) {
			if time.Now().After(end) {
				return p, s
			}
			if again := run(t, q); again.Broke(s.Wrongs[0].Rule) {
				p, s, found = q, again, true
				break
			}
		}
		if !found {
			return p, s
		}
	}
}

// Promises hold whatever happens to nodes, links, disks and clocks. tools/simulate runs many more
// seeds, and reads the lines that begin with "seed".
func TestSeeds(t *testing.T) {
	var first, last uint64
	if _, err := fmt.Sscanf(*seeds, "%d-%d", &first, &last); err != nil {
		t.Fatal(err)
	}
	for seed := first; seed <= last; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			p := Make(seed)
			s := run(t, p)
			fmt.Printf("seed %d took %.1f s, broke %v\n", seed, s.Took.Seconds(), s.Rules())
			if len(s.Wrongs) > 0 {
				p, s := smaller(t, p, s)
				t.Errorf("seed %d, made smaller:\n%v%v", seed, p, s)
			}
		})
	}
}
