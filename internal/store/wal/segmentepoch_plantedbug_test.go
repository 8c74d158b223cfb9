//go:build planted

package wal

import "testing"

// TestPlantedEpochIsCaught verifies that the crash test detects a build that accepts records from
// old epochs. Run it with `go test -tags planted`.
func TestPlantedEpochIsCaught(t *testing.T) { mustCatch(t, nil) }
