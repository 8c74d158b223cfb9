package netpoll

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// loopReporter is a handler that reports its connection's loop index whenever data arrives.
type loopReporter struct {
	echoHandler
	came chan<- int
}

func (r loopReporter) Data(t *Turn, b []byte) (int, error) {
	r.came <- r.c.Loop().Index()
	return len(b), nil
}

// While one goroutine drives all loops, input for different loops is handled in arrival order.
func TestSharedLoopsHandleInputInArrivalOrder(t *testing.T) {
	p := sharingPoller(t)
	pinned(p, true)
	host, guest := p.Loops()[0], p.Loops()[1]
	opened, came := make(chan *Conn, 1), make(chan int, 2)
	ln, err := p.Listen(ListenConfig{Network: "tcp", Address: "127.0.0.1:0", Open: func(c *Conn) Handler {
		opened <- c
		return loopReporter{echoHandler{c}, came}
	}})
	if err != nil {
		t.Fatal(err)
	}
	var conns [2]net.Conn // indexed by loop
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
	// Reset the host's measurements and keep their window from ending, so that long turns do not
	// make it release its guest.
	host.Post(taskFunc(func(*Turn) {
		host.sharing.since, host.sharing.meanTurn = time.Now().Add(time.Hour), 0
		host.sharing.utilization.Store(0)
	}))
	answered(t, host)
	until(t, guest, true)
	for round := range 20 {
		// The kernel keeps the guest at its position in the epoll ready list until a poll by the
		// host finds no events for it. The host polls between turns, and a turn runs at most three
		// rounds of tasks. Four tasks in sequence therefore force a poll.
		for range 4 {
			answered(t, host)
		}
		holds, release := make(chan struct{}), make(chan struct{})
		host.Post(taskFunc(func(*Turn) { close(holds); <-release }))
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
