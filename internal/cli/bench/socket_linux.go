package bench

import (
	"errors"
	"io"
	"net/netip"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The raw system calls in this file bypass the Go scheduler. That is safe because none of them
// blocks except the poll, which waits at most pollMax on a dedicated thread.

const (
	readable = unix.EPOLLIN
	writable = unix.EPOLLOUT
	// pollMax limits how long a poll can delay garbage collection and commands from the
	// coordinator.
	pollMax = 10 * time.Millisecond

	wouldBlock  = unix.EAGAIN
	interrupted = unix.EINTR
	inProgress  = unix.EINPROGRESS
)

type errno = unix.Errno

// pollEvent reports that a client's socket is readable or writable.
type pollEvent struct {
	client uint32
	in     bool
	out    bool
}

// wakeup is a reserved client number that marks the events caused by poller.wake.
const wakeup = ^uint32(0)

// poller is an epoll instance that identifies each socket by its client number.
type poller struct {
	fd, wakeFD int
	events     [1024]unix.EpollEvent
}

func newPoller() (*poller, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	p := &poller{fd: fd}
	if p.wakeFD, err = unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	p.add(int32(p.wakeFD), wakeup, readable)
	return p, nil
}

func (p *poller) close() {
	_ = unix.Close(p.fd)
	_ = unix.Close(p.wakeFD)
}

// wake interrupts a call to wait. It may be called from any goroutine while the poller is open.
func (p *poller) wake() {
	_, _ = unix.Write(p.wakeFD, []byte{1, 0, 0, 0, 0, 0, 0, 0})
}

// clearWakeup resets the eventfd after a wakeup event.
func (p *poller) clearWakeup() {
	var b [8]byte
	_, _ = unix.Read(p.wakeFD, b[:])
}

func (p *poller) remove(fd int32) { p.control(unix.EPOLL_CTL_DEL, fd, 0, 0) }

func (p *poller) control(op int, fd int32, client, events uint32) errno {
	e := unix.EpollEvent{Events: events, Fd: int32(client)}
	_, _, no := unix.RawSyscall6(unix.SYS_EPOLL_CTL, uintptr(p.fd), uintptr(op), uintptr(fd), uintptr(unsafe.Pointer(&e)), 0, 0)
	return no
}

func (p *poller) add(fd int32, client, events uint32) errno {
	return p.control(unix.EPOLL_CTL_ADD, fd, client, events)
}

func (p *poller) modify(fd int32, client, events uint32) errno {
	return p.control(unix.EPOLL_CTL_MOD, fd, client, events)
}

// wait blocks until events are ready or the timeout expires, and returns the number of events.
func (p *poller) wait(timeout time.Duration) int {
	timeout = max(0, min(timeout, pollMax))
	ts := unix.NsecToTimespec(int64(timeout))
	n, _, no := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT2, uintptr(p.fd), uintptr(unsafe.Pointer(&p.events[0])), uintptr(len(p.events)),
		uintptr(unsafe.Pointer(&ts)), 0, 0)
	if no == unix.ENOSYS { // before Linux 5.11, fall back to millisecond resolution
		n, _, no = unix.RawSyscall6(unix.SYS_EPOLL_PWAIT, uintptr(p.fd), uintptr(unsafe.Pointer(&p.events[0])), uintptr(len(p.events)),
			uintptr((timeout+time.Millisecond-1)/time.Millisecond), 0, 0)
	}
	if no != 0 {
		return 0
	}
	return int(n)
}

func (p *poller) event(i int) pollEvent {
	e := &p.events[i]
	return pollEvent{uint32(e.Fd), e.Events&^unix.EPOLLOUT != 0, e.Events&unix.EPOLLOUT != 0}
}

// dial starts a non-blocking connect to the remote address. It binds the socket to the local
// address, unless that address is the zero value. It returns inProgress if the connection is not
// established yet.
func dial(local netip.Addr, remote netip.AddrPort) (int32, errno) {
	domain := unix.AF_INET
	if remote.Addr().Is6() {
		domain = unix.AF_INET6
	}
	fd, err := unix.Socket(domain, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err.(errno)
	}
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
	if local.IsValid() {
		// Defer port selection until connect, when the full address pair is known, so that ports
		// can be reused across local addresses.
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1)
		if err := unix.Bind(fd, sockaddr(netip.AddrPortFrom(local, 0))); err != nil {
			_ = unix.Close(fd)
			return -1, err.(errno)
		}
	}
	err = unix.Connect(fd, sockaddr(remote))
	if err == nil {
		return int32(fd), 0
	}
	if no := err.(errno); no == inProgress {
		return int32(fd), inProgress
	}
	_ = unix.Close(fd)
	return -1, err.(errno)
}

