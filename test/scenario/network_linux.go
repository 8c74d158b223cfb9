package scenario

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Network connects hosts, each of which is a network namespace that disappears with this process.
// The process forwards every packet between two hosts and can delay or drop it. This requires no
// external tool, only permission to create namespaces.
type Network struct {
	hosts []*Host
	wires [][]*wire // indexed by sender, then by receiver
	done  sync.WaitGroup
}

// Link describes the faults that apply to packets in one direction.
type Link struct {
	Loss  float64       // fraction of packets to drop; 1 cuts the link
	Delay time.Duration // delay of forwarded packets; their order is preserved
	Short int           // packets above this size in bytes are dropped; 0 means no limit
}

// Host is a network namespace, which appears to its processes as a separate machine with its own
// loopback interface.
type Host struct {
	Addr netip.Addr
	ns   *os.File
	tun  *os.File // reads return the host's outgoing packets; writes deliver packets to it
}

// wire carries packets from one host to another.
type wire struct {
	link    atomic.Pointer[Link]
	to      *Host
	delayed chan delayedPacket
	loss    *rand.Rand // selects the packets to drop; only the sending host's goroutine uses it
}

type delayedPacket struct {
	due    time.Time
	packet []byte
}

// mtu is large because forwarding costs two system calls per packet.
const mtu = 16 << 10

// NewNetwork creates n hosts with addresses starting at 10.77.0.1. It returns an error if the
// system does not allow network namespaces or TUN devices.
func NewNetwork(n int) (*Network, error) {
	w := &Network{}
	for i := range n {
		h := &Host{Addr: netip.AddrFrom4([4]byte{10, 77, 0, byte(i + 1)})}
		made := make(chan error)
		go func() { // exits after setup, which also ends its thread in the new namespace
			runtime.LockOSThread()
			made <- h.createNamespace()
		}()
		if err := <-made; err != nil {
			return nil, errors.Join(fmt.Errorf("failed to create a network namespace: %w", err), w.Close())
		}
		w.hosts = append(w.hosts, h)
	}
	for i, from := range w.hosts {
		w.wires = append(w.wires, nil)
		for _, to := range w.hosts {
			x := &wire{to: to, delayed: make(chan delayedPacket, 16<<10), loss: rand.New(rand.NewPCG(uint64(i), uint64(len(w.wires[i]))))}
			x.link.Store(&Link{})
			w.wires[i] = append(w.wires[i], x)
			w.done.Go(x.forwardDelayed)
		}
		w.done.Go(func() { from.forwardPackets(w.wires[i]) })
	}
	return w, nil
}

// createNamespace moves the calling thread into a new network namespace and creates the host's
// interfaces there.
func (h *Host) createNamespace() error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	var err error
	if h.ns, err = os.Open("/proc/thread-self/ns/net"); err != nil {
		return err
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("/dev/net/tun: %w", err)
	}
	card, err := unix.NewIfreq("eth0")
	if err != nil {
		return err
	}
	card.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, card); err != nil {
		return errors.Join(fmt.Errorf("failed to create a TUN device: %w", err), unix.Close(fd))
	}
	// Create the os.File only now, because the runtime's poller does not accept the descriptor
	// before TUNSETIFF.
	h.tun = os.NewFile(uintptr(fd), "tun")
	return h.configure()
}

// configure sets up the interfaces in the calling thread's namespace.
func (h *Host) configure() error {
	s, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(s)
	set := func(name string, request uint, value func(*unix.Ifreq) error) {
		r, e := unix.NewIfreq(name)
		if e == nil {
			e = value(r)
		}
		if e == nil {
			e = unix.IoctlIfreq(s, request, r)
		}
		if e != nil {
			err = errors.Join(err, fmt.Errorf("interface %s: %w", name, e))
		}
	}
	address := h.Addr.As4()
	up := func(r *unix.Ifreq) error { r.SetUint16(unix.IFF_UP | unix.IFF_RUNNING); return nil }
	set("eth0", unix.SIOCSIFADDR, func(r *unix.Ifreq) error { return r.SetInet4Addr(address[:]) })
	set("eth0", unix.SIOCSIFNETMASK, func(r *unix.Ifreq) error { return r.SetInet4Addr([]byte{255, 255, 0, 0}) })
	set("eth0", unix.SIOCSIFMTU, func(r *unix.Ifreq) error { r.SetUint32(mtu); return nil })
	set("eth0", unix.SIOCSIFFLAGS, up)
	set("lo", unix.SIOCSIFFLAGS, up)
	return err
}

