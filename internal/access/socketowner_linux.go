package access

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// ownerOf gives the user of the socket of this machine that is bound to the address from and
// connected to the address to. It asks the kernel for just this one (sock_diag(7)), however many
// there are.
func ownerOf(from, to netip.AddrPort) (user int, err error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, unix.Close(fd)) }()
	patience := unix.NsecToTimeval(time.Second.Nanoseconds())
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &patience); err != nil {
		return 0, err
	}
	if err := unix.Sendto(fd, askOwner(from, to), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return 0, err
	}
	answer := make([]byte, 4096)
	n, _, err := unix.Recvfrom(fd, answer, 0)
	if err != nil {
		return 0, err
	}
	return readOwner(answer[:n])
}

// Lengths of struct nlmsghdr, and of what precedes idiag_uid in struct inet_diag_msg.
const (
	netlinkHeader = 16
	beforeUser    = 64
)

// askOwner makes a struct inet_diag_req_v2 behind a struct nlmsghdr, in the order of bytes of the
// machine but for ports and addresses.
func askOwner(from, to netip.AddrPort) []byte {
	family, a, b := byte(unix.AF_INET), from.Addr().Unmap().AsSlice(), to.Addr().Unmap().AsSlice()
	if len(a) == 16 {
		family = unix.AF_INET6
	}
	order := binary.NativeEndian
	m := make([]byte, netlinkHeader, 72)
	order.PutUint16(m[4:], unix.SOCK_DIAG_BY_FAMILY)
	order.PutUint16(m[6:], unix.NLM_F_REQUEST)
	m = append(m, family, unix.IPPROTO_TCP, 0, 0)
	m = order.AppendUint32(m, 1<<1) // established
	m = binary.BigEndian.AppendUint16(m, from.Port())
	m = binary.BigEndian.AppendUint16(m, to.Port())
	m = append(append(m, a...), make([]byte, 16-len(a))...)
	m = append(append(m, b...), make([]byte, 16-len(b))...)
	m = append(m, 0, 0, 0, 0)                                     // any interface
	m = append(m, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF) // INET_DIAG_NOCOOKIE
	order.PutUint32(m, uint32(len(m)))
	return m
}

// readOwner reads the answer: a struct inet_diag_msg, or a struct nlmsgerr.
func readOwner(b []byte) (user int, err error) {
	order := binary.NativeEndian
	switch {
	case len(b) >= netlinkHeader+4 && order.Uint16(b[4:]) == unix.NLMSG_ERROR:
		return 0, unix.Errno(-int32(order.Uint32(b[netlinkHeader:])))
	case len(b) < netlinkHeader+beforeUser+8 || order.Uint16(b[4:]) != unix.SOCK_DIAG_BY_FAMILY:
		return 0, errors.New("an answer of the kernel that is none")
	}
	if order.Uint32(b[netlinkHeader+beforeUser+4:]) == 0 { // idiag_inode: no process has it
		return 0, errLeft
	}
	return int(order.Uint32(b[netlinkHeader+beforeUser:])), nil
}
