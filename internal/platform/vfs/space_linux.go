package vfs

import "syscall"

// blockUnit returns the unit of the block counts in st. Bsize is only the preferred size of a
// transfer, which can be many times as large, as with virtiofs.
func blockUnit(st *syscall.Statfs_t) int64 { return int64(st.Frsize) }
