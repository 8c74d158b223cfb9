package connector

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// waitForBatch blocks until minBytes are readable or maxWait has elapsed. It sets SO_RCVLOWAT,
// because the kernel would otherwise wake Go's network poller for every packet, even while no
// goroutine is reading.
func (c *batchedReadConn) waitForBatch() {
	s, ok := c.Conn.(syscall.Conn)
	if !ok {
		return
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return
	}
	wakeAt := func(bytes int) {
		_ = raw.Control(func(fd uintptr) { // best effort: a failure only costs performance
			_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVLOWAT, bytes)
		})
	}
	wakeAt(c.minBytes)
	_ = c.Conn.SetReadDeadline(time.Now().Add(c.maxWait))
	_ = raw.Read(func(fd uintptr) bool { // any error also surfaces in the next Read
		n, err := unix.IoctlGetInt(int(fd), unix.SIOCINQ)
		return err != nil || n >= c.minBytes
	})
	wakeAt(1)
}
