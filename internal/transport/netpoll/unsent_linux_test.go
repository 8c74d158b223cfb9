package netpoll

import (
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

// Unsent bytes in the kernel are ahead of every response, so their number must stay small.
func TestSocketHoldsFewUnsentBytes(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ln, err := net.Listen("tcp4", "127.0.0.1:0") // never reads
	must(err)
	defer ln.Close()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(err)
	defer unix.Close(fd)
	must(unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1))
	must(unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent))
	must(unix.Connect(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: ln.Addr().(*net.TCPAddr).Port}))
	var c Conn
	message := make([]byte, 1000)
	for i := 0; err == nil && i < 100_000; i++ {
		_, err = c.writev(int32(fd), [][]byte{message})
	}
	unsent, err := unix.IoctlGetInt(fd, unix.SIOCOUTQNSD)
	must(err)
	if limit := maxUnsent + recordSize + len(message); unsent == 0 || unsent > limit {
		t.Errorf("the socket holds %d unsent bytes, want 1 to %d", unsent, limit)
	}
}
