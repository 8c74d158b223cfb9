package access

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// ownerOf returns the UID of the local socket with the given source and destination addresses. It
// looks up that single socket with sock_diag(7), so its cost does not depend on the number of
// sockets.
func ownerOf(from, to netip.AddrPort) (user int, err error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, unix.Close(fd)) }()
	timeout := unix.NsecToTimeval(time.Second.Nanoseconds())
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout); err != nil {
		return 0, err
	}
	if err := unix.Sendto(fd, encodeDiagRequest(from, to), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return 0, err
	}
	answer := make([]byte, 4096)
	n, _, err := unix.Recvfrom(fd, answer, 0)
	if err != nil {
		return 0, err
	}
	return parseDiagResponse(answer[:n])
}

// The size of struct nlmsghdr, and the offset of idiag_uid in struct inet_diag_msg.
const (
	netlinkHeader = 16
	uidOffset     = 64
)

// encodeDiagRequest encodes a struct nlmsghdr followed by a struct inet_diag_req_v2. Ports and
// addresses are in network byte order, and all other fields are in native byte order.
func encodeDiagRequest(from, to netip.AddrPort) []byte {
	family, a, b := byte(unix.AF_INET), from.Addr().Unmap().AsSlice(), to.Addr().Unmap().AsSlice()
	if len(a) == 16 {
		family = unix.AF_INET6
	}
	order := binary.NativeEndian
	m := make([]byte, netlinkHeader, 72)
	order.PutUint16(m[4:], unix.SOCK_DIAG_BY_FAMILY)
	order.PutUint16(m[6:], unix.NLM_F_REQUEST)
	m = append(m, family, unix.IPPROTO_TCP, 0, 0)
	m = order.AppendUint32(m, 1<<1) // state mask: TCP_ESTABLISHED
	m = binary.BigEndian.AppendUint16(m, from.Port())
	m = binary.BigEndian.AppendUint16(m, to.Port())
	m = append(append(m, a...), make([]byte, 16-len(a))...)
	m = append(append(m, b...), make([]byte, 16-len(b))...)
	m = append(m, 0, 0, 0, 0)                                     // any interface
	m = append(m, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF) // INET_DIAG_NOCOOKIE
	order.PutUint32(m, uint32(len(m)))
	return m
}

// parseDiagResponse returns the UID from a struct inet_diag_msg, or the error from a struct
// nlmsgerr.
func parseDiagResponse(b []byte) (user int, err error) {
	order := binary.NativeEndian
	switch {
	case len(b) >= netlinkHeader+4 && order.Uint16(b[4:]) == unix.NLMSG_ERROR:
		return 0, unix.Errno(-int32(order.Uint32(b[netlinkHeader:])))
	case len(b) < netlinkHeader+uidOffset+8 || order.Uint16(b[4:]) != unix.SOCK_DIAG_BY_FAMILY:
		return 0, errors.New("malformed sock_diag response from the kernel")
	}
	// idiag_inode is 0: no process has the socket open.
	if order.Uint32(b[netlinkHeader+uidOffset+4:]) == 0 {
		return 0, errNoOwner
	}
	return int(order.Uint32(b[netlinkHeader+uidOffset:])), nil
}
