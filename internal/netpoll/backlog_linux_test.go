package netpoll

import (
	"os"
	"runtime"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// Whoever raises net.core.somaxconn for storms of connects gets a queue of that length.
func TestBacklogIsAsLongAsTheKernelAllows(t *testing.T) {
	const allowed = 60_000
	runtime.LockOSThread() // for good: the thread ends with the test, and its namespace with it
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Skipf("no network namespace: %v", err)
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
	if info.Sacked != allowed { // of a listening socket, this field is the backlog
		t.Errorf("the queue takes %d connections, and the kernel allows %d", info.Sacked, allowed)
	}
}
