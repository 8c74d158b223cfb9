//go:build !linux

package netpoll

import "time"

// sysProcessors is not known here.
func sysProcessors() (time.Duration, bool) { return 0, false }
