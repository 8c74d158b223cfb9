//go:build !linux

package memory

import "time"

// cpuTime is not known.
func cpuTime() (d time.Duration, known bool) { return 0, false }
