//go:build !linux

package netpoll

import (
	"errors"
	"io/fs"
	"net"
	"syscall"
)

// Systems other than Linux have only the portable back end, which does not use raw descriptors. Of
// the functions below, only newPollBackend and controlMode are normally called.

const (
	defaultBackend = BackendPortable
	maxGather      = 64
)

var errAgain = errors.New("netpoll: would block")

func newPollBackend(b Backend) (pollBackend, error) {
	if b != BackendPortable {
		return nil, errors.ErrUnsupported
	}
	return newPortableBackend(), nil
}

func (p *Poller) listenEpoll(*Listener) error { return errors.ErrUnsupported }

func (ln *Listener) closeEpoll() {}

// controlMode returns nil, because the mode cannot be set before bind on this system. The chmod
// after bind sets it.
func controlMode(fs.FileMode) func(network, address string, raw syscall.RawConn) error { return nil }

func sysRead(int32, []byte) (int, error)                   { return 0, errors.ErrUnsupported }
func sysWrite(int32, []byte, bool) (int, error)            { return 0, errors.ErrUnsupported }
func sysWritev(int32, [][]byte, bool) (int, error)         { return 0, errors.ErrUnsupported }
func sysAddress(int32, bool, string, *AddrBuffer) net.Addr { return nil }
func sysWatch(*Conn)                                       {}
func sysShut(int32)                                        {}
func sysClose(int32)                                       {}
