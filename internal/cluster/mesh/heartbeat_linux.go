package mesh

import (
	"net"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// raiseThreadPriority runs the calling thread at real-time priority (SCHED_FIFO). This requires
// root, CAP_SYS_NICE or LimitRTPRIO; otherwise the thread keeps its normal priority.
func raiseThreadPriority() {
	_ = unix.SchedSetAttr(0, &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_FIFO, Priority: 1, Flags: unix.SCHED_FLAG_RESET_ON_FORK}, 0)
}

// sleep sleeps in the kernel instead of on a Go timer, because timers depend on runtime threads
// that have normal priority.
//
// The thread releases its P (the Go scheduler's processor) before it sleeps. With an ordinary
// system call, the thread would keep the P, and the runtime's monitor thread would poll for 10 ms
// to take the P away. That polling would account for half of an idle node's CPU time.
//
//go:norace
//go:nosplit
func sleep(d time.Duration) {
	left := unix.NsecToTimespec(int64(d))
	enterSyscallBlock()
	// A signal from the Go runtime may interrupt the sleep, which only makes the next heartbeat
	// early.
	_, _, _ = syscall.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&left)), 0, 0)
	exitSyscall()
}

// The next two functions are internal to the Go runtime, which keeps them accessible through the
// linkname directive (go.dev/issue/67401). Code that runs between enterSyscallBlock and exitSyscall
// must not grow the stack.

//go:linkname enterSyscallBlock runtime.entersyscallblock
func enterSyscallBlock()

//go:linkname exitSyscall runtime.exitsyscall
func exitSyscall()

// tcpProgress returns the number of bytes that the peer's kernel has acknowledged on a connection,
// and whether more data is in flight. Data does not count as in flight while the peer's receive
// window is zero, because a peer that has stopped reading is slow but still reachable. The
// TCP_USER_TIMEOUT socket option is no substitute for this check, because it cannot tell such a
// peer from an unreachable one.
func tcpProgress(c net.Conn) (arrived uint64, more bool) {
	s := socketOf(c)
	if w, ok := s.Conn.(TCPProgressReporter); ok {
		return w.Progress()
	}
	if r, err := syscallConn(s); err == nil {
		_ = r.Control(func(fd uintptr) {
			if i, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				arrived, more = i.Bytes_acked, i.Unacked > 0 && i.Snd_wnd > 0
			}
		}) // on a closed connection the results stay zero
	}
	return arrived, more
}

// setTCPTimeout makes the kernel close a connection when sent data or a keepalive probe stays
// unacknowledged for d.
func setTCPTimeout(c net.Conn, d time.Duration) {
	s := socketOf(c)
	if w, ok := s.Conn.(TCPProgressReporter); ok {
		w.GiveUpAfter(d)
		return
	}
	if t, ok := s.Conn.(*net.TCPConn); ok {
		_ = t.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second})
	}
	if r, err := syscallConn(s); err == nil {
		_ = r.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d.Milliseconds()))
		})
	}
}

// unreadBytes returns the number of bytes waiting in a connection's receive buffer.
func unreadBytes(c net.Conn) (n int) {
	if r, err := syscallConn(socketOf(c)); err == nil {
		// On a closed connection the result stays zero.
		_ = r.Control(func(fd uintptr) { n, _ = unix.IoctlGetInt(int(fd), unix.TIOCINQ) })
	}
	return n
}
