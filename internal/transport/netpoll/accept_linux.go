package netpoll

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxAccepts is the maximum number of connections that a loop accepts from one listener before
	// it handles other events.
	maxAccepts = 64
	// listenBacklog is the backlog passed to listen(2). The kernel caps it at net.core.somaxconn,
	// so that setting decides how many connections can queue while a loop is busy.
	listenBacklog = math.MaxInt32
)

// listenEpoll opens the listener's sockets and registers each with the epoll set of its loop.
func (p *Poller) listenEpoll(ln *Listener) error {
	if err := ln.bind(); err != nil {
		return err
	}
	p.addListener(ln)
	for i, fd := range ln.sockets {
		if err := p.loops.all[i].poll.(*epoll).control(unix.EPOLL_CTL_ADD, fd, unix.EPOLLIN, listenerEvents|uint64(ln.index)); err != nil {
			ln.Close()
			return fmt.Errorf("epoll_ctl: %w", err)
		}
	}
	return nil
}

// bind opens one SO_REUSEPORT socket per loop, so that the kernel distributes connections among the
// loops. Unix sockets do not support this and get a single socket.
func (l *Listener) bind() error {
	if l.cfg.Network == "unix" {
		if err := removeStale(l.cfg.Address); err != nil {
			return err
		}
		fd, addr, err := listenSocket("unix", l.cfg.Address, controlMode(l.cfg.UnixMode))
		if err != nil {
			return err
		}
		l.sockets, l.addr = []int32{fd}, addr
		return os.Chmod(l.cfg.Address, l.cfg.UnixMode)
	}
	// Bind the first socket without SO_REUSEPORT, so that binding fails if the address is in use.
	// With the option, a second process of the same user could silently share the address. Then set
	// the option on the open socket, so that the other loops' sockets can bind too. Closing the
	// first socket and reopening it with the option would reset clients that have already
	// connected.
	address, control := l.cfg.Address, (func(string, string, syscall.RawConn) error)(nil)
	for i := range l.poller.loops.all {
		fd, addr, err := listenSocket(l.cfg.Network, address, control)
		if err == nil {
			l.sockets = append(l.sockets, fd)
			if i == 0 {
				l.addr, address, control = addr, addr.String(), controlReuse
				err = os.NewSyscallError("setsockopt", unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1))
			}
		}
		if err != nil {
			for _, fd := range l.sockets {
				sysClose(fd)
			}
			return err
		}
	}
	return nil
}

// controlReuse sets SO_REUSEPORT before a socket is bound.
func controlReuse(_, _ string, raw syscall.RawConn) error {
	var err error
	if e := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) }); e != nil {
		return e
	}
	return err
}

// listenSocket opens one listening socket and returns its descriptor and address. It uses the
// standard library to resolve names and zones and to choose between IPv4 and IPv6. The descriptor
// is a duplicate, because the original stays registered with the Go runtime's poller.
func listenSocket(network, address string, control func(network, address string, raw syscall.RawConn) error) (int32, net.Addr, error) {
	lc := net.ListenConfig{Control: control}
	lc.SetMultipathTCP(false)
	std, err := lc.Listen(context.Background(), network, address)
	if err != nil {
		return -1, nil, err
	}
	defer std.Close()
	var file *os.File
	switch std := std.(type) {
	case *net.TCPListener:
		file, err = std.File()
	case *net.UnixListener:
		std.SetUnlinkOnClose(false)
		file, err = std.File()
	default:
		return -1, nil, fmt.Errorf("unsupported network %s", network)
	}
	if err != nil {
		return -1, nil, err
	}
	defer file.Close()
	fd, err := unix.FcntlInt(file.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return -1, nil, err
	}
	if err := prepareSocket(fd, network); err != nil {
		sysClose(int32(fd))
		return -1, nil, err
	}
	return int32(fd), std.Addr(), nil
}

// prepareSocket makes a listening socket non-blocking, sets TCP_NODELAY and TCP_NOTSENT_LOWAT
// (which accepted connections inherit) and sets the listen backlog.
func prepareSocket(fd int, network string) error {
	if err := unix.SetNonblock(fd, true); err != nil {
		return err
	}
	if network != "unix" {
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1); err != nil {
			return err
		}
		// Some sandboxes lack the option. Responses then wait behind the socket's whole buffer.
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent)
	}
	return unix.Listen(fd, listenBacklog)
}

// closeEpoll closes the listening sockets. Each loop closes its own socket, so that the close
// cannot race with an accept.
func (l *Listener) closeEpoll() {
	for i := range l.sockets {
		closeSocket := func(*Turn) {
			sysClose(l.sockets[i])
			l.sockets[i] = -1
		}
		if !l.poller.loops.all[i].Do(closeSocket) {
			sysClose(l.sockets[i]) // the loop has already stopped
		}
	}
	if l.cfg.Network == "unix" {
		// Ignore errors: another process may have removed or replaced the socket file.
		_ = os.Remove(l.cfg.Address)
	}
}

