package memory

import (
	"syscall"
	"time"
)

// cpuTime is how long the process has run on all processors together.
func cpuTime() (d time.Duration, known bool) {
	var u syscall.Rusage
	err := syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()), err == nil
}
