//go:build !linux

package memory

// available returns 0, because the memory size is unknown on this platform. Set node.memory_limit
// or GOMEMLIMIT instead.
func available() int64 { return 0 }
