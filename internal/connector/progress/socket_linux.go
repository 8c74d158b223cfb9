package progress

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// RawSocket returns the socket of conn, or nil if it has none.
func RawSocket(conn net.Conn) syscall.RawConn {
	if s, ok := conn.(syscall.Conn); ok {
		if raw, err := s.SyscallConn(); err == nil {
			return raw
		}
	}
	return nil
}

// countUnsent returns the number of bytes written to conn that the peer has not acknowledged, or 0
// if that is unknown.
func countUnsent(conn net.Conn) (bytes int64) {
	if raw := RawSocket(conn); raw != nil {
		_ = raw.Control(func(fd uintptr) {
			n, _ := unix.IoctlGetInt(int(fd), unix.SIOCOUTQ)
			bytes = int64(n)
		})
	}
	return bytes
}
