// Package cgroup reads the limits and statistics of the process's Linux control groups. Elsewhere,
// the process has none.
package cgroup

import (
	"io/fs"
	"iter"
	"math"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Groups are the control groups of a process and their ancestors.
type Groups struct {
	mount      fs.FS
	membership string // the content of /proc/PID/cgroup
}

// Own returns the groups of this process.
func Own() Groups {
	membership, _ := os.ReadFile("/proc/self/cgroup") // it is missing if there are no groups
	return Groups{os.DirFS("/sys/fs/cgroup"), string(membership)}
}

// read yields the content of a controller's file in each group that has it. The file has one name
// in each version of cgroups. In a container, the membership may give a group's path on the host.
// Some directories of that path then do not exist.
func (g Groups) read(controller, nameV1, nameV2 string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for line := range strings.Lines(g.membership) {
			_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
			controllers, at, ok := strings.Cut(rest, ":")
			base, name := ".", nameV2
			if slices.Contains(strings.Split(controllers, ","), controller) {
				base, name = controller, nameV1
			} else if !ok || controllers != "" {
				continue
			}
			for at = path.Join("/", at); ; at = path.Dir(at) {
				if text, err := fs.ReadFile(g.mount, path.Join(base, at, name)); err == nil && !yield(string(text)) {
					return
				}
				if at == "/" {
					break
				}
			}
		}
	}
}

// MemoryLimit returns the smallest memory limit in bytes, or math.MaxInt64. Above memory.high, the
// kernel slows a process so much that it counts as a limit too.
func (g Groups) MemoryLimit() int64 {
	limit := int64(math.MaxInt64)
	for _, name := range []string{"memory.max", "memory.high"} {
		for text := range g.read("memory", "memory.limit_in_bytes", name) {
			// An unlimited group has the value "max", which does not parse.
			if n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64); err == nil && n > 0 {
				limit = min(limit, n)
			}
		}
	}
	return limit
}

// Throttling returns the number of scheduling periods so far in which a CPU limit has stopped the
// process, and for how long it has done so in total. The time is summed over all CPUs.
func (g Groups) Throttling() (periods uint64, stopped time.Duration) {
	for text := range g.read("cpu", "cpu.stat", "cpu.stat") {
		for line := range strings.Lines(text) {
			key, value, _ := strings.Cut(strings.TrimSpace(line), " ")
			switch n, _ := strconv.ParseUint(value, 10, 63); key {
			case "nr_throttled":
				periods += n
			case "throttled_time":
				stopped += time.Duration(n)
			case "throttled_usec":
				stopped += time.Duration(n) * time.Microsecond
			}
		}
	}
	return periods, stopped
}
