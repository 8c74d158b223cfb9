package netpoll

import (
	"fmt"
	"io"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxEvents is the maximum number of events that a loop fetches in one epoll call.
const maxEvents = 256

// Event IDs for sources other than connections. They cannot collide with connection IDs, whose
// upper 32 bits hold a generation from 1 to 1<<31-1.
const (
	wakeEvent      = ^uint64(0)
	listenerEvents = 1 << 63 // plus the index of the listener
	guestEvents    = 3 << 62 // plus the index of a guest loop; see loopSharing
)

// epoll implements pollBackend on Linux.
type epoll struct {
	fd        int32
	event     int32 // eventfd that wakes the loop
	events    [maxEvents]unix.EpollEvent
	found     int
	closed    bool
	file      *os.File // wraps gate to register it with the Go runtime's poller
	raw       syscall.RawConn
	pollFunc  func(uintptr) bool // calls poll; created once to avoid allocations
	pollCalls int                // number of pollFunc calls during the last wait
	busy      bool               // the next poll is likely to find events
	alarm     time.Time          // read deadline of file; zero if none
	gate      int                // epoll set that contains fd; see parking_linux.go
	muted     bool               // gate does not report the events of fd
	timer     *os.File           // timerfd that ends a pause
	rawTimer  syscall.RawConn
	timerFunc func(uintptr) bool // startTimer; created once to avoid allocations
	pauseFor  time.Duration      // argument of startTimer
	// spare is a reserve descriptor. When descriptors run out, the loop closes spare, which frees
	// one descriptor. The loop can then accept a connection and close it, so that the peer does not
	// hang until its own timeout.
	spare int32
}

func newPollBackend(b Backend) (pollBackend, error) {
	if b == BackendPortable {
		return newPortableBackend(), nil
	}
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("epoll_create1: %w", err)
	}
	event, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	e := &epoll{fd: int32(fd), event: int32(event), spare: openSpare()}
	if err := e.registerWithRuntime(); err != nil {
		e.close()
		return nil, err
	}
	if err := e.control(unix.EPOLL_CTL_ADD, e.event, unix.EPOLLIN|unix.EPOLLET, wakeEvent); err != nil {
		e.close()
		return nil, fmt.Errorf("epoll_ctl: %w", err)
	}
	return e, nil
}

// poll fetches ready events without blocking and reports whether there were any.
func (e *epoll) poll() bool {
	n, _, errno := syscall.RawSyscall6(unix.SYS_EPOLL_PWAIT, uintptr(e.fd), uintptr(unsafe.Pointer(&e.events)), maxEvents, 0, 0, 0)
	if errno == 0 {
		e.found = int(n)
	}
	return e.found > 0
}

// wait fetches ready events, and parks the goroutine if there are none. It reports whether it
// slept.
//
// The Go runtime always polls once before it parks the goroutine. wait makes an additional poll of
// its own first, but only if events are likely to be ready. Under light load that poll would
// usually find nothing, and each empty poll has a measurable cost.
func (e *epoll) wait(now time.Time, timeout int64) bool {
	e.found, e.pollCalls = 0, 0
	if (e.busy || timeout == 0) && e.poll() || timeout == 0 {
		e.busy = e.found > 0
		return false
	}
	e.setMuted(false)
	e.setAlarm(now, timeout)
	// The only possible error is an expired deadline.
	err := e.raw.Read(e.pollFunc)
	if err != nil {
		e.alarm = time.Time{}
		e.file.SetReadDeadline(e.alarm)
	}
	slept := e.pollCalls > 1 || err != nil
	e.busy = !slept || e.found >= busyEvents
	return slept
}

// busyEvents is the number of events in one poll at or above which the loop expects more soon.
const busyEvents = 4

// addGuest implements pollBackend. Only the first call for a guest adds the guest's epoll set to e;
// later calls just change the event mask. Adding a set with many sockets is slow, so the function
// New makes the first call while the guest's set is still empty.
func (e *epoll) addGuest(guest pollBackend, index int) error {
	fd, id := guest.(*epoll).fd, guestEvents|uint64(index)
	if e.control(unix.EPOLL_CTL_MOD, fd, unix.EPOLLIN, id) == nil {
		return nil
	}
	return e.control(unix.EPOLL_CTL_ADD, fd, unix.EPOLLIN, id)
}

func (e *epoll) removeGuest(guest pollBackend) {
	// The descriptor is registered, so modifying it cannot fail.
	_ = e.control(unix.EPOLL_CTL_MOD, guest.(*epoll).fd, 0, wakeEvent)
}

// setAlarm sets a deadline for wait. The deadline is timeout milliseconds after the given time. If
// an earlier deadline is already set, setAlarm keeps it, because one extra wakeup is cheaper than
// resetting the deadline for every wait.
func (e *epoll) setAlarm(now time.Time, timeout int64) {
	if timeout < 0 {
		return
	}
	due := now.Add(time.Duration(timeout) * time.Millisecond)
	if e.alarm.IsZero() || e.alarm.After(due) {
		e.alarm = due
		e.file.SetReadDeadline(due)
	}
}

