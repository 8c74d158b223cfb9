//go:build planted

package wal

import "testing"

// TestPlantedEpochIsCaught is of a program that was built with the bug, which takes records of old
// epochs: `go test -tags planted`.
func TestPlantedEpochIsCaught(t *testing.T) { mustCatch(t, nil) }
