package netpoll_test

import (
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// After a restart, clients reconnect continuously. A client that connects while the listener is
// being opened must be served, not reset.
func TestListenDoesNotResetEarlyClients(t *testing.T) {
	for _, b := range backends() {
		t.Run(b.name, func(t *testing.T) {
			for range 200 {
				addr := unused(t)
				var clients sync.WaitGroup
				for range 4 {
					clients.Go(func() { knock(t, addr) })
				}
				serve(t, b.value, netpoll.ListenConfig{Network: "tcp", Address: addr}, echo)
				clients.Wait()
			}
		})
	}
}

// portsTried counts the ports that unused has tried, so that no two tests get the same port.
var portsTried atomic.Int32

// unused returns a free address outside the ephemeral port range. A client that was assigned the
// same port would connect to itself.
func unused(t *testing.T) string {
	for range 100 {
		port := 20_000 + (os.Getpid()*100+int(portsTried.Add(1)))%10_000
		ln, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
		if err == nil {
			defer ln.Close()
			return ln.Addr().String()
		}
	}
	t.Fatal("no port is free")
	return ""
}

// knock connects as soon as the address accepts connections, and expects a response.
func knock(t *testing.T, addr string) {
	var c net.Conn
	var err error
	for began := time.Now(); c == nil; {
		if c, err = net.Dial("tcp", addr); err != nil && time.Since(began) > 30*time.Second {
			t.Error(err)
			return
		}
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(30 * time.Second))
	b := []byte("?")
	if _, err = c.Write(b); err == nil {
		_, err = c.Read(b)
	}
	if err != nil {
		t.Error(err)
	}
}
