package sim

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/cryptotest"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/tools/simbuild"
)

var (
	replaySeed = flag.Uint64("seed", 0, "the seed that TestReplay runs")
	schedule   = flag.Uint64("schedule", 0, "selects the order of simultaneous events")
	traceFile  = flag.String("trace", "", "write the node logs and client events of TestReplay to this `file`")
	shrink     = flag.Duration("shrink", 0, "time limit for shrinking a plan that violates an invariant")
	showLogs   = flag.Bool("logs", false, "print the logs of the nodes")
)

// simulator is the binary that runs the plans of this process.
var simulator struct {
	once   sync.Once
	dir    string
	binary *simbuild.Binary
	err    error
}

func TestMain(m *testing.M) {
	m.Run()
	if simulator.dir != "" {
		_ = os.RemoveAll(simulator.dir) // a leftover temporary directory is harmless
	}
}

// wantsStockRuntime reports whether the environment selects the unmodified runtime.
func wantsStockRuntime() bool { return os.Getenv(simbuild.StockVariable) == "stock" }

// buildSimulator returns the binary that runs plans, which it builds on the first call.
func buildSimulator(t *testing.T) *simbuild.Binary {
	t.Helper()
	s := &simulator
	s.once.Do(func() {
		if s.dir, s.err = os.MkdirTemp("", "millrace-sim-"); s.err == nil {
			s.binary, s.err = simbuild.Build(s.dir, simbuild.Options{Stock: wantsStockRuntime()})
		}
	})
	if errors.Is(s.err, simbuild.ErrUnsupported) {
		need.Missing(t, "%v", s.err)
	} else if s.err != nil {
		t.Fatal(s.err)
	}
	return s.binary
}

// delegate runs the calling test in a new process with the deterministic runtime, and returns true.
// In that process, or if the stock runtime was selected, it returns false, and the caller must run
// the test. The schedule is the seed of the tier.
func delegate(t *testing.T) bool {
	t.Helper()
	if deterministic || wantsStockRuntime() {
		return false
	}
	t.Parallel()
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	out, err := buildSimulator(t).Run("-test.v", "-test.run="+pattern,
		fmt.Sprint("-schedule=", tier.Seed(t)), fmt.Sprint("-logs=", *showLogs), fmt.Sprint("-shrink=", *shrink))
	if err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name()+" ")) {
		t.Errorf("%v\n%s", err, out)
	} else if testing.Verbose() {
		t.Logf("%s", out)
	}
	return true
}

// run executes a plan with the schedule of the -schedule flag.
func run(t *testing.T, p *Plan) *RunReport {
	// Writing to a file during the run would change the order in which goroutines run.
	var logs bytes.Buffer
	if *showLogs {
		defer func() { os.Stderr.Write(logs.Bytes()) }()
		return runWithLog(t, p, &logs)
	}
	return runWithLog(t, p, io.Discard)
}

// runWithLog is like run, and writes the logs of the nodes to w. Logging affects the schedule, so
// every run formats its logs.
func runWithLog(t *testing.T, p *Plan, w io.Writer) (s *RunReport) {
	if !deterministic && !wantsStockRuntime() {
		t.Fatal("begin the test with: if delegate(t) { return }")
	}
	cryptotest.SetGlobalRandom(t, p.Seed)
	runInBubble(t, *schedule, func() {
		s = p.Run(slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: slog.LevelDebug})))
	})
	return s
}

