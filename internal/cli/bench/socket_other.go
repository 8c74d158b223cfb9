//go:build !linux

package bench

import (
	"errors"
	"net/netip"
	"syscall"
	"time"
)

// The event loop requires epoll, which only Linux has. On other systems, the stubs in this file are
// used instead. newPoller is called before the other stubs and returns a descriptive error.

const (
	readable = 1
	writable = 2
	pollMax  = 10 * time.Millisecond

	wouldBlock  = syscall.EAGAIN
	interrupted = syscall.EINTR
	inProgress  = syscall.EINPROGRESS
)

type errno = syscall.Errno

type pollEvent struct {
	client uint32
	in     bool
	out    bool
}

const wakeup = ^uint32(0)

type poller struct{}

func newPoller() (*poller, error) {
	return nil, errors.New("load generation is only supported on Linux")
}

func (*poller) close()                               {}
func (*poller) add(int32, uint32, uint32) errno      { return syscall.ENOSYS }
func (*poller) modify(int32, uint32, uint32) errno   { return syscall.ENOSYS }
func (*poller) wait(time.Duration) int               { return 0 }
func (*poller) event(int) pollEvent                  { return pollEvent{} }
func dial(netip.Addr, netip.AddrPort) (int32, errno) { return -1, syscall.ENOSYS }
func connectError(int32) errno                       { return syscall.ENOSYS }
func closeSocket(int32, bool)                        {}
func sysRead(int32, []byte) (int, errno)             { return -1, syscall.ENOSYS }
func sysWrite(int32, []byte) (int, errno)            { return -1, syscall.ENOSYS }
func delayAcks(int32)                                {}
func setBlocking(int32, bool, time.Duration)         {}
func blockingRead(int32, []byte) (int, error)        { return 0, syscall.ENOSYS }
func blockingWrite(int32, []byte) (int, error)       { return 0, syscall.ENOSYS }
func (*poller) wake()                                {}
func (*poller) clearWakeup()                         {}
func (*poller) remove(int32)                         {}
func monotonic() int64                               { return time.Now().UnixNano() }
func DescriptorLimit() int                           { return 1024 }

func processCPU(int) (time.Duration, error) {
	return 0, errors.New("measuring process CPU time is only supported on Linux")
}
