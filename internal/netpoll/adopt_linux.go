package netpoll

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// sysAdopt has epoll drive a duplicate of a connection's descriptor, if that is possible.
func (l *Loop) sysAdopt(ln *Listener, a *AdoptedConn) (taken bool, err error) {
	var socket syscall.Conn
	switch conn := a.Conn.(type) { // others have more beneath than a descriptor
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
		ln.turnAway(why)
		sysClose(int32(fd))
		return false, errCrowded
	}
	l.conns.Add(1)
	if !l.Post(&connHandover{ln, int32(fd), a}) {
		l.conns.Add(-1)
		ln.released()
		sysClose(int32(fd))
		return false, ErrStopped
	}
	return true, nil
}

// pipe gives both ends of a connection within the process.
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
