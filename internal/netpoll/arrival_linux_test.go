package netpoll

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// noting tells which loop its connection has whenever something comes.
type noting struct {
	echoHandler
	came chan<- int
}

func (n noting) Data(t *Turn, b []byte) (int, error) {
	n.came <- n.c.Loop().Index()
	return len(b), nil
}

// While one goroutine drives all loops, what comes to two of them is handled in the order in which
// it came.
func TestGuestsTakeTheirTurn(t *testing.T) {
	p := sharingPoller(t)
	pinned(p, true)
	host, guest := p.Loops()[0], p.Loops()[1]
	opened, came := make(chan *Conn, 1), make(chan int, 2)
	ln, err := p.Listen(ListenConfig{Network: "tcp", Address: "127.0.0.1:0", Open: func(c *Conn) Handler {
		opened <- c
		return noting{echoHandler{c}, came}
	}})
	if err != nil {
		t.Fatal(err)
	}
	var conns [2]net.Conn // by loop
	var ends [2]*Conn
	for range 64 {
		c, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		end := <-opened
		conns[end.Loop().Index()], ends[end.Loop().Index()] = c, end
		if conns[0] != nil && conns[1] != nil {
			break
		}
	}
	until(t, guest, true)
	// No window ends any more, so that the guest stays hosted through long passes.
	host.Post(mailFunc(func(*Turn) { host.sharing.since = time.Now().Add(time.Hour) }))
	for round := range 20 {
		// The system keeps the guest's place in line until the host has looked and found nothing.
		// It looks between two passes, and a pass reads its mail three times at most.
		for range 4 {
			answered(t, host)
		}
		holds, release := make(chan struct{}), make(chan struct{})
		host.Post(mailFunc(func(*Turn) { close(holds); <-release }))
		<-holds
		first := round % 2
		for _, i := range []int{first, 1 - first} {
			conns[i].Write([]byte("x"))
			for arrived := 0; arrived == 0; time.Sleep(10 * time.Microsecond) {
				if arrived, err = unix.IoctlGetInt(int(ends[i].fd), unix.TIOCINQ); err != nil {
					t.Fatal(err)
				}
			}
		}
		close(release)
		if a, b := <-came, <-came; a != first || b == first {
			t.Fatalf("round %d: came to loop %d first, was handled by loop %d first", round, first, a)
		}
	}
}
