package wire

import (
	"net"
	"testing"
	"time"
)

// FreeAddress returns an unused loopback address and reserves its port until the test ends. A
// process can therefore listen on the address later, and again after a restart. The port is
// reserved by keeping an accepted connection open on it. That connection does not block a listener
// that sets SO_REUSEADDR.
func FreeAddress(t testing.TB) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer closeListener(l)
	for _, end := range []func() (net.Conn, error){func() (net.Conn, error) { return net.Dial("tcp", l.Addr().String()) }, l.Accept} {
		c, err := end()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
	}
	return l.Addr().String()
}

// closeListener closes l, and waits until its port refuses connections. A process that another test
// is starting holds a copy of the socket until its exec. That copy would accept a connection that
// is meant for the next server, and then reset it.
func closeListener(l net.Listener) {
	l.Close()
	for range 1000 {
		c, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			return
		}
		c.Close()
		time.Sleep(10 * time.Millisecond)
	}
}
