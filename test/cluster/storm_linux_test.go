package cluster

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

var stormSessions = flag.Int("sessions", 2000, "number of sessions that reconnect at once in TestStorm")

const (
	// stormClients is the total number of concurrent connections in a storm.
	stormClients = 512
	// stormTopics is the number of topics that the sessions share.
	stormTopics = 100
	// stormPause is the delay before a client retries.
	stormPause = 20 * time.Millisecond
)

// crowd is a set of clients with durable sessions that are mostly offline. They share the machine
// with the nodes, so one thread drives them all with as few system calls as possible.
type crowd struct {
	c *nodes
	// talk returns a client's response to a packet, and whether the client then disconnects.
	talk  func(id int, h mqtt.Header, body []byte) (answer []byte, leaves bool, err error)
	poll  int
	there []visitor
	free  []int // unused indexes in the there slice
	again []late
}

// visitor is a connected client.
type visitor struct {
	id, fd int
	in     []byte
}

// late is a client that is scheduled to retry.
type late struct {
	id int
	at time.Time
}

// visit makes n clients connect, exchange packets and disconnect. It returns their sorted
// completion times and the number of failed attempts.
func (no *nodes) visit(n int, talk func(id int, h mqtt.Header, body []byte) ([]byte, bool, error)) (done []time.Duration, failed int) {
	no.t.Helper()
	poll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		no.t.Fatal(err)
	}
	w := &crowd{c: no, talk: talk, poll: poll, there: make([]visitor, min(n, stormClients))}
	defer unix.Close(poll)
	for i := range w.there {
		w.free = append(w.free, i)
	}
	began, events := time.Now(), make([]unix.EpollEvent, stormClients)
	for next := 0; len(done) < n; {
		for now := time.Now(); len(w.free) > 0 && len(w.again) > 0 && now.After(w.again[0].at); w.again = w.again[1:] {
			w.connect(w.again[0].id)
		}
		for ; len(w.free) > 0 && next < n; next++ {
			w.connect(next)
		}
		ready, err := unix.EpollWait(poll, events, int(stormPause.Milliseconds()))
		if err != nil && err != unix.EINTR {
			no.t.Fatal(err)
		}
		for _, e := range events[:max(ready, 0)] {
			switch leaves, err := w.read(&w.there[e.Fd]); {
			case errors.Is(err, errSessionLost):
				no.t.Fatalf("session %d: %v", w.there[e.Fd].id, err)
			case err != nil:
				failed++
				w.retry(w.there[e.Fd].id)
				w.leave(int(e.Fd))
			case leaves:
				done = append(done, time.Since(began))
				w.leave(int(e.Fd))
			}
		}
		if time.Since(began) > 2*testTimeout {
			no.t.Fatalf("%d of %d sessions are not back", n-len(done), n)
		}
	}
	return done, failed
}

// connect connects a client to a node and sends its CONNECT.
func (c *crowd) connect(id int) {
	place := c.free[len(c.free)-1]
	v := &c.there[place]
	p := mqtt.Connect{Version: mqtt.V5, ClientID: strconv.AppendInt([]byte("sleeper-"), int64(id), 10)}
	p.Properties.Has, p.Properties.SessionExpiry = p.Properties.Has.With(mqtt.PropSessionExpiry), 3600
	fd, err := dial(c.c.addr(id))
	if err == nil {
		_, err = unix.Write(fd, p.Append(nil, mqtt.V5))
	}
	if err == nil {
		err = unix.EpollCtl(c.poll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(place)})
	}
	if err != nil {
		if fd >= 0 {
			_ = unix.Close(fd)
		}
		c.retry(id)
		return
	}
	c.free = c.free[:len(c.free)-1]
	v.id, v.fd, v.in = id, fd, v.in[:0]
}

// dial connects to a local address, which completes immediately.
func dial(address string) (fd int, err error) {
	a, err := netip.ParseAddrPort(address)
	if err != nil {
		return -1, err
	}
	if fd, err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0); err != nil {
		return -1, err
	}
	return fd, unix.Connect(fd, &unix.SockaddrInet4{Port: int(a.Port()), Addr: a.Addr().As4()})
}

func (c *crowd) retry(id int) { c.again = append(c.again, late{id, time.Now().Add(stormPause)}) }