func sockaddr(ap netip.AddrPort) unix.Sockaddr {
	if ap.Addr().Is6() {
		return &unix.SockaddrInet6{Port: int(ap.Port()), Addr: ap.Addr().As16()}
	}
	return &unix.SockaddrInet4{Port: int(ap.Port()), Addr: ap.Addr().As4()}
}

// connectError returns the result of a non-blocking connect, which is 0 on success.
func connectError(fd int32) errno {
	v, err := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_ERROR)
	if err != nil {
		return err.(errno)
	}
	return errno(v)
}

// closeSocket closes fd. If abruptly is set, it resets the connection, which also avoids TIME_WAIT.
func closeSocket(fd int32, abruptly bool) {
	if abruptly {
		_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	}
	_ = unix.Close(int(fd))
}

// sysRead and sysWrite use recvfrom and sendto, which skip the file-layer overhead of read and
// write.
func sysRead(fd int32, b []byte) (int, errno) {
	n, _, no := unix.RawSyscall6(unix.SYS_RECVFROM, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)), 0, 0, 0)
	return int(n), no
}

func sysWrite(fd int32, b []byte) (int, errno) {
	n, _, no := unix.RawSyscall6(unix.SYS_SENDTO, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)),
		unix.MSG_NOSIGNAL, 0, 0)
	return int(n), no
}

// delayAcks enables delayed TCP ACKs, so that the kernel acknowledges only every second segment.
//
// The kernel enables delayed ACKs automatically for a client that both sends and receives. For a
// client that only receives, the kernel would send an ACK for every read until the client sends its
// first ping. Those ACKs would cost a sixth of the load generator's CPU time and skew the first
// minute of a run. The kernel may disable delayed ACKs again after an idle period.
func delayAcks(fd int32) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 0) }

// setBlocking switches fd between blocking and non-blocking mode and sets its read and write
// timeouts.
func setBlocking(fd int32, blocking bool, timeout time.Duration) {
	_ = unix.SetNonblock(int(fd), !blocking)
	tv := unix.NsecToTimeval(int64(timeout))
	_ = unix.SetsockoptTimeval(int(fd), unix.SOL_SOCKET, unix.SO_RCVTIMEO, &tv)
	_ = unix.SetsockoptTimeval(int(fd), unix.SOL_SOCKET, unix.SO_SNDTIMEO, &tv)
}

// retryInterrupted repeats a call that a signal has interrupted. The kernel does not restart calls
// on a socket that has a timeout; see signal(7).
func retryInterrupted(call func(int, []byte) (int, error), fd int32, b []byte) (int, error) {
	for {
		if n, err := call(int(fd), b); !errors.Is(err, interrupted) {
			return n, err
		}
	}
}

func blockingRead(fd int32, b []byte) (int, error) {
	n, err := retryInterrupted(unix.Read, fd, b)
	if n == 0 && err == nil && len(b) > 0 {
		err = io.EOF
	}
	return max(0, n), err
}

func blockingWrite(fd int32, b []byte) (int, error) {
	n, err := retryInterrupted(unix.Write, fd, b)
	if err == nil && n < len(b) {
		err = io.ErrShortWrite
	}
	return max(0, n), err
}

// monotonic returns CLOCK_MONOTONIC in nanoseconds, which is the same for all processes on the
// machine.
func monotonic() int64 {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts)
	return ts.Nano()
}

// processCPU returns the total user and system CPU time of a process, including threads that have
// exited.
func processCPU(pid int) (time.Duration, error) {
	var ts unix.Timespec
	// This is the ID of the process's CPUCLOCK_SCHED clock; see clock_getcpuclockid(3).
	err := unix.ClockGettime(int32(^pid<<3|2), &ts)
	return time.Duration(ts.Nano()), err
}

// DescriptorLimit raises the soft limit on open files to the hard limit and returns it.
func DescriptorLimit() int {
	var l unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &l) != nil {
		return 1024
	}
	if l.Cur < l.Max {
		l.Cur = l.Max
		_ = unix.Setrlimit(unix.RLIMIT_NOFILE, &l)
	}
	return int(min(l.Cur, 1<<30))
}
