package chaos

import (
	"bufio"
	"fmt"
	"net"
	"testing"
	"time"
)

// greeting returns the hello message that a node sends when it dials a peer.
func greeting(address string, to, over int) string {
	h := fmt.Sprintf(`{"address":%q,"to":%d,"over":%d}`, address, to, over)
	return "MILLRACE" + string([]byte{byte(len(h)), 0, 0, 0}) + h
}

// Data sent in a blocked direction is delivered in order after the link heals. Other directions are
// not affected.
func TestCutLinkDeliversDataAfterHeal(t *testing.T) {
	var nodes []string
	heard := make(chan net.Conn)
	for range 3 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		nodes = append(nodes, l.Addr().String())
		go func() { // exits when the listener is closed
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				heard <- c
			}
		}()
	}
	ports, err := FreePorts(3)
	if err != nil {
		t.Fatal(err)
	}
	var at []string
	for _, p := range ports {
		at = append(at, fmt.Sprint("127.0.0.1:", p))
	}
	w, err := newFaultyLinks(at, nodes)
	if err != nil {
		t.Fatal(err)
	}
	defer w.close()

	dial := func(from, to, over int) (near, far net.Conn, lines *bufio.Reader) {
		t.Helper()
		near, err := net.Dial("tcp", at[to])
		if err != nil {
			t.Fatal(err)
		}
		if _, err := fmt.Fprint(near, greeting(at[from], to+1, over), "\n"); err != nil {
			t.Fatal(err)
		}
		far = <-heard
		lines = bufio.NewReader(far)
		if _, err := lines.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
		return near, far, lines
	}
	near, far, there := dial(0, 1, 0)
	defer far.Close()
	back := bufio.NewReader(near)
	say := func(c net.Conn, what string) {
		t.Helper()
		if _, err := fmt.Fprintln(c, what); err != nil {
			t.Fatal(err)
		}
	}
	hear := func(r *bufio.Reader, want string) {
		t.Helper()
		if got, err := r.ReadString('\n'); err != nil || got != want+"\n" {
			t.Fatalf("%q and %v, not %q", got, err, want)
		}
	}

	w.Cut(LinkDirection{0, 1})
	say(near, "one")
	say(far, "two") // the opposite direction is not blocked
	hear(back, "two")
	dial(2, 1, 0) // links to other nodes are not blocked
	dial(0, 2, 0)
	dial(0, 1, 3) // relayed through another node
	_ = far.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if b, err := there.ReadByte(); err == nil {
		t.Fatalf("%q came where the way is cut", b)
	}
	_ = far.SetReadDeadline(time.Time{})
	say(near, "three")
	w.Heal()
	hear(there, "one")
	hear(there, "three")

	w.Cut(w.AllDirections(1)...)
	_ = near.Close()
	_ = far.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if _, err := there.ReadByte(); err == nil || !err.(net.Error).Timeout() {
		t.Fatalf("that the other side has gone is known across a cut: %v", err)
	}
	_ = far.SetReadDeadline(time.Time{})
	w.Heal()
	if _, err := there.ReadByte(); err == nil {
		t.Error("the other side has gone, and nobody says so")
	}
}
