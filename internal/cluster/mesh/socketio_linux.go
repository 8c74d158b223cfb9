//go:build !race

package mesh

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"
)

// directSocket reads and writes a non-blocking TCP socket without notifying the Go scheduler of
// each system call. Such a notification is costly: it wakes the runtime's monitor thread, which
// then polls every 20 µs and moves the caller's P (the scheduler's processor) to another thread.
// Blocking, deadlines and Close work as for a net.Conn. A directSocket is safe for concurrent use.
type directSocket struct {
	raw     syscall.RawConn
	in, out socketTransfer
}

// socketTransfer is the state of the read or write in progress.
type socketTransfer struct {
	attempt func(fd uintptr) (done bool) // created once to avoid allocations

	mu    sync.Mutex // guards the fields below
	buf   []byte
	n     int
	errno syscall.Errno
}

// maxDirectTransfer limits the bytes per system call, because the call cannot be preempted.
const maxDirectTransfer = 256 << 10

// newSocketIO returns the cheapest way to read and write c.
func newSocketIO(c net.Conn) io.ReadWriter {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return c
	}
	s := &directSocket{raw: raw}
	s.in.attempt = func(fd uintptr) bool { return s.in.callKernel(syscall.SYS_READ, fd) }
	s.out.attempt = func(fd uintptr) bool {
		for s.out.n < len(s.out.buf) && s.out.errno == 0 {
			if !s.out.callKernel(syscall.SYS_WRITE, fd) {
				return false
			}
		}
		return true
	}
	return s
}

// callKernel reads or writes once, and returns false if the socket is not ready.
func (t *socketTransfer) callKernel(call, fd uintptr) bool {
	rest := t.buf[t.n:]
	for {
		n, _, errno := syscall.RawSyscall(call, fd, uintptr(unsafe.Pointer(&rest[0])), uintptr(min(len(rest), maxDirectTransfer)))
		switch errno {
		case syscall.EINTR:
			continue
		case syscall.EAGAIN:
			return false
		case 0:
			t.n += int(n)
		}
		t.errno = errno
		return true
	}
}

// transferBytes runs one read or write. The whenReady parameter is the Read or Write method of the
// socket's syscall.RawConn.
func (t *socketTransfer) transferBytes(op string, b []byte, whenReady func(func(uintptr) bool) error) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.buf = b
	t.n = 0
	t.errno = 0
	err := whenReady(t.attempt)
	t.buf = nil
	if failed, ok := err.(*net.OpError); ok {
		failed.Op = op // instead of "raw-read" or "raw-write"
	} else if t.errno != 0 {
		err = &net.OpError{Op: op, Net: "tcp", Err: os.NewSyscallError(op, t.errno)}
	}
	return t.n, err
}

func (s *directSocket) Read(b []byte) (int, error) {
	n, err := s.in.transferBytes("read", b, s.raw.Read)
	if n == 0 && err == nil && len(b) > 0 {
		err = io.EOF
	}
	return n, err
}

func (s *directSocket) Write(b []byte) (int, error) {
	return s.out.transferBytes("write", b, s.raw.Write)
}
