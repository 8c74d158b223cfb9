package netpoll

import (
	"encoding/binary"
	"io/fs"
	"net"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The system calls in this file never block, so they use RawSyscall. Notifying the Go scheduler
// would cost more than many of the calls themselves.

const defaultBackend = BackendEpoll

// maxGather is the maximum number of buffers in one vectored write.
const maxGather = 64

// errAgain means that a read or write would block.
var errAgain error = unix.EAGAIN

func sysError(e syscall.Errno) error {
	if e == unix.EAGAIN {
		return errAgain // avoids an allocation
	}
	return e
}

// sysRead reads into b, which must not be empty. It returns 0 and nil at the end of the stream.
func sysRead(fd int32, b []byte) (int, error) {
	for {
		n, _, e := syscall.RawSyscall(unix.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
		if e == 0 {
			return int(n), nil
		}
		if e != unix.EINTR {
			return 0, sysError(e)
		}
	}
}

// sysEnded reports whether the peer has closed its side and no data remains to be read.
func sysEnded(fd int32) bool {
	var b byte
	n, _, e := syscall.RawSyscall6(unix.SYS_RECVFROM, uintptr(fd), uintptr(unsafe.Pointer(&b)), 1, unix.MSG_PEEK|unix.MSG_DONTWAIT, 0, 0)
	return n == 0 && e == 0
}

// sendFlags returns the flags for a write. With MSG_NOSIGNAL, a broken connection returns an error
// instead of raising SIGPIPE. For endsRecord, see Conn.endsRecord.
func sendFlags(endsRecord bool) uintptr {
	if endsRecord {
		return unix.MSG_NOSIGNAL | unix.MSG_DONTWAIT | unix.MSG_EOR
	}
	return unix.MSG_NOSIGNAL | unix.MSG_DONTWAIT
}

// sysWrite writes as much of b as the kernel accepts without blocking.
func sysWrite(fd int32, b []byte, endsRecord bool) (int, error) {
	for {
		n, _, e := syscall.RawSyscall6(unix.SYS_SENDTO, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)),
			sendFlags(endsRecord), 0, 0)
		if e == 0 {
			return int(n), nil
		}
		if e != unix.EINTR {
			return 0, sysError(e)
		}
	}
}

// sysWritev writes as much of bufs as the kernel accepts without blocking. There must be at most
// maxGather buffers.
func sysWritev(fd int32, bufs [][]byte, endsRecord bool) (int, error) {
	var iov [maxGather]unix.Iovec
	count := 0
	for _, b := range bufs {
		if len(b) > 0 {
			iov[count].Base = unsafe.SliceData(b)
			iov[count].SetLen(len(b))
			count++
		}
	}
	if count == 0 {
		return 0, nil
	}
	msg := unix.Msghdr{Iov: &iov[0]}
	msg.SetIovlen(count)
	for {
		n, _, e := syscall.RawSyscall(unix.SYS_SENDMSG, uintptr(fd), uintptr(unsafe.Pointer(&msg)), sendFlags(endsRecord))
		if e == 0 {
			return int(n), nil
		}
		if e != unix.EINTR {
			return 0, sysError(e)
		}
	}
}

// sysAccept accepts a connection from a listening socket.
func sysAccept(fd int32) (int32, error) {
	for {
		n, _, e := syscall.RawSyscall6(unix.SYS_ACCEPT4, uintptr(fd), 0, 0, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0, 0)
		if e == 0 {
			return int32(n), nil
		}
		if e != unix.EINTR {
			return -1, sysError(e)
		}
	}
}

// sysClose closes a descriptor. It does not retry on EINTR, because Linux closes the descriptor
// regardless.
func sysClose(fd int32) { syscall.RawSyscall(unix.SYS_CLOSE, uintptr(fd), 0, 0) }

// sysShut shuts down the write side of a socket.
func sysShut(fd int32) { syscall.RawSyscall(unix.SYS_SHUTDOWN, uintptr(fd), unix.SHUT_WR, 0) }

// sysAddress returns the remote or local address of a socket, or nil on failure.
func sysAddress(fd int32, remote bool, network string, room *AddrBuffer) net.Addr {
	call := uintptr(unix.SYS_GETSOCKNAME)
	if remote {
		call = unix.SYS_GETPEERNAME
	}
	// Fast path for IPv4. This runs for every client that connects, and unix.Getpeername allocates
	// three times as much.
	var four unix.RawSockaddrInet4
	size := uint32(unsafe.Sizeof(four))
	if _, _, e := syscall.RawSyscall(call, uintptr(fd), uintptr(unsafe.Pointer(&four)), uintptr(unsafe.Pointer(&size))); e != 0 {
		return nil
	}
	if four.Family == unix.AF_INET {
		if room == nil {
			room = new(AddrBuffer)
		}
		port := binary.BigEndian.Uint16((*[2]byte)(unsafe.Pointer(&four.Port))[:])
		room.ip, room.addr = four.Addr, net.TCPAddr{IP: room.ip[:], Port: int(port)}
		return &room.addr
	}
	var sa unix.Sockaddr
	var err error
	if remote {
		sa, err = unix.Getpeername(int(fd))
	} else {
		sa, err = unix.Getsockname(int(fd))
	}
	if err != nil {
		return nil
	}
	switch sa := sa.(type) {
	case *unix.SockaddrInet6:
		return &net.TCPAddr{IP: sa.Addr[:], Port: sa.Port, Zone: zoneName(sa.ZoneId)}
	case *unix.SockaddrUnix:
		return &net.UnixAddr{Name: sa.Name, Net: network}
	}
	return nil
}

// controlMode returns a function that sets a Unix socket's mode before bind. Bind creates the
// socket file with that mode minus the umask, so unauthorized users cannot connect before the later
// chmod sets the exact mode.
func controlMode(mode fs.FileMode) func(network, address string, raw syscall.RawConn) error {
	return func(_, _ string, raw syscall.RawConn) error {
		var err error
		if e := raw.Control(func(fd uintptr) { err = unix.Fchmod(int(fd), uint32(mode.Perm())) }); e != nil {
			return e
		}
		return err
	}
}

// zoneName returns the name of the network interface with the given IPv6 zone ID, or "".
func zoneName(id uint32) string {
	if id == 0 {
		return ""
	}
	if i, err := net.InterfaceByIndex(int(id)); err == nil {
		return i.Name
	}
	return ""
}
