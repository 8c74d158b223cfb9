//go:build !linux

package memory

import "time"

// cpuTime is not supported on this platform, so known is always false.
func cpuTime() (d time.Duration, known bool) { return 0, false }
