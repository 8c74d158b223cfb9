package netpoll

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// sysAdopt tries to register a duplicate of the connection's descriptor with epoll, and reports
// whether it did.
func (l *Loop) sysAdopt(ln *Listener, a *AdoptedConn) (taken bool, err error) {
	var socket syscall.Conn
	switch conn := a.Conn.(type) { // other connection types may have state beyond the descriptor
	case *net.TCPConn:
		socket = conn
	case *net.UnixConn:
		socket = conn
	}
	if _, polls := l.poll.(*epoll); socket == nil || !polls {
		return false, nil
	}
	raw, err := socket.SyscallConn()
	fd := -1
	if err == nil {
		e := raw.Control(func(from uintptr) { fd, err = unix.FcntlInt(from, unix.F_DUPFD_CLOEXEC, 0) })
		if e != nil {
			err = e
		}
	}
	if err != nil {
		return false, fmt.Errorf("netpoll: %w", err)
	}
	if why, ok := ln.admit(fd); !ok {
		ln.recordNotAdmitted(why)
		sysClose(int32(fd))
		return false, errNoDescriptors
	}
	l.conns.Add(1)
	if !l.Post(&connHandover{ln, int32(fd), a}) {
		l.conns.Add(-1)
		ln.releaseSlot()
		sysClose(int32(fd))
		return false, ErrStopped
	}
	return true, nil
}

// pipe returns both ends of a new in-process connection.
func (l *Loop) pipe() (a, b net.Conn, err error) {
	if _, polls := l.poll.(*epoll); !polls {
		a, b = net.Pipe()
		return a, b, nil
	}
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("netpoll: socketpair: %w", err)
	}
	var ends [2]net.Conn
	for i, fd := range fds {
		f := os.NewFile(uintptr(fd), "pipe")
		conn, e := net.FileConn(f)
		ends[i], err = conn, errors.Join(err, e, f.Close())
	}
	if err != nil {
		for _, conn := range ends {
			if conn != nil {
				conn.Close()
			}
		}
		return nil, nil, fmt.Errorf("netpoll: %w", err)
	}
	return ends[0], ends[1], nil
}