// Move changes the host's address while its processes keep running. Packets to the old address are
// lost.
func (h *Host) Move() error {
	a := h.Addr.As4()
	a[2]++
	h.Addr = netip.AddrFrom4(a)
	return h.Do(h.configure)
}

// Do calls f on a thread in the host's namespace. Processes and sockets that f creates belong to
// the host.
func (h *Host) Do(f func() error) error {
	runtime.LockOSThread()
	home, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer home.Close()
	if err := unix.Setns(int(h.ns.Fd()), unix.CLONE_NEWNET); err != nil {
		runtime.UnlockOSThread()
		return err
	}
	err = f()
	if back := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); back != nil {
		return errors.Join(err, back) // the thread stays locked, so it exits with the goroutine
	}
	runtime.UnlockOSThread()
	return err
}

// Host returns the host with the zero-based index i.
func (n *Network) Host(i int) *Host { return n.hosts[i] }

// Close shuts down the network. Processes that still run on a host can no longer reach other hosts.
func (n *Network) Close() error {
	var errs []error
	for _, h := range n.hosts {
		errs = append(errs, h.tun.Close(), h.ns.Close())
	}
	n.done.Wait()
	return errors.Join(errs...)
}

// Set configures the link from one host to another, in that direction only.
func (n *Network) Set(from, to int, l Link) { n.wires[from][to].link.Store(&l) }

// All configures all links from and to a host.
func (n *Network) All(host int, l Link) {
	for other := range n.hosts {
		n.Set(host, other, l)
		n.Set(other, host, l)
	}
}

// Split partitions the network. Each host must belong to exactly one part.
func (n *Network) Split(parts ...[]int) {
	for i, part := range parts {
		for j, other := range parts {
			for _, a := range part {
				for _, b := range other {
					if i != j {
						n.Set(a, b, Link{Loss: 1})
					}
				}
			}
		}
	}
}

// Heal removes the faults from all links.
func (n *Network) Heal() {
	for i := range n.hosts {
		n.All(i, Link{})
	}
}

// forwardPackets passes the host's outgoing packets to its wires until the network is closed.
func (h *Host) forwardPackets(wires []*wire) {
	defer func() {
		for _, x := range wires {
			close(x.delayed)
		}
	}()
	b := make([]byte, mtu+64)
	for {
		n, err := h.tun.Read(b)
		if err != nil {
			return
		}
		const header, version4 = 20, 4
		if n < header || b[0]>>4 != version4 {
			continue // ignore the kernel's IPv6 neighbor discovery
		}
		if to := int(b[header-1]) - 1; to >= 0 && to < len(wires) {
			wires[to].forward(b[:n])
		}
	}
}

func (w *wire) forward(packet []byte) {
	l := w.link.Load()
	switch {
	case l.Loss > 0 && w.loss.Float64() < l.Loss, l.Short > 0 && len(packet) > l.Short:
	case l.Delay > 0:
		select {
		case w.delayed <- delayedPacket{time.Now().Add(l.Delay), append([]byte(nil), packet...)}:
		default: // drop the packet, like a router with a full buffer
		}
	default:
		_, _ = w.to.tun.Write(packet) // a failed write is a lost packet
	}
}

func (w *wire) forwardDelayed() {
	for p := range w.delayed {
		time.Sleep(time.Until(p.due))
		_, _ = w.to.tun.Write(p.packet) // a failed write is a lost packet
	}
}
