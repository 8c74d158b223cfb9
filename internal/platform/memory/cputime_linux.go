package memory

import (
	"syscall"
	"time"
)

// cpuTime returns the total user and system CPU time of the process.
func cpuTime() (d time.Duration, known bool) {
	var u syscall.Rusage
	err := syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()), err == nil
}
