//go:build !linux

package netpoll

import (
	"errors"
	"io/fs"
	"net"
	"syscall"
)

// There is only the portable back end here: no connection has a descriptor, so of the functions
// below only newPollBackend and controlMode are ever called.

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

// controlMode has no way to set the mode before bind; the chmod after it does alone.
func controlMode(fs.FileMode) func(network, address string, raw syscall.RawConn) error { return nil }

func sysRead(int32, []byte) (int, error)                 { return 0, errors.ErrUnsupported }
func sysWrite(int32, []byte) (int, error)                { return 0, errors.ErrUnsupported }
func sysWritev(int32, [][]byte) (int, error)             { return 0, errors.ErrUnsupported }
func sysAddress(int32, bool, string, *AddrRoom) net.Addr { return nil }
func sysWatch(*Conn)                                     {}
func sysShut(int32)                                      {}
func sysClose(int32)                                     {}
