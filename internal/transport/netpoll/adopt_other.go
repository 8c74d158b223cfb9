//go:build !linux

package netpoll

import "net"

func (l *Loop) sysAdopt(*Listener, *AdoptedConn) (adopted bool, err error) {
	return false, nil
}

// pipe returns both ends of a new in-process connection.
func (l *Loop) pipe() (a, b net.Conn, err error) {
	a, b = net.Pipe()
	return a, b, nil
}
