package memory

import (
	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/internal/platform/cgroup"
)

// available returns the machine's total memory or the process's cgroup memory limit, whichever is
// smaller, in bytes.
func available() int64 {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return 0
	}
	return min(int64(info.Totalram)*int64(info.Unit), cgroup.Own().MemoryLimit())
}
