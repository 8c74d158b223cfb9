// Package tier assigns tests to one of two tiers, the gate or the full suite, and supplies their
// random input.
//
// The gate is the set of tests that "make test" and a plain "go test" run. It is fast and uses a
// fixed random seed. The full suite, "make test-full", also runs the slow tests, uses larger sizes
// and picks new seeds.
//
// Two environment variables control the package:
//
//	MILLRACE_TEST_TIER  "gate" (the default) or "full"
//	MILLRACE_TEST_SEED  a positive integer that replaces the seed of either tier
//
// All functions are safe for concurrent use. They panic if a variable has an invalid value.
package tier

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"

	"pgregory.net/rapid"
)

const (
	tierVariable = "MILLRACE_TEST_TIER"
	seedVariable = "MILLRACE_TEST_SEED"
	gateSeed     = 1
)

// IsFull reports whether the full suite is running.
func IsFull() bool {
	switch value := os.Getenv(tierVariable); value {
	case "", "gate":
		return false
	case "full":
		return true
	default:
		panic(fmt.Sprintf("%s is %q; set it to gate or full", tierVariable, value))
	}
}

// SkipInGate skips the test in the gate, so that it runs only in the full suite. The reason states
// what makes the test slow or unrepeatable.
func SkipInGate(t testing.TB, reason string) {
	t.Helper()
	if !IsFull() {
		t.Skip("full suite only: " + reason) // scripts/test recognizes the prefix
	}
}

// Choose returns the value for the current tier. Use it for sizes, so that a small version of a
// long test stays in the gate.
func Choose[T any](gate, full T) T {
	if IsFull() {
		return full
	}
	return gate
}

// processSeed returns the seed that all tests of the process share.
var processSeed = sync.OnceValue(func() uint64 {
	value := os.Getenv(seedVariable)
	if value == "" {
		return Choose(gateSeed, 1+rand.Uint64N(1<<31))
	}
	seed, err := strconv.ParseUint(value, 10, 64)
	if err != nil || seed == 0 {
		panic(fmt.Sprintf("%s is %q; set it to a positive integer", seedVariable, value))
	}
	return seed
})

// Seed returns the seed for a test's random input, which is never zero. It is fixed in the gate and
// new in each run of the full suite. If the test fails, the seed is logged.
func Seed(t testing.TB) uint64 {
	t.Helper()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("to repeat the random input, set %s=%d", seedVariable, processSeed())
		}
	})
	return processSeed()
}

// NewRand returns a generator that is seeded with [Seed]. It is safe for concurrent use, but its
// values are repeatable only if they are drawn in the same order.
func NewRand(t testing.TB) *rand.Rand {
	t.Helper()
	return rand.New(&lockedSource{source: rand.NewPCG(Seed(t), 0)})
}

type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}

var seedRapid sync.Once

// CheckProperty runs [rapid.Check] with [Seed], unless the flag -rapid.seed selects another seed.
func CheckProperty(t *testing.T, property func(*rapid.T)) {
	t.Helper()
	seed := Seed(t)
	seedRapid.Do(func() {
		if f := flag.Lookup("rapid.seed"); f.Value.String() == "0" {
			if err := f.Value.Set(strconv.FormatUint(seed, 10)); err != nil {
				panic(err)
			}
		}
	})
	rapid.Check(t, property)
}
