package netpoll_test

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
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
	poller   *netpoll.Poller
	// cost is how long a handshake holds its slot, and started counts the handshakes.
	cost    time.Duration
	started atomic.Int64
	slots   *fairshare.Semaphore
	last    fairshare.Slot
}

func runQueueTest(t *testing.T, name string, test func(*testing.T, *queueRig)) {
	t.Run(name, func(t *testing.T) {
		cfg := transports()[2].cfg(t)
		cfg.ConnectTimeout, cfg.TLS = 10*time.Second, cfg.TLS.Clone()
		synctest.Test(t, func(t *testing.T) {
			r := &queueRig{listener: make(pipeListener)}
			o := netpoll.Options{Backend: netpoll.BackendPortable, Loops: 1, Listen: func(string, string) (net.Listener, error) { return r.listener, nil }}
			cfg.TLS.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
				r.started.Add(1)
				time.Sleep(r.cost)
				return nil, nil
			}
			r.poller = serveWith(t, o, cfg, func(c *netpoll.Conn) netpoll.Handler {
				return &script{alarm: func(*netpoll.Turn) { c.Abort() }}
			}).poller
			r.slots = r.poller.CPUSlots()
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

// Clients give up after five seconds and retry, and the server needs three times as long for all of
// them. Nearly every handshake that it starts must still lead to a connected client.
func TestStormWastesFewHandshakes(t *testing.T) {
	runQueueTest(t, "", func(t *testing.T, r *queueRig) {
		const clients, timeout, mqttTime = 300, 5 * time.Second, 200 * time.Millisecond
		r.cost = 50 * time.Millisecond
		r.last.Release()
		var connected atomic.Int64
		var running sync.WaitGroup
		for i := range clients {
			running.Go(func() {
				time.Sleep(time.Duration(i) * 5 * time.Millisecond)
				for range 10 {
					c, deadline := r.dial(), time.Now().Add(timeout)
					c.SetDeadline(deadline)
					err := startClient(c).Handshake()
					if c.Close(); err == nil && time.Until(deadline) > mqttTime {
						connected.Add(1)
						return
					}
					time.Sleep(time.Second)
				}
			})
		}
		running.Wait()
		if connected.Load() != clients || r.started.Load() > clients*11/10 {
			t.Errorf("%d of %d clients connected with %d handshakes, want all with at most 10%% more", connected.Load(), clients, r.started.Load())
		}
		if r.poller.AbandonedHandshakes() == 0 {
			t.Error("no abandoned handshake was counted")
		}
	})
}

func TestQueuedHandshakesAreBounded(t *testing.T) {
	runQueueTest(t, "", func(t *testing.T, r *queueRig) {
		const clients, limit = 100, 50_000
		r.slots.LimitBytes(limit)
		var results [clients]error
		var running sync.WaitGroup
		for i := range results {
			running.Go(func() { results[i] = startClient(r.dial()).Handshake() })
			synctest.Wait()
		}
		queued := r.slots.Waiting()
		if queued == 0 || queued > limit/2000 || r.started.Load() != 0 {
			t.Errorf("%d handshakes are queued in %d bytes, and %d have started", queued, limit, r.started.Load())
		}
		r.last.Release()
		running.Wait()
		for i, err := range results {
			if shed := i < clients-queued; (err != nil) != shed {
				t.Errorf("client %d: got %v, want only the oldest %d to be closed", i, err, clients-queued)
			}
		}
	})
}
