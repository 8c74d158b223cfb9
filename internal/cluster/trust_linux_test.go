package cluster

import (
	"context"
	"log/slog"
	"net"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// onlyRoot skips a test that has to be somebody else.
func onlyRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can be somebody else")
	}
}

// asNobody runs something as another user of the machine.
func asNobody(t *testing.T, do func()) {
	t.Helper()
	done := make(chan struct{})
	go func() { // the thread ends with it, so that nobody else is that user
		defer close(done)
		runtime.LockOSThread()
		const nobody = 65534
		if _, _, e := unix.RawSyscall(unix.SYS_SETRESUID, nobody, nobody, nobody); e != 0 {
			t.Error(e)
			return
		}
		do()
	}()
	<-done
}

// nobodys is TCP with the sockets of another user.
type nobodys struct{ t *testing.T }

func (n nobodys) Listen(string, string) (net.Listener, error) { return nil, net.ErrClosed }

func (n nobodys) DialContext(ctx context.Context, network, address string) (c net.Conn, err error) {
	asNobody(n.t, func() { c, err = new(net.Dialer).DialContext(ctx, network, address) })
	return c, err
}

// Without certificates and a token other users of the machine get no answer from a node, and hear
// why.
func TestOtherUsersAreNoNodes(t *testing.T) {
	onlyRoot(t)
	a, b := two(t, func(*Options) {})
	a.start(b)
	ask := func(c *RPCClient) error {
		_, err := Ask[int](t.Context(), c, a.o.Self.Address, "Double", new(21))
		return err
	}
	if err := ask(&RPCClient{}); err != nil {
		t.Errorf("the node's own user: %v", err)
	}
	if err := ask(&RPCClient{Network: nobodys{t}}); err == nil || !strings.Contains(err.Error(), "another user's") || !strings.Contains(err.Error(), "cluster.token") {
		t.Errorf("a question of another user: %v", err)
	}
	o := b.o
	o.Network, o.Log = nobodys{t}, slog.New(slog.DiscardHandler)
	evil := New(o)
	defer evil.Close()
	p := newPeer(evil, &a.o.Self)
	if _, err := p.connect(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "another user's") {
		t.Errorf("a link of another user: %v", err)
	}
}

// Nor does a node talk to another user who listens in place of one.
func TestOtherUsersDoNotStandInForNodes(t *testing.T) {
	onlyRoot(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	f, err := l.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	socket, ended := int(f.Fd()), make(chan struct{})
	go func() { // ends when the socket is shut down
		defer close(ended)
		for {
			end := false
			asNobody(t, func() {
				fd, _, err := unix.Accept(socket) // which blocks, since File has made it so
				if end = err != nil; !end {
					t.Cleanup(func() { _ = unix.Close(fd) })
				}
			})
			if end {
				return
			}
		}
	}()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := Ask[int](ctx, &RPCClient{}, l.Addr().String(), "Double", new(21)); err == nil || !strings.Contains(err.Error(), "another user's") {
		t.Errorf("%v", err)
	}
	_ = unix.Shutdown(socket, unix.SHUT_RDWR)
	<-ended
	_ = l.Close()
}
