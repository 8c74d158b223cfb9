package mesh

import (
	"context"
	"log/slog"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/test/support/need"
)

// onlyRoot skips the test unless it runs as root, which is required to switch users.
func onlyRoot(t *testing.T) {
	need.Root(t, "connect as another user")
}

// asNobody runs do as a different OS user.
func asNobody(t *testing.T, do func()) {
	t.Helper()
	done := make(chan struct{})
	// The locked thread exits with this goroutine, so no other goroutine runs as that user.
	go func() {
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

// otherUserNetwork is a TCP network whose sockets are owned by a different OS user.
type otherUserNetwork struct{ t *testing.T }

func (n otherUserNetwork) Listen(string, string) (net.Listener, error) { return nil, net.ErrClosed }

func (n otherUserNetwork) DialContext(ctx context.Context, network, address string) (c net.Conn, err error) {
	asNobody(n.t, func() { c, err = new(net.Dialer).DialContext(ctx, network, address) })
	return c, err
}

// Without TLS and a token, a node refuses other OS users and returns the reason.
func TestOtherOSUsersAreRefused(t *testing.T) {
	onlyRoot(t)
	a, b := two(t, func(*Options) {})
	a.start(b)
	ask := func(c *RPCClient) error {
		_, err := Call[int](t.Context(), c, a.o.Self.Address, "Double", new(21))
		return err
	}
	if err := ask(&RPCClient{}); err != nil {
		t.Errorf("the node's own user: %v", err)
	}
	if err := ask(&RPCClient{Network: otherUserNetwork{t}}); err == nil || !strings.Contains(err.Error(), "belongs to another OS user") || !strings.Contains(err.Error(), "cluster.token") {
		t.Errorf("a question of another user: %v", err)
	}
	o := b.o
	o.Network, o.Log = otherUserNetwork{t}, slog.New(slog.DiscardHandler)
	evil := New(o)
	defer evil.Close()
	p := newPeer(evil, &a.o.Self)
	if _, err := p.connect(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "belongs to another OS user") {
		t.Errorf("a link of another user: %v", err)
	}
}

// A node does not talk to another OS user's process that listens at a peer's address.
func TestOtherOSUsersCannotImpersonatePeer(t *testing.T) {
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
				// Blocks, because File put the socket in blocking mode.
				fd, _, err := unix.Accept(socket)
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
	if _, err := Call[int](ctx, &RPCClient{}, l.Addr().String(), "Double", new(21)); err == nil || !strings.Contains(err.Error(), "belongs to another OS user") {
		t.Errorf("%v", err)
	}
	_ = unix.Shutdown(socket, unix.SHUT_RDWR)
	<-ended
	_ = l.Close()
}
