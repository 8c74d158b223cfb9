package netpoll_test

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// pipeListener accepts in-memory connections, which work in virtual time.
type pipeListener chan net.Conn

func (l pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l pipeListener) Close() error { close(l); return nil }
func (pipeListener) Addr() net.Addr { return new(net.TCPAddr) }

// queueRig is a TLS server with a connect timeout of 10 s, all of whose CPU slots are taken.
type queueRig struct {
	listener pipeListener
	slots    *fairshare.Semaphore
	last     fairshare.Slot
}

func runQueueTest(t *testing.T, name string, test func(*testing.T, *queueRig)) {
	t.Run(name, func(t *testing.T) {
		cfg := transports()[2].cfg(t)
		cfg.ConnectTimeout = 10 * time.Second
		synctest.Test(t, func(t *testing.T) {
			r := &queueRig{listener: make(pipeListener)}
			o := netpoll.Options{Backend: netpoll.BackendPortable, Loops: 1, Listen: func(string, string) (net.Listener, error) { return r.listener, nil }}
			r.slots = serveWith(t, o, cfg, func(c *netpoll.Conn) netpoll.Handler {
				return &script{alarm: func(*netpoll.Turn) { c.Abort() }}
			}).poller.CPUSlots()
			done, cancel := context.WithCancel(t.Context())
			for cancel(); ; {
				slot, err := r.slots.Acquire(done, netip.Addr{}, fairshare.Starting)
				if err != nil {
					break
				}
				r.last = slot
			}
			test(t, r)
		})
	})
}

func (r *queueRig) dial() net.Conn {
	client, server := net.Pipe()
	r.listener <- server
	return client
}

func startClient(c net.Conn) *tls.Conn { return tls.Client(c, &tls.Config{InsecureSkipVerify: true}) }

// deafConn is the connection of a client that never reads the server's response.
type deafConn struct{ net.Conn }

func (deafConn) Read([]byte) (int, error) { return 0, io.EOF }

func expectElapsed(t *testing.T, what string, since time.Time, want time.Duration) {
	t.Helper()
	if got := time.Since(since); got < want || got > want+time.Second {
		t.Errorf("%s after %v, want %v", what, got, want)
	}
}

func TestHandshakeQueue(t *testing.T) {
	for _, queued := range []time.Duration{5 * time.Second, time.Minute} {
		runQueueTest(t, "timeout excludes "+queued.String(), func(t *testing.T, r *queueRig) {
			start, c := time.Now(), startClient(r.dial())
			time.AfterFunc(queued, r.last.Release)
			if err := c.Handshake(); err != nil {
				t.Fatal(err)
			}
			expectElapsed(t, "handshake", start, queued)
			io.Copy(io.Discard, c)
			expectElapsed(t, "timeout", start, queued+10*time.Second)
		})
	}
	runQueueTest(t, "silent client times out", func(t *testing.T, r *queueRig) {
		start := time.Now()
		io.Copy(io.Discard, r.dial())
		expectElapsed(t, "timeout", start, 10*time.Second)
	})
	runQueueTest(t, "wait is limited", func(t *testing.T, r *queueRig) {
		start := time.Now()
		startClient(r.dial()).Handshake()
		expectElapsed(t, "timeout", start, fairshare.MaxQueueTime+10*time.Second)
		if synctest.Wait(); r.slots.Waiting() != 0 {
			t.Error("a closed connection is still queued")
		}
	})
	runQueueTest(t, "stalled client holds no slot", func(t *testing.T, r *queueRig) {
		start := time.Now()
		r.last.Release()
		startClient(deafConn{r.dial()}).Handshake()
		synctest.Wait()
		if err := startClient(r.dial()).Handshake(); err != nil {
			t.Fatal(err)
		}
		expectElapsed(t, "handshake", start, 0)
	})
}
