package wire

import (
	"net"
	"testing"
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
	defer l.Close()
	for _, end := range []func() (net.Conn, error){func() (net.Conn, error) { return net.Dial("tcp", l.Addr().String()) }, l.Accept} {
		c, err := end()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
	}
	return l.Addr().String()
}
