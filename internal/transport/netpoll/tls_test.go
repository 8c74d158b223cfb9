package netpoll_test

import (
	"bytes"
	"crypto/tls"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// The connections of a loop share the buffer that is lent to crypto/tls. Some pause in the middle
// of a partly read record, with a lot of unconsumed input, while other connections read. Each must
// still receive exactly its own bytes.
func TestTLSBufferIsLentToOneAtATime(t *testing.T) {
	const clients, size = 6, 1 << 20
	everyBackend(t, func(t *testing.T, b netpoll.Backend) {
		sent := make([][]byte, clients)
		for i := range sent {
			sent[i] = randomBytes(size + i)[:size]
			sent[i][0] = byte(i)
		}
		equal := make(chan bool, 2*clients)
		s := serveWith(t, netpoll.Options{Backend: b, Loops: 1}, transports()[2].cfg(t), func(c *netpoll.Conn) netpoll.Handler {
			return &takingBits{c: c, size: size, end: func(got []byte) {
				equal <- len(got) == size && bytes.Equal(got, sent[got[0]%clients])
			}}
		})
		conns := make([]net.Conn, clients)
		for i := range conns {
			cfg := &tls.Config{InsecureSkipVerify: true, DynamicRecordSizingDisabled: true}
			conn, err := tls.Dial("tcp", s.ln.Addr().String(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			conns[i] = conn
		}
		for i := range conns {
			go writeRecords(conns[i], sent[i], uint64(i))
		}
		for range clients {
			if !<-equal {
				t.Fatal("other bytes than were sent")
			}
		}
	})
}

// With MaxRecord set to 4 KiB, no larger record is sent, however much is written at once. Without a
// limit, records start small and grow.
func TestRecordsAreBounded(t *testing.T) {
	const size = 300_000
	everyBackend(t, func(t *testing.T, b netpoll.Backend) {
		for _, limit := range []int{0, 4096, 700} {
			cfg := transports()[2].cfg(t)
			cfg.MaxRecord = limit
			s := serve(t, b, cfg, func(c *netpoll.Conn) netpoll.Handler {
				return &script{data: func(t *netpoll.Turn, b []byte) (int, error) {
					send(t, c, make([]byte, size))
					return len(b), nil
				}}
			})
			raw := &recordSizes{Conn: plainDial(t, s.ln.Addr())}
			conn := tls.Client(raw, &tls.Config{InsecureSkipVerify: true})
			if err := conn.Handshake(); err != nil {
				t.Fatal(err)
			}
			conn.Write([]byte("x"))
			if _, err := io.ReadFull(conn, make([]byte, size)); err != nil {
				t.Fatal(err)
			}
			sizes := raw.sizes[len(raw.sizes)-size/(16<<10):] // exclude the handshake records
			const overhead = 64
			if maximum := slices.Max(sizes); limit > 0 && maximum > limit+overhead || limit == 0 && maximum <= 4096+overhead {
				t.Errorf("limit %d: a record of %d bytes", limit, maximum)
			}
			if limit == 0 && !slices.ContainsFunc(raw.sizes, func(n int) bool { return n > 1000 && n < 1500 }) {
				t.Errorf("no small records at first: %d", raw.sizes)
			}
		}
	})
}

// recordSizes records the length of each TLS record that is read.
type recordSizes struct {
	net.Conn
	head  []byte
	skip  int
	sizes []int
}

func (r *recordSizes) Read(b []byte) (int, error) {
	n, err := r.Conn.Read(b)
	for rest := b[:n]; len(rest) > 0; {
		if r.skip > 0 {
			used := min(r.skip, len(rest))
			r.skip, rest = r.skip-used, rest[used:]
			continue
		}
		r.head, rest = append(r.head, rest[0]), rest[1:]
		if len(r.head) == 5 {
			r.skip = int(r.head[3])<<8 | int(r.head[4])
			r.sizes, r.head = append(r.sizes, r.skip), r.head[:0]
		}
	}
	return n, err
}

// writeRecords writes b in large records, most of which arrive in separate reads.
func writeRecords(conn net.Conn, b []byte, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	for len(b) > 0 {
		n := min(len(b), 12_000+r.IntN(4000))
		conn.Write(b[:n])
		b = b[n:]
		time.Sleep(300 * time.Microsecond)
	}
}

// takingBits is a handler that leaves much of its input unconsumed, and pauses when a record may
// not have fit in the read buffer.
type takingBits struct {
	c    *netpoll.Conn
	size int
	got  []byte
	end  func(got []byte)
}

func (t *takingBits) Data(_ *netpoll.Turn, b []byte) (int, error) {
	if len(b) == 16<<10 { // the input buffer is full, so part of the record may be unread
		t.c.Pause()
		time.AfterFunc(100*time.Microsecond, t.c.Resume)
	}
	switch n := len(b) - 7000; {
	case len(t.got)+len(b) == t.size:
		t.got = append(t.got, b...)
		t.end(t.got)
		return len(b), nil
	case n > 3000:
		t.got = append(t.got, b[:n]...)
		return n, nil
	}
	return 0, nil
}

func (t *takingBits) Drained(*netpoll.Turn) {}
func (t *takingBits) Alarm(*netpoll.Turn)   {}

func (t *takingBits) Closed(*netpoll.Turn, error) {
	if len(t.got) < t.size {
		t.end(t.got)
	}
}

// halting is a connection that sends the first half of a write and holds back the rest until
// signaled.
type halting struct {
	net.Conn
	halt bool
	rest []byte
}

func (h *halting) Write(b []byte) (int, error) {
	if !h.halt {
		return h.Conn.Write(b)
	}
	half := len(b) / 2
	h.rest = append(h.rest, b[half:]...)
	if _, err := h.Conn.Write(b[:half]); err != nil {
		return 0, err
	}
	return len(b), nil
}

// On a slow link a record can take long to arrive. The handler is called for a partial record, so
// it can tell that the peer is alive.
func TestPartialRecordNotifiesHandler(t *testing.T) {
	everyBackend(t, func(t *testing.T, b netpoll.Backend) {
		sizes := make(chan int, 100)
		cfg := netpoll.ListenConfig{Network: "tcp", Address: "127.0.0.1:0", TLS: &tls.Config{Certificates: []tls.Certificate{certificate()}}}
		s := serve(t, b, cfg, func(*netpoll.Conn) netpoll.Handler {
			return &script{data: func(_ *netpoll.Turn, b []byte) (int, error) {
				sizes <- len(b)
				if len(b) < 15_000 {
					return 0, nil
				}
				return len(b), nil
			}}
		})
		h := &halting{Conn: plainDial(t, s.ln.Addr())}
		conn := tls.Client(h, &tls.Config{InsecureSkipVerify: true, DynamicRecordSizingDisabled: true})
		defer conn.Close()
		if _, err := conn.Write(make([]byte, 5000)); err != nil {
			t.Fatal(err)
		}
		for n := 0; n != 5000; {
			n = <-sizes
		}
		h.halt = true
		if _, err := conn.Write(make([]byte, 10_000)); err != nil {
			t.Fatal(err)
		}
		select {
		case n := <-sizes:
			if n != 5000 {
				t.Errorf("with half a record more the handler was given %d bytes", n)
			}
		case <-time.After(20 * time.Second):
			t.Fatal("half a record went unheard")
		}
		h.Conn.Write(h.rest)
		for n := 5000; n != 15_000; {
			if n = <-sizes; n != 5000 && n != 15_000 {
				t.Fatalf("the handler was given %d bytes", n)
			}
		}
	})
}
