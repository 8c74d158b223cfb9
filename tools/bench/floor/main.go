//go:build linux

// Command floor is a minimal MQTT server that serves as the baseline for docs/benchmarks. It does
// only the work that every broker must do for the same traffic.
//
// It uses one thread and one epoll instance. Its only state is the list of subscribers of each
// exact topic. It copies each PUBLISH unchanged into the output buffer of every subscriber, and
// writes each connection once per event loop turn. It sends acknowledgements but does not track
// them. It has no wildcards, retained messages, sessions, limits or input validation.
//
// It is not a lower bound: a broker that batches more data into each write can use less CPU.
package main

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"

	"golang.org/x/sys/unix"
)

func main() {
	addr := flag.String("listen", "127.0.0.1:1899", "IPv4 address and port to listen on")
	flag.Parse()
	disablePreemption()
	runtime.LockOSThread()
	s, err := newServer(*addr)
	if err != nil {
		fmt.Fprintln(os.Stderr, "floor:", err)
		os.Exit(1)
	}
	debug.SetGCPercent(-1) // buffers only grow, and no other code allocates
	fmt.Println("floor: listening on", *addr)
	if err := s.run(); err != nil {
		fmt.Fprintln(os.Stderr, "floor:", err)
		os.Exit(1)
	}
}

// disablePreemption re-executes the program with asynchronous preemption turned off. Preemption
// signals would interrupt epoll_wait needlessly, because there is only one goroutine.
func disablePreemption() {
	const setting = "GODEBUG=asyncpreemptoff=1"
	if os.Getenv("GODEBUG") == "asyncpreemptoff=1" {
		return
	}
	if exe, err := os.Executable(); err == nil {
		_ = unix.Exec(exe, os.Args, append(os.Environ(), setting))
	}
}

// server holds the state of the event loop.
type server struct {
	epoll    int
	listener int
	conns    []*conn // indexed by file descriptor
	topics   map[string]*subscribers
	dirty    []*conn
	read     []byte
}

// conn is a client connection. Its in buffer holds an incomplete packet, and its out buffer holds
// unwritten bytes.
type conn struct {
	fd      int
	v5      bool
	dirty   bool
	blocked bool // the socket buffer is full; waiting for EPOLLOUT
	in, out []byte
	topics  []string
}

// subscribers holds the subscriptions to one topic. A message goes to every regular subscriber and
// to one member of each shared subscription group, in round-robin order.
type subscribers struct {
	all    []*conn
	groups map[string]*group
}

type group struct {
	members []*conn
	next    int
}

func (s *server) run() error {
	events := make([]unix.EpollEvent, 1024)
	for {
		n, err := epollWait(s.epoll, events)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return err
		}
		for _, e := range events[:n] {
			if int(e.Fd) == s.listener {
				s.accept()
				continue
			}
			c := s.conns[e.Fd]
			if c == nil {
				continue
			}
			if e.Events&unix.EPOLLOUT != 0 {
				s.flush(c)
			}
			if e.Events&^unix.EPOLLOUT != 0 {
				s.receive(c)
			}
		}
		for _, c := range s.dirty {
			c.dirty = false
			if c.fd >= 0 && !c.blocked {
				s.flush(c)
			}
		}
		s.dirty = s.dirty[:0]
	}
}

// receive reads from c once and handles every complete packet.
func (s *server) receive(c *conn) {
	n, err := read(c.fd, s.read)
	if err == unix.EAGAIN || err == unix.EINTR {
		return
	}
	if n <= 0 || err != nil {
		s.close(c)
		return
	}
	b := s.read[:n]
	if len(c.in) > 0 {
		c.in = append(c.in, b...)
		b = c.in
	}
	for len(b) >= 2 {
		head, body := parseHeader(b)
		if head == 0 || head+body > len(b) {
			break
		}
		s.handle(c, b[:head+body], head)
		b = b[head+body:]
	}
	c.in = append(c.in[:0], b...)
}

// parseHeader returns the size of the fixed header and the Remaining Length of the packet at the
// start of b. head is 0 if the header is incomplete.
func parseHeader(b []byte) (head, body int) {
	for i, shift := 1, 0; i < len(b) && i < 5; i, shift = i+1, shift+7 {
		body |= int(b[i]&0x7f) << shift
		if b[i] < 0x80 {
			return i + 1, body
		}
	}
	return 0, 0
}

func (s *server) handle(c *conn, p []byte, head int) {
	body := p[head:]
	switch p[0] >> 4 {
	case 1: // CONNECT
		c.v5 = len(body) > 6 && body[6] == 5
		if c.v5 {
			s.send(c, 0x20, 3, 0, 0, 0)
		} else {
			s.send(c, 0x20, 2, 0, 0)
		}
	case 3: // PUBLISH
		s.publish(c, p, body)
	case 5: // PUBREC
		s.send(c, 0x62, 2, body[0], body[1])
	case 6: // PUBREL
		s.send(c, 0x70, 2, body[0], body[1])
	case 8: // SUBSCRIBE
		s.subscribe(c, body)
	case 10: // UNSUBSCRIBE
		if c.v5 {
			s.send(c, 0xb0, 4, body[0], body[1], 0, 0)
		} else {
			s.send(c, 0xb0, 2, body[0], body[1])
		}
	case 12: // PINGREQ
		s.send(c, 0xd0, 0)
	case 14: // DISCONNECT
		s.close(c)
	}
}

func (s *server) publish(c *conn, p, body []byte) {
	n := int(body[0])<<8 | int(body[1])
	switch qos := p[0] >> 1 & 3; qos {
	case 1:
		s.send(c, 0x40, 2, body[2+n], body[3+n])
	case 2:
		s.send(c, 0x50, 2, body[2+n], body[3+n])
	}
	subs := s.topics[string(body[2:2+n])]
	if subs == nil {
		return
	}
	for _, r := range subs.all {
		s.send(r, p...)
	}
	for _, g := range subs.groups {
		g.next++
		if g.next >= len(g.members) {
			g.next = 0
		}
		s.send(g.members[g.next], p...)
	}
}

// send appends p to the output buffer of c. The buffer is written at the end of the current event
// loop iteration.
func (s *server) send(c *conn, p ...byte) {
	c.out = append(c.out, p...)
	if !c.dirty {
		c.dirty = true
		s.dirty = append(s.dirty, c)
	}
}
