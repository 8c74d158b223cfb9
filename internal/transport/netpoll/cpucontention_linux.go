package netpoll

import (
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// uptime returns the open file /proc/uptime, which holds the seconds since boot and the idle
// seconds summed over all CPUs.
var uptime = sync.OnceValue(func() *os.File {
	f, _ := os.Open("/proc/uptime")
	return f
})

// sysProcessors returns the CPU time used by this process plus the idle time of all CPUs. The
// boolean is false if these values are unavailable.
func sysProcessors() (time.Duration, bool) {
	var used unix.Timespec
	if unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &used) != nil || uptime() == nil {
		return 0, false
	}
	var b [64]byte
	n, err := syscall.Pread(int(uptime().Fd()), b[:], 0)
	idle, ok := parseIdle(b[:max(n, 0)])
	return idle + time.Duration(used.Nano()), ok && err == nil
}

// parseIdle parses the idle time from /proc/uptime. It is the second field, in seconds with two
// decimals.
func parseIdle(b []byte) (time.Duration, bool) {
	var hundredths time.Duration
	field, digits := 0, 0
	for _, c := range b {
		switch {
		case c == ' ':
			field++
		case field == 1 && c >= '0' && c <= '9':
			hundredths = hundredths*10 + time.Duration(c-'0')
			digits++
		}
	}
	return hundredths * 10 * time.Millisecond, digits > 2
}
