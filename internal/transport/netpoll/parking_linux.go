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
//   - The gate is an epoll set that contains only the loop's own set. The runtime wakes a thread
//     for each event of a registered descriptor, even if no goroutine waits for it. The gate lets
//     the loop mute these events during pauses.
//   - The timer ends a pause. The runtime's own timers round short sleeps up to a millisecond.
//
// When one epoll set is added to another, the kernel visits all of its sockets, which takes
// milliseconds for a few thousand. Sets are therefore nested only while they are empty. Afterwards
// only their event masks change.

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
	if e.gate, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err == nil {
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
	// The descriptor is registered, so modifying it cannot fail.
	_ = unix.EpollCtl(e.gate, unix.EPOLL_CTL_MOD, int(e.fd), &ev)
}

func (e *epoll) pause(d time.Duration) {
	e.setMuted(true)
	if e.pauseFor = d; d > 0 {
		_ = e.rawTimer.Read(e.timerFunc) // cannot fail: the file is open and has no deadline
	}
}

// startTimer is the callback of RawConn.Read for a pause. The first call starts the timer, and the
// second ends the pause. Starting a timer resets its counter, which therefore need not be read.
func (e *epoll) startTimer(fd uintptr) (done bool) {
	if e.pauseFor == 0 {
		return true
	}
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(e.pauseFor))}
	e.pauseFor = 0
	_, _, errno := syscall.RawSyscall6(unix.SYS_TIMERFD_SETTIME, fd, 0, uintptr(unsafe.Pointer(&spec)), 0, 0, 0)
	return errno != 0
}
