package access

import (
	"net"
	"net/netip"
	"os"
	"testing"
)

func TestConnectionOwnerLookup(t *testing.T) {
	for _, address := range []string{"127.0.0.1:0", "[::1]:0"} {
		l, err := net.Listen("tcp", address)
		if err != nil {
			t.Logf("%s: %v", address, err) // the machine may not support IPv6
			continue
		}
		defer l.Close()
		c, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		from, to := c.LocalAddr().(*net.TCPAddr).AddrPort(), c.RemoteAddr().(*net.TCPAddr).AddrPort()
		if user, err := ownerOf(from, to); user != os.Geteuid() || err != nil {
			t.Errorf("%s: user %d, %v", address, user, err)
		}
		if _, err := ownerOf(netip.AddrPortFrom(from.Addr(), 1), to); err == nil {
			t.Errorf("%s: somebody has a connection that there is not", address)
		}
	}
}
