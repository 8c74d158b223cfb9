package mesh

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"
)

// Network replaces TCP as the transport between nodes, for example in a simulation. With a custom
// Network, ordinary goroutines send the heartbeats, so that a fake clock controls them too.
type Network interface {
	Listen(network, address string) (net.Listener, error)
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// TCPProgressReporter is implemented by simulated connections to emulate the kernel's TCP
// statistics and timeout; see tcpProgress and setTCPTimeout.
type TCPProgressReporter interface {
	Progress() (arrived uint64, more bool)
	GiveUpAfter(d time.Duration)
}

// tcpNetwork is the Network backed by the operating system.
type tcpNetwork struct{ net.Dialer }

func (*tcpNetwork) Listen(network, address string) (net.Listener, error) {
	return net.Listen(network, address)
}

// networkOrDefault returns n, or the operating system's network if n is nil.
func networkOrDefault(n Network) Network {
	if n == nil {
		return new(tcpNetwork)
	}
	return n
}

// syscallConn returns access to a socket's file descriptor, or errors.ErrUnsupported if it has
// none.
func syscallConn(s *rawSocket) (syscall.RawConn, error) {
	if c, ok := s.Conn.(syscall.Conn); ok {
		return c.SyscallConn()
	}
	return nil, errors.ErrUnsupported
}
