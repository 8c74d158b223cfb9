package connect

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// gather waits until there is enough to read. The kernel wakes nobody before (SO_RCVLOWAT): Go's
// poller would else be woken by each packet, though nobody reads just then.
func (p *batchedReadConn) gather() {
	s, ok := p.Conn.(syscall.Conn)
	if !ok {
		return
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return
	}
	wakeAt := func(bytes int) {
		_ = raw.Control(func(fd uintptr) { // it only costs more without
			_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVLOWAT, bytes)
		})
	}
	wakeAt(p.enough)
	_ = p.Conn.SetReadDeadline(time.Now().Add(p.rest))
	_ = raw.Read(func(fd uintptr) bool { // the next read has its errors, too
		n, err := unix.IoctlGetInt(int(fd), unix.SIOCINQ)
		return err != nil || n >= p.enough
	})
	wakeAt(1)
}
