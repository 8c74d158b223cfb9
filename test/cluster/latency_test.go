package cluster

import (
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"
)

// startWithLatency is like start, but all data between the nodes takes the given time in each
// direction once the cluster has formed. own returns further settings for a node.
func startWithLatency(t *testing.T, n int, latency time.Duration, own func() []string) *nodes {
	t.Helper()
	addresses, delay := freeAddresses(t, 3*n), new(atomic.Int64)
	proxies := addresses[2*n:]
	c := &nodes{t: t, addrs: make([]string, n), admin: addresses[n : 2*n], join: strings.Join(proxies, ",")}
	for i, a := range addresses[:n] {
		l, err := net.Listen("tcp", proxies[i])
		if err != nil {
			t.Fatal(err)
		}
		serveWithDelay(t, l, a, delay)
		c.list = append(c.list, process.New(t, "", append(own(),
			"cluster.address="+a, "cluster.advertise="+proxies[i], "cluster.join="+c.join, fmt.Sprint("node.name=n", i+1), "admin.address="+c.admin[i])...))
	}
	c.up(c.all()...)
	c.moved(0)
	delay.Store(int64(latency))
	return c
}

// serveWithDelay forwards connections to target until the test ends. delay is in nanoseconds.
func serveWithDelay(t testing.TB, l net.Listener, target string, delay *atomic.Int64) {
	t.Cleanup(func() { _ = l.Close() })
	go func() { // exits when the listener closes
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", target)
			if err != nil {
				_ = in.Close()
				continue
			}
			go copyDelayed(in, out, delay) // exits when either side closes
			go copyDelayed(out, in, delay) // likewise
		}
	}()
}

func copyDelayed(to, from net.Conn, delay *atomic.Int64) {
	type chunk struct {
		data string
		due  time.Time
	}
	chunks := make(chan chunk, 1024)
	go func() { // exits when from closes
		defer close(chunks)
		for b := make([]byte, 32<<10); ; {
			n, err := from.Read(b)
			if err != nil {
				return
			}
			chunks <- chunk{string(b[:n]), time.Now().Add(time.Duration(delay.Load()))}
		}
	}()
	for c := range chunks {
		time.Sleep(time.Until(c.due))
		_, _ = to.Write([]byte(c.data)) // the opposite direction notices a failure
	}
	_ = to.Close()
}
