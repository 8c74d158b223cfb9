package bench

import (
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// The Go runtime sends SIGURG to preempt goroutines, also during a TLS handshake.
func TestBlockingReadSurvivesSignals(t *testing.T) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fds[0])
	defer unix.Close(fds[1])
	setBlocking(int32(fds[0]), true, time.Minute)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	thread, written := unix.Gettid(), make(chan error)
	go func() { // exits after the write
		for range 20 {
			_ = unix.Tgkill(unix.Getpid(), thread, unix.SIGURG)
			time.Sleep(time.Millisecond)
		}
		_, err := unix.Write(fds[1], []byte{1})
		written <- err
	}()
	if n, err := blockingRead(int32(fds[0]), make([]byte, 1)); n != 1 || err != nil {
		t.Errorf("read %d bytes, %v", n, err)
	}
	if err := <-written; err != nil {
		t.Error(err)
	}
}
