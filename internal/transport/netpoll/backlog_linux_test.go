package netpoll

import (
	"os"
	"runtime"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// The listen backlog follows net.core.somaxconn, so that operators can raise it for connection
// storms.
func TestBacklogIsAsLongAsTheKernelAllows(t *testing.T) {
	const allowed = 60_000
	runtime.LockOSThread() // never unlocked, so the thread and its namespace end with the test
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Skipf("cannot create a network namespace (needs root): %v", err)
	}
	if err := os.WriteFile("/proc/sys/net/core/somaxconn", []byte(strconv.Itoa(allowed)), 0); err != nil {
		t.Skip(err)
	}
	fd, _, err := listenSocket("tcp4", ":0", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer sysClose(fd)
	info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		t.Fatal(err)
	}
	if info.Sacked != allowed { // for a listening socket, this field holds the backlog
		t.Errorf("the queue takes %d connections, and the kernel allows %d", info.Sacked, allowed)
	}
}
