package wire

import (
	"net"
	"testing"
)

// FreeAddress gives a loopback address that nobody listens at, and that the system gives to nobody
// else until the test ends: a program may listen there much later, and again after a restart. A
// connection that was accepted there holds the port; it keeps out no listener with SO_REUSEADDR.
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
