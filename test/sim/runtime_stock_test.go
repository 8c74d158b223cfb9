//go:build !deterministic

package sim

import (
	"testing"
	"testing/synctest"
)

// deterministic reports whether the binary has the runtime that package simbuild modifies.
const deterministic = false

// runInBubble calls f in a synctest bubble. The stock runtime chooses the schedule at random.
func runInBubble(t *testing.T, _ uint64, f func()) {
	synctest.Test(t, func(*testing.T) { f() })
}
