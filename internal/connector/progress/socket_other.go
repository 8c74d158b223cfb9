//go:build !linux

package progress

import "net"

// countUnsent returns 0, because this system does not report the unacknowledged bytes of a socket.
func countUnsent(net.Conn) int64 { return 0 }
