package netpoll

import (
	"fmt"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A loop sleeps by parking its goroutine in the Go runtime's poller, on one of two descriptors:
//
//   - The gate is a second epoll set, whose only member is the loop's own epoll set. The runtime
//     wakes a thread for each event of a descriptor registered with it, even if no goroutine waits
//     for that descriptor. The loop therefore registers the gate instead of its own set. It can
//     then mute the gate while it pauses for Options.CoalesceInterval, so that socket events wake
//     no thread.
//   - The timer is a timerfd that ends a pause. It is needed because the runtime's own timers round
//     short sleeps up to a millisecond.
//
// When one epoll set is added to another, the kernel visits all sockets in the added set, which
// takes milliseconds for a few thousand. A set is therefore added only while it is empty.
// Afterwards only its event mask changes.

// registerWithRuntime creates the gate and the timer and registers them with the runtime's poller.
func (e *epoll) registerWithRuntime() error {
	e.pollFunc = func(uintptr) bool {
		e.pollCalls++
		return e.poll()
	}
	e.timerFunc = e.startTimer
	timer, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC)
	if err == nil {
		e.timer, e.rawTimer, err = wrapDescriptor(timer)
	}
	if err != nil {
		return fmt.Errorf("timerfd: %w", err)
	}
	e.gate, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err == nil {
		e.file, e.raw, err = wrapDescriptor(e.gate)
	}
	if err == nil {
		err = unix.EpollCtl(e.gate, unix.EPOLL_CTL_ADD, int(e.fd), &unix.EpollEvent{Events: unix.EPOLLIN})
	}
	if err != nil {
		return fmt.Errorf("epoll: %w", err)
	}
	return nil
}

// wrapDescriptor takes ownership of fd and registers it with the runtime's poller.
func wrapDescriptor(fd int) (*os.File, syscall.RawConn, error) {
	// The runtime polls only non-blocking descriptors.
	if err := unix.SetNonblock(fd, true); err != nil {
		unix.Close(fd)
		return nil, nil, err
	}
	file := os.NewFile(uintptr(fd), "netpoll")
	raw, err := file.SyscallConn()
	return file, raw, err
}

// setMuted sets whether the gate hides the loop's events from the runtime.
func (e *epoll) setMuted(muted bool) {
	if e.muted == muted {
		return
	}
	e.muted = muted
	var ev unix.EpollEvent
	if !muted {
		ev.Events = unix.EPOLLIN
	}
	// The loop's epoll set is already a member of the gate, so changing its event mask cannot fail.
	_ = unix.EpollCtl(e.gate, unix.EPOLL_CTL_MOD, int(e.fd), &ev)
}

func (e *epoll) pause(d time.Duration) {
	e.setMuted(true)
	e.pauseFor = d
	if d > 0 {
		_ = e.rawTimer.Read(e.timerFunc) // cannot fail: the file is open and has no deadline
	}
}

// startTimer is the callback that pause passes to RawConn.Read. The first call starts the timer.
// The second call, made when the timer expires, ends the pause. The timer's expiration counter is
// never read, because starting the timer resets it.
func (e *epoll) startTimer(fd uintptr) (done bool) {
	if e.pauseFor == 0 {
		return true
	}
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(e.pauseFor))}
	e.pauseFor = 0
	_, _, errno := syscall.RawSyscall6(unix.SYS_TIMERFD_SETTIME, fd, 0, uintptr(unsafe.Pointer(&spec)), 0, 0, 0)
	return errno != 0
}