func (c *crowd) leave(place int) {
	_ = unix.Close(c.there[place].fd)
	c.free = append(c.free, place)
}

// read reads a client's pending packets and responds to them.
func (c *crowd) read(v *visitor) (leaves bool, err error) {
	v.in = slices.Grow(v.in, 512)
	n, err := unix.Read(v.fd, v.in[len(v.in):cap(v.in)])
	if n <= 0 {
		return false, errors.Join(err, io.EOF)
	}
	v.in = v.in[:len(v.in)+n]
	var out []byte
	rest := v.in
	for !leaves {
		h, ok, err := mqtt.ParseHeader(rest)
		if err != nil {
			return false, err
		}
		end := h.Size + int(h.Remaining)
		if !ok || len(rest) < end {
			break
		}
		var answer []byte
		if answer, leaves, err = c.talk(v.id, h, rest[h.Size:end]); err != nil {
			return false, err
		}
		out, rest = append(out, answer...), rest[end:]
	}
	v.in = v.in[:copy(v.in, rest)]
	if leaves {
		out = append(out, byte(mqtt.DISCONNECT)<<4, 0)
	}
	if len(out) > 0 {
		_, err = unix.Write(v.fd, out)
	}
	return leaves, err
}

func sleepTopic(id int) []byte { return strconv.AppendInt([]byte("sleep/"), int64(id%stormTopics), 10) }

// createSession is the packet handler of a client that creates its session.
func createSession(id int, h mqtt.Header, body []byte) (answer []byte, leaves bool, err error) {
	if h.Type == mqtt.SUBACK {
		return nil, true, nil
	}
	var ack mqtt.Connack
	if err := ack.Decode(mqtt.V5, h.Flags, body); err != nil || ack.Code != mqtt.Success {
		return nil, false, fmt.Errorf("CONNACK %v, %v", ack.Code, err)
	}
	p := mqtt.Subscribe{PacketID: 1, Subscriptions: []mqtt.Subscription{{Filter: sleepTopic(id), QoS: 1}}}
	return p.Append(nil, mqtt.V5), false, nil
}

var errSessionLost = errors.New("the session is lost")

// receiveQueued is the packet handler of a client that receives its queued message.
func receiveQueued(_ int, h mqtt.Header, body []byte) (answer []byte, leaves bool, err error) {
	if h.Type == mqtt.PUBLISH {
		var m mqtt.Publish
		err := m.Decode(mqtt.V5, h.Flags, body)
		return mqtt.AppendAck(nil, mqtt.V5, mqtt.PUBACK, m.PacketID, mqtt.Success), true, err
	}
	var ack mqtt.Connack
	switch err := ack.Decode(mqtt.V5, h.Flags, body); {
	case err != nil || ack.Code != mqtt.Success:
		return nil, false, fmt.Errorf("CONNACK %v, %v", ack.Code, err)
	case !ack.SessionPresent:
		return nil, false, errSessionLost
	}
	return nil, false, nil
}

// used returns the CPU time used so far by the given nodes and by this process.
func (no *nodes) used(which ...int) (nodes, clients time.Duration) {
	var pids []int
	for _, i := range which {
		pids = append(pids, no.list[i].PID())
	}
	return bench.UsageOf(pids).CPU, bench.UsageOf([]int{os.Getpid()}).CPU
}

// All clients of a cluster reconnect at the moment a node dies, and each receives its queued
// message.
func TestStorm(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	n := *stormSessions
	c := start(t, 3)
	began := time.Now()
	c.visit(n, createSession)
	t.Logf("%d sessions after %v", n, time.Since(began).Round(time.Millisecond))
	d := &device{c: c, id: "publisher"}
	for i := range stormTopics {
		d.publish(string(sleepTopic(i)), "wake up", 1)
	}
	t.Logf("a message waits for each of %d after %v", n, time.Since(began).Round(time.Millisecond))
	c.kill(0)
	nodes, clients := c.used(1, 2)
	done, failed := c.visit(n, receiveQueued)
	nodesNow, clientsNow := c.used(1, 2)
	t.Logf("%d sessions had their messages %v after the kill (half: %v), with %d attempts more; processor time for each: nodes %v, clients %v",
		n, done[n-1].Round(time.Millisecond), done[n/2].Round(time.Millisecond), failed, (nodesNow-nodes)/time.Duration(n), (clientsNow-clients)/time.Duration(n))
}
