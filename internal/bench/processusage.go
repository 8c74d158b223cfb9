package bench

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"time"
)

// ProcessUsage is what the broker's processes used at one moment.
type ProcessUsage struct {
	CPU     time.Duration `json:"cpu"` // so far
	RSS     int64         `json:"rss"` // resident bytes
	Threads int           `json:"threads"`
	// bytes given to the disk so far; 0 where that may not be read
	Written int64 `json:"written"`
	Gone    bool  `json:"gone,omitempty"` // a process is not there any more
}

// UseOf sums over processes of this machine.
func UseOf(pids []int) *ProcessUsage {
	var u ProcessUsage
	for _, pid := range pids {
		cpu, err := processCPU(pid)
		if err != nil {
			u.Gone = true
			continue
		}
		u.CPU += cpu
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			u.Gone = true
			continue
		}
		if bytes.Contains(status, []byte("\nState:\tZ")) {
			u.Gone = true
		}
		u.RSS += statusField(status, "VmRSS:") << 10
		u.Threads += int(statusField(status, "Threads:"))
		if io, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid)); err == nil {
			u.Written += statusField(io, "write_bytes:")
		}
	}
	return &u
}

// ownMemory is what this process has in memory for itself, in bytes: neither its program nor files.
// 0 where the system does not tell.
func ownMemory() int64 {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0
	}
	return statusField(status, "RssAnon:") << 10
}

// statusField reads a number of /proc/PID/status, or io; not of its first line.
func statusField(status []byte, name string) int64 {
	_, rest, ok := bytes.Cut(status, []byte("\n"+name))
	if !ok {
		return 0
	}
	line, _, _ := bytes.Cut(rest, []byte("\n"))
	f := bytes.Fields(line)
	if len(f) == 0 {
		return 0
	}
	n, _ := strconv.ParseInt(string(f[0]), 10, 64)
	return n
}
