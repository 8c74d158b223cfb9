package scenario

import (
	"io"
	"net"
	"testing"
	"time"
)

// network creates a Network for the duration of a test, or skips the test if the system does not
// allow it.
func network(t testing.TB, hosts int) *Network {
	t.Helper()
	w, err := NewNetwork(hosts)
	if err != nil {
		t.Skipf("cannot create network namespaces (needs root): %v", err)
	}
	t.Cleanup(func() {
		if err := w.Close(); err != nil {
			t.Error(err)
		}
	})
	return w
}

// Two hosts observe a cut link, a delay, and the removal of each.
func TestNetwork(t *testing.T) {
	w := network(t, 2)
	var l net.Listener
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(w.Host(1).Do(func() (err error) { l, err = net.Listen("tcp", "10.77.0.2:7000"); return err }))
	defer l.Close()
	go func() { // ends with the listener
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(c, c); _ = c.Close() }()
		}
	}()
	var c net.Conn
	must(w.Host(0).Do(func() (err error) { c, err = net.Dial("tcp", "10.77.0.2:7000"); return err }))
	defer c.Close()
	echo := func() time.Duration {
		t.Helper()
		began := time.Now()
		_, err := c.Write([]byte("x"))
		must(err)
		_, err = io.ReadFull(c, make([]byte, 1))
		must(err)
		return time.Since(began)
	}
	t.Logf("a round trip takes %v", min(echo(), echo(), echo()))
	w.All(0, Link{Delay: 50 * time.Millisecond})
	if d := echo(); d < 100*time.Millisecond {
		t.Errorf("a round trip over a slow way took %v", d)
	}
	w.Split([]int{0}, []int{1})
	_, err := c.Write([]byte("x"))
	must(err)
	must(c.SetReadDeadline(time.Now().Add(100 * time.Millisecond)))
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Error("something came through a cut")
	}
	must(c.SetReadDeadline(time.Time{}))
	w.Heal()
	_, err = io.ReadFull(c, make([]byte, 1)) // the kernel retransmits the data
	must(err)
}
