package cluster

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"
)

// Network is what nodes reach each other over, where that is not TCP: a simulation has one of its
// own. Then beats go out by goroutines alone, so that a clock of tests counts for them too.
type Network interface {
	Listen(network, address string) (net.Listener, error)
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// TCPProgressReporter is a connection of a simulated network that reports what the kernel would
// report of TCP: see progressOf and giveUpAfter.
type TCPProgressReporter interface {
	Progress() (arrived uint64, more bool)
	GiveUpAfter(d time.Duration)
}

// tcpNetwork is the network of the system.
type tcpNetwork struct{ net.Dialer }

func (*tcpNetwork) Listen(network, address string) (net.Listener, error) {
	return net.Listen(network, address)
}

// networkOf gives the one that is meant: nil is that of the system.
func networkOf(n Network) Network {
	if n == nil {
		return new(tcpNetwork)
	}
	return n
}

// rawOf gives the descriptor of a connection, if it has one.
func rawOf(s *rawSocket) (syscall.RawConn, error) {
	if c, ok := s.Conn.(syscall.Conn); ok {
		return c.SyscallConn()
	}
	return nil, errors.ErrUnsupported
}
