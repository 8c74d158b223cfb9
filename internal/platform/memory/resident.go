package memory

import (
	"fmt"
	"os"
)

// Resident returns the resident set size of the process in bytes, or 0 if the system has no
// /proc/self/statm.
func Resident() uint64 {
	text, err := os.ReadFile("/proc/self/statm")
	var total, resident uint64
	if err == nil {
		_, _ = fmt.Sscan(string(text), &total, &resident) // leaves 0 for an unknown format
	}
	return resident * uint64(os.Getpagesize())
}