// smaller shrinks a plan for a limited time. It returns the smallest plan found that violates the
// same invariant, and its report.
func smaller(t *testing.T, p *Plan, s *RunReport) (*Plan, *RunReport) {
	if p.Sequence != nil {
		return shrinkSequence(t, p, s)
	}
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

// shrinkSequence is like smaller for a sequence. It removes ever shorter runs of steps.
func shrinkSequence(t *testing.T, p *Plan, s *RunReport) (*Plan, *RunReport) {
	end := time.Now().Add(*shrink)
	for count := len(p.Sequence.Steps) / 2; count > 0; count /= 2 {
		for last := len(p.Sequence.Steps); last > 0 && time.Now().Before(end); last -= count {
			q := *p
			q.Sequence = p.Sequence.without(max(0, last-count), last)
			if again := run(t, &q); again.Violates(s.Violations[0].Rule) {
				p, s = &q, again
			}
		}
	}
	return p, s
}

// TestReplay runs the case that -seed and -schedule select. Package simbuild parses its output.
func TestReplay(t *testing.T) {
	if *replaySeed == 0 {
		t.Skip("`make replay` runs it")
	}
	p := Make(*replaySeed)
	// Small turns add waits.
	p.SmallTurns = (p.Seed+*schedule)%2 == 1 && p.Liveness == nil && p.Overload == nil
	var trace bytes.Buffer
	s := runWithLog(t, p, &trace)
	for _, line := range s.lines {
		fmt.Fprintf(&trace, "%12.6f s  %s\n", line.at.Sub(s.began).Seconds(), line.text)
	}
	for _, v := range s.Violations {
		fmt.Fprintf(&trace, "VIOLATION (%s): %s\n", v.Rule, v.Text)
	}
	fmt.Printf("digest %.12x\nsimulated %d ms\nviolated %v\n", sha256.Sum256(trace.Bytes()), s.Took.Milliseconds(), s.Rules())
	if *traceFile != "" {
		if err := os.WriteFile(*traceFile, trace.Bytes(), 0o644); err != nil {
			t.Error(err)
		}
	}
	if len(s.Violations) > 0 {
		p, s := smaller(t, p, s)
		t.Errorf("plan:\n%v%v", p, s)
	}
}

// checkCase runs a case in a new process, and fails the test if an invariant is violated.
func checkCase(t *testing.T, c simbuild.Case) simbuild.Result {
	t.Helper()
	r := buildSimulator(t).RunCase(c)
	if len(r.Rules) > 0 {
		t.Errorf("%s\nviolated %v; to repeat: %s", r.Output, r.Rules, c.ReplayCommand())
	}
	return r
}

// checkKnownSeed runs the seed of a fixed bug without small turns, as it ran when it found the bug.
func checkKnownSeed(t *testing.T, seed uint64) {
	t.Helper()
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: seed, Schedule: 2*tier.Seed(t) + seed%2})
}

// The invariants hold under faults of nodes, links, disks and clocks. "make simulate" runs many
// more seeds.
func TestSeeds(t *testing.T) {
	t.Parallel()
	for i := range tier.Choose[uint64](1, 8) {
		t.Run(fmt.Sprint(10000001+i), func(t *testing.T) {
			t.Parallel()
			checkCase(t, simbuild.Case{Seed: 10000001 + i, Schedule: tier.Seed(t) - 1})
		})
	}
}

// A case gives the same logs and events each time, and another schedule gives different ones.
func TestRunsRepeatExactly(t *testing.T) {
	if wantsStockRuntime() {
		t.Skip("the stock runtime is not deterministic")
	}
	t.Parallel()
	for _, seed := range tier.Choose([]uint64{60000001}, []uint64{40000001, 50400071, 60000001, 60000002, 70000001, 80000001}) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			c := simbuild.Case{Seed: seed, Schedule: tier.Seed(t)}
			first, second := checkCase(t, c), checkCase(t, c)
			if first.Digest != second.Digest {
				t.Errorf("digests %s and %s differ; to compare traces: %s TRACE=file", first.Digest, second.Digest, c.ReplayCommand())
			}
			if seed == 60000001 {
				if c.Schedule += 2; checkCase(t, c).Digest == first.Digest {
					t.Errorf("schedules %d and %d give the same run", c.Schedule-2, c.Schedule)
				}
			}
		})
	}
}

// Each of these seeds reports a violation if the bug that it is named after returns.
func TestRegressionSeeds(t *testing.T) {
	t.Parallel()
	tier.SkipInGate(t, "runs many long plans")
	for name, seed := range map[string]uint64{
		"a queue rejects a message that was delivered":        60000000,
		"a replay loses live messages":                        60000012,
		"a resent message is overtaken after a short cut":     60000014,
		"a low disk rejects a message that was delivered":     60000073,
		"the storage error of another node is not reported":   60001189,
		"node time goes back after a power loss":              60002089,
		"a low disk stops a replay at QoS 2":                  60000350,
		"the history repeats a resent QoS 2 message":          60000228,
		"the history has a rejected QoS 2 message":            60000545,
		"a recovered QoS 2 message was already replayed":      60000154,
		"a low disk loses a will":                             60001026,
		"a shard without quorum repeats a message":            60001471,
		"a connection closes between PUBREC and PUBCOMP":      60001016,
		"a rejected QoS 2 message is overtaken in a queue":    60100023,
		"a client returns within the will grace period":       60300007,
		"the will grace period follows a cluster restart":     60001575,
		"a queue stores QoS 0 messages out of order":          60000199,
		"a buffered message overtakes repeated ones":          60001413,
		"a status waits for a shard through a restart":        70001033,
		"a node resends a message from before a subscription": 81470072,
		"a wait for disk space stops the simulated clock":     64000099,
		"an isolated node is rebuilt":                         81470063,
		"two waits for the ballast stop the simulated clock":  67080035,
		"a withheld status is routed before it is stored":     67080071,
		"a node stops before it repairs a late status":        68120074,
	} {
		t.Run(name, func(t *testing.T) { checkKnownSeed(t, seed) })
	}
}
