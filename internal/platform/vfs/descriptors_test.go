package vfs

import "testing"

// Enough descriptors are reserved for files, and connections get the rest: 19,000 clients fit
// within a limit of 20,000.
func TestFilesLeaveDescriptorsToConnections(t *testing.T) {
	for limit, want := range map[int]int{0: 0, 1024: 683, 20_000: 19_154, 1_100_000: 1_094_936} {
		if got := connectionShare(limit); got != want {
			t.Errorf("of %d descriptors %d are for connections, want %d", limit, got, want)
		}
	}
}
