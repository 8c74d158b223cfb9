//go:build !linux

package clock

import "time"

// System returns the TimeSource for this machine's clocks. Uptime and boot ID are not available on
// this platform.
func System() TimeSource {
	return TimeSource{Wall: time.Now, Up: func() time.Duration { return 0 }}
}
