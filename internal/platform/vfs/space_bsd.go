//go:build darwin || freebsd

package vfs

import "syscall"

// blockUnit returns the unit of the block counts in st. On these systems, Bsize is the fragment
// size.
func blockUnit(st *syscall.Statfs_t) int64 { return int64(st.Bsize) }
