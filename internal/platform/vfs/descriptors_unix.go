//go:build unix

package vfs

import (
	"math"
	"syscall"
)

// maxDescriptors returns the process's open file limit, or 0 if there is none. The Go runtime has
// already raised it as far as allowed.
func maxDescriptors() int {
	var l syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l) != nil || uint64(l.Cur) > math.MaxInt32 {
		return 0
	}
	return int(l.Cur)
}
