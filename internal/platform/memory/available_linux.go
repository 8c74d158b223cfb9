package memory

import (
	"bytes"
	"math"
	"os"
	"path"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// available returns the machine's total memory or the process's cgroup memory limit, whichever is
// smaller, in bytes.
func available() int64 {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return 0
	}
	groups, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		groups = nil // the kernel has no cgroup support
	}
	return min(int64(info.Totalram)*int64(info.Unit), groupLimit("/sys/fs/cgroup", groups))
}

// groupLimit returns the smallest memory limit among the process's cgroups and their ancestors. The
// argument root is the cgroup mount point, and groups is the contents of /proc/self/cgroup. In a
// container, that file may give the cgroup's path on the host. Some directories of that path then
// do not exist under root.
func groupLimit(root string, groups []byte) int64 {
	limit := int64(math.MaxInt64)
	for line := range bytes.Lines(groups) {
		_, rest, _ := strings.Cut(strings.TrimSpace(string(line)), ":")
		controllers, at, ok := strings.Cut(rest, ":")
		base, file := root, "memory.max"
		switch {
		case !ok:
			continue
		case controllers == "memory": // cgroup v1
			base, file = path.Join(root, "memory"), "memory.limit_in_bytes"
		case controllers != "":
			continue
		}
		for at = path.Join("/", at); ; at = path.Dir(at) {
			if b, err := os.ReadFile(path.Join(base, at, file)); err == nil {
				// An unlimited cgroup has the value "max", which does not parse.
				if n, err := strconv.ParseInt(strings.TrimSpace(string(b)), 10, 64); err == nil && n > 0 {
					limit = min(limit, n)
				}
			}
			if at == "/" {
				break
			}
		}
	}
	return limit
}
