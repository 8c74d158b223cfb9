//go:build !(linux || darwin || freebsd || windows)

package vfs

import "math"

// diskSpace reports unlimited space, because free space cannot be queried on this platform. The
// write-ahead log then writes until the disk is full.
func diskSpace(string) (Space, error) {
	return Space{Free: math.MaxInt64, Total: math.MaxInt64}, nil
}