// acceptAll accepts up to maxAccepts pending connections from the listener with the given index.
func (l *Loop) acceptAll(index int) {
	ln := (*l.poller.listeners.all.Load())[index]
	for range maxAccepts {
		fd := ln.sockets[l.index]
		if fd < 0 || ln.closed.Load() {
			return
		}
		if ln.cfg.Pace != nil {
			if d := ln.cfg.Pace(time.Now()); d > 0 {
				l.pauseAccept(ln, d)
				return
			}
		}
		conn, err := sysAccept(fd)
		switch {
		case err == nil:
			l.admitAndAssign(ln, conn)
		case err == errAgain:
			return
		case errors.Is(err, unix.EMFILE), errors.Is(err, unix.ENFILE), errors.Is(err, unix.ENOBUFS), errors.Is(err, unix.ENOMEM):
			l.handleExhaustion(ln, err)
			return
		default: // the connection failed before it was accepted
		}
	}
}

// handleExhaustion handles an accept that failed because descriptors or memory ran out. It frees
// the reserve descriptor (see epoll.spare) to accept one connection and close it, so that this
// client does not hang. It then pauses the listener.
func (l *Loop) handleExhaustion(ln *Listener, err error) {
	ln.logExhaustion(err)
	e := l.poll.(*epoll)
	if e.spare > 0 {
		sysClose(e.spare)
		if fd, err := sysAccept(ln.sockets[l.index]); err == nil {
			ln.refused[OutOfFiles].Add(1)
			sysClose(fd)
		}
	}
	e.spare = openSpare()
	l.pauseAccept(ln, emfilePause)
}

// openSpare opens the reserve descriptor that is used when descriptors run out. It returns 0 on
// failure.
func openSpare() int32 {
	fd, err := unix.Open("/dev/null", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0
	}
	return int32(fd)
}

// pauseAccept stops this loop from accepting connections on ln for the duration d.
func (l *Loop) pauseAccept(ln *Listener, d time.Duration) {
	e := l.poll.(*epoll)
	if e.control(unix.EPOLL_CTL_DEL, ln.sockets[l.index], 0, 0) != nil {
		return
	}
	c := &Conn{loop: l, fd: -1}
	c.handler = &listenerRetry{ln: ln}
	l.wheel.set(c, d)
}

// listenerRetry is an alarm handler that resumes accepting on a listener after pauseAccept.
type listenerRetry struct {
	Handler
	ln *Listener
}

func (r *listenerRetry) Alarm(t *Turn) {
	l := t.loop
	if fd := r.ln.sockets[l.index]; fd >= 0 {
		// Registering the socket can fail if the kernel is out of memory. Retry later, or the
		// socket would never accept again.
		if l.poll.(*epoll).control(unix.EPOLL_CTL_ADD, fd, unix.EPOLLIN, listenerEvents|uint64(r.ln.index)) != nil {
			l.pauseAccept(r.ln, time.Second)
		}
	}
}

// admitAndAssign checks the connection limits for an accepted connection and assigns it to a loop.
// It chooses this loop unless another has significantly fewer connections.
func (l *Loop) admitAndAssign(ln *Listener, fd int32) {
	why, ok := ln.admit(int(fd))
	if !ok && l.evictSilent(sysAddress(fd, true, ln.cfg.Network, nil)) {
		fd = moveToLowestFD(fd)
		why, ok = ln.admit(int(fd))
	}
	if !ok {
		ln.recordNotAdmitted(why)
		sysClose(fd)
		return
	}
	least := l
	for _, other := range l.poller.loops.all {
		if other.conns.Load() < least.conns.Load() {
			least = other
		}
	}
	mine, theirs := l.conns.Load(), least.conns.Load()
	if mine-theirs <= maxImbalance+theirs/16 {
		l.adopt(ln, fd, nil)
		return
	}
	least.conns.Add(1)
	if !least.Post(&connHandover{ln, fd, nil}) {
		least.conns.Add(-1)
		ln.releaseSlot()
		sysClose(fd)
	}
}

// moveToLowestFD moves fd to the lowest free descriptor number and returns that number, or fd on
// failure. High numbers are reserved for files; see Options.MaxDescriptor.
func moveToLowestFD(fd int32) int32 {
	if low, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0); err == nil {
		sysClose(fd)
		return int32(low)
	}
	return fd
}

// maxImbalance controls when the loop that accepted a connection passes it to the least loaded
// loop. If the least loaded loop has n connections, this happens when the accepting loop has more
// than n + n/16 + maxImbalance. This balancing is needed because the kernel distributes connections
// at random, which gives an even result only for many connections.
const maxImbalance = 4

// connHandover is a task that passes a descriptor to a loop. The sender has already added the
// connection to that loop's count.
type connHandover struct {
	ln      *Listener
	fd      int32
	adopted *AdoptedConn // nil if a Listener accepted the connection
}

func (h *connHandover) RunTask(t *Turn) {
	t.loop.conns.Add(-1)
	t.loop.adopt(h.ln, h.fd, h.adopted)
}

// adopt creates a Conn for fd on this loop and registers it with epoll. The argument a is nil if a
// Listener accepted the connection.
func (l *Loop) adopt(ln *Listener, fd int32, a *AdoptedConn) {
	l.gens = max(1, l.gens+1)
	c := &Conn{loop: l, fd: fd, gen: l.gens}
	c.flags.Store(uint32(ln.index) << listenerShift)
	if !l.poller.table.set(c) {
		sysClose(fd)
		ln.releaseSlot()
		return
	}
	l.conns.Add(1)
	l.wheel.set(c, ln.connectTimeout())
	if a == nil {
		l.trackSilent(c)
	}
	l.initHandler(c, a)
	if c.handler == nil {
		l.release(c)
		return
	}
	if err := c.register(); err != nil {
		l.abort(c, fmt.Errorf("netpoll: epoll_ctl: %w", err))
	}
}
