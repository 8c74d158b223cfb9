package bench

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"time"
)

// ProcessUsage is the resource usage of the broker's processes at one point in time.
type ProcessUsage struct {
	CPU     time.Duration `json:"cpu"` // cumulative CPU time
	RSS     int64         `json:"rss"` // resident bytes
	Threads int           `json:"threads"`
	// Written is the cumulative number of bytes written to disk, or 0 if it cannot be read.
	Written int64 `json:"written"`
	Exited  bool  `json:"gone,omitempty"` // at least one process has exited
}

// UsageOf returns the combined resource usage of the given local processes.
func UsageOf(pids []int) *ProcessUsage {
	var u ProcessUsage
	for _, pid := range pids {
		cpu, err := processCPU(pid)
		if err != nil {
			u.Exited = true
			continue
		}
		u.CPU += cpu
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			u.Exited = true
			continue
		}
		if bytes.Contains(status, []byte("\nState:\tZ")) {
			u.Exited = true
		}
		u.RSS += statusField(status, "VmRSS:") << 10
		u.Threads += int(statusField(status, "Threads:"))
		if io, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid)); err == nil {
			u.Written += statusField(io, "write_bytes:")
		}
	}
	return &u
}

// ownMemory returns this process's anonymous resident memory in bytes, which excludes the binary
// and mapped files. It returns 0 if the value is unavailable.
func ownMemory() int64 {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0
	}
	return statusField(status, "RssAnon:") << 10
}

// statusField returns a numeric field from the contents of /proc/PID/status or /proc/PID/io, or 0
// if the field is missing. A field on the first line is never found.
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
