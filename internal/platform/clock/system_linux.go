package clock

import (
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// System returns the TimeSource for this machine's clocks.
func System() TimeSource {
	// Without a boot ID, the clock falls back to comparing dates.
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return TimeSource{Wall: time.Now, Up: up, Boot: strings.TrimSpace(string(boot))}
}

func up() time.Duration {
	var t unix.Timespec
	if unix.ClockGettime(unix.CLOCK_BOOTTIME, &t) != nil {
		return 0
	}
	return time.Duration(t.Nano())
}