func (e *epoll) dispatch(l *Loop) {
	l.turn.isSaturated = e.found == maxEvents
	for i := range e.found {
		ev := &e.events[i]
		number := uint64(uint32(ev.Fd)) | uint64(uint32(ev.Pad))<<32
		switch {
		case number == wakeEvent: // edge-triggered: the counter need not be read
		case number&guestEvents == guestEvents:
			l.guestReady(int(number &^ guestEvents))
		case number&listenerEvents != 0:
			l.acceptAll(int(number &^ listenerEvents))
		default:
			switch c := l.poller.table.get(ev.Fd, uint16(ev.Pad)); {
			// The connection has closed. If another loop has reused the descriptor, the generation
			// can match by chance, because each loop counts its own generations.
			case c == nil || c.loop != l:
			case ev.Events&(unix.EPOLLRDHUP|unix.EPOLLHUP) == 0 || l.admitBulkWork():
				l.countEvent(ev.Fd)
				l.handleEvents(c, ev.Events)
			default:
				e.postponeHangup(c, ev.Events)
			}
		}
	}
}

// postponeHangup posts a bulk task that handles the events of a connection whose peer has closed.
// It removes the connection from the epoll set until the task runs. Otherwise epoll would keep
// reporting the connection, which could crowd out the events of other connections.
func (e *epoll) postponeHangup(c *Conn, events uint32) {
	l := c.loop
	l.hangups++
	// The descriptor is registered, so removing it cannot fail.
	_ = e.control(unix.EPOLL_CTL_DEL, c.fd, 0, 0)
	l.DoBulk(func(*Turn) {
		if c.fd >= 0 {
			l.handleEvents(c, events)
		}
		if c.fd < 0 {
			return
		}
		c.mu.Lock()
		err := c.register()
		c.mu.Unlock()
		if err != nil {
			l.abort(c, err)
		}
	})
}

// handleEvents handles the epoll events reported for a connection.
func (l *Loop) handleEvents(c *Conn, events uint32) {
	if events&unix.EPOLLOUT != 0 {
		c.drain(&l.turn)
		l.turn.FlushIfFull()
		if c.fd < 0 {
			return
		}
	}
	if events&^unix.EPOLLOUT == 0 {
		return
	}
	switch flags := c.flags.Load(); {
	case flags&flagHeld == 0:
		l.readInput(c)
	case flags&flagPaused == 0: // the loop is about to resume
	case events&(unix.EPOLLHUP|unix.EPOLLERR) != 0 && flags&flagLookAhead == 0:
		l.abortBroken(c)
	case events&unix.EPOLLRDHUP != 0 && flags&(flagHoldClose|flagLookAhead) == 0 && c.hungUp():
		l.abort(c, io.EOF)
	default:
		c.disarmRead()
	}
}

// hungUp reports whether the peer has closed its side and left no data to read, in which case a
// paused connection can be closed right away. It is always false for TLS and WebSocket connections,
// because their closing message still has to be read.
func (c *Conn) hungUp() bool { return c.ext == nil && c.in.Load() == nil && sysEnded(c.fd) }

func (e *epoll) wake() {
	one := uint64(1)
	syscall.RawSyscall(unix.SYS_WRITE, uintptr(e.event), uintptr(unsafe.Pointer(&one)), 8)
}

func (e *epoll) close() {
	if e.closed {
		return
	}
	e.closed = true
	sysClose(e.event)
	e.file.Close()
	e.timer.Close()
	sysClose(e.fd)
	if e.spare > 0 {
		sysClose(e.spare)
	}
}

// control calls epoll_ctl. The number argument is the ID that epoll returns with each event.
func (e *epoll) control(op int, fd int32, events uint32, number uint64) error {
	ev := unix.EpollEvent{Events: events, Fd: int32(uint32(number)), Pad: int32(uint32(number >> 32))}
	_, _, errno := syscall.RawSyscall6(unix.SYS_EPOLL_CTL, uintptr(e.fd), uintptr(op), uintptr(fd), uintptr(unsafe.Pointer(&ev)), 0, 0)
	if errno != 0 {
		return errno
	}
	return nil
}

// interest returns the epoll event mask for a connection with the given flags.
func interest(flags uint32) uint32 {
	var events uint32
	if flags&flagReadDisarmed == 0 {
		events = unix.EPOLLIN | unix.EPOLLRDHUP
	}
	if flags&flagFull != 0 {
		events |= unix.EPOLLOUT
	}
	if events == 0 {
		return unix.EPOLLET // hangups are always reported; edge triggering reports them only once
	}
	return events
}

// eventID returns the ID of the connection's epoll events, made of its descriptor and generation.
func (c *Conn) eventID() uint64 { return uint64(uint32(c.fd)) | uint64(c.gen)<<32 }

// register adds the connection to its loop's epoll set.
func (c *Conn) register() error {
	return c.loop.poll.(*epoll).control(unix.EPOLL_CTL_ADD, c.fd, interest(c.flags.Load()), c.eventID())
}

// sysWatch updates the connection's epoll event mask to match its flags. The caller must hold mu.
func sysWatch(c *Conn) {
	// The error can be ignored: only adding a descriptor can fail for lack of memory, and this call
	// modifies an existing one. If postponeHangup has removed the connection from the epoll set,
	// the call has no effect. That is harmless, because postponeHangup later registers the
	// connection again with its current flags.
	_ = c.loop.poll.(*epoll).control(unix.EPOLL_CTL_MOD, c.fd, interest(c.flags.Load()), c.eventID())
}
