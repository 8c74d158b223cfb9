//go:build deterministic

package sim

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
)

// deterministic reports whether the binary has the runtime that package simbuild modifies.
const deterministic = true

// runInBubble calls f in a synctest bubble, with the given schedule.
func runInBubble(t *testing.T, schedule uint64, f func()) {
	runtime.StartSimulation(schedule)
	synctest.Test(t, func(t *testing.T) {
		go collectGarbage(t.Context()) // exits when the bubble's test ends
		f()
	})
}

// collectGarbage replaces the concurrent collector, which would change the schedule. It collects
// while all other goroutines are blocked.
func collectGarbage(ctx context.Context) {
	for ctx.Err() == nil {
		synctest.Wait()
		runtime.CollectSimulation()
		wait(ctx, 250*time.Millisecond)
	}
}
