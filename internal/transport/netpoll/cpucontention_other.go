//go:build !linux

package netpoll

import "time"

// sysProcessors always returns false: CPU contention is measured only on Linux.
func sysProcessors() (time.Duration, bool) { return 0, false }
