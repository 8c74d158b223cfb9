package cluster

import (
	"net"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ahead has this thread run before all that are not of its kind. That is for root and those with
// CAP_SYS_NICE or LimitRTPRIO; others wait for their turn.
func ahead() {
	_ = unix.SchedSetAttr(0, &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_FIFO, Priority: 1, Flags: unix.SCHED_FLAG_RESET_ON_FORK}, 0)
}

// sleep sleeps in the kernel: a timer of Go's would wait until one of its threads may run, which
// are not ahead of others. It gives up its processor first, in Go's sense. With a plain system call
// the runtime would look after that again and again, for 10 ms each time, and be half of what a
// node at rest costs.
//
//go:norace
//go:nosplit
func sleep(d time.Duration) {
	left := unix.NsecToTimespec(int64(d))
	enterSyscallBlock()
	// Go's own signals cut it short at times: the next beat is early then
	_, _, _ = syscall.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&left)), 0, 0)
	exitSyscall()
}

// These two the runtime leaves to others by name (go.dev/issue/67401). Nothing between them may
// need more stack.

//go:linkname enterSyscallBlock runtime.entersyscallblock
func enterSyscallBlock()

//go:linkname exitSyscall runtime.exitsyscall
func exitSyscall()

// progressOf gives how much of what was sent on a connection has arrived, as the other side's
// kernel says, and whether more is on its way. Where that has no room for it nothing is: a node
// that does not read is slow, not away. (TCP_USER_TIMEOUT makes no such difference.)
func progressOf(c net.Conn) (arrived uint64, more bool) {
	s := socketOf(c)
	if w, ok := s.Conn.(TCPProgressReporter); ok {
		return w.Progress()
	}
	if r, err := rawOf(s); err == nil {
		_ = r.Control(func(fd uintptr) {
			if i, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				arrived, more = i.Bytes_acked, i.Unacked > 0 && i.Snd_wnd > 0
			}
		}) // a closed connection has none
	}
	return arrived, more
}

// giveUpAfter has the kernel end a connection when what was sent, or a question whether the other
// side is there, has no answer for so long.
func giveUpAfter(c net.Conn, d time.Duration) {
	s := socketOf(c)
	if w, ok := s.Conn.(TCPProgressReporter); ok {
		w.GiveUpAfter(d)
		return
	}
	if t, ok := s.Conn.(*net.TCPConn); ok {
		_ = t.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second})
	}
	if r, err := rawOf(s); err == nil {
		_ = r.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d.Milliseconds()))
		})
	}
}

// unread gives how many bytes have arrived on a connection that nobody has read yet.
func unread(c net.Conn) (n int) {
	if r, err := rawOf(socketOf(c)); err == nil {
		// a closed connection has none
		_ = r.Control(func(fd uintptr) { n, _ = unix.IoctlGetInt(int(fd), unix.TIOCINQ) })
	}
	return n
}
