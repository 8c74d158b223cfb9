package access

import (
	"context"
	"errors"
	"net"
	"os"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// A loopback address does not identify the other process: any local user can connect, or listen on
// a free port. The functions in this file query the kernel for the user that owns the other end of
// a connection.

// ErrOtherUser means that a local connection is not trusted because a different operating system
// user owns its other end.
var ErrOtherUser = errors.New("the other end of the connection belongs to another OS user on this machine")

// errNoOwner means that no process has the other end open. The kernel may report such a socket as
// owned by root.
var errNoOwner = errors.New("the other end of the connection is closed")

// CheckOwner returns an error unless the remote end of a local TCP connection belongs to root or to
// the user of this process. The arguments are the remote and the local address. On platforms that
// cannot report the owner, it returns nil.
func CheckOwner(remote, here net.Addr) error { return trusted(owner(remote, here)) }

// AwaitOwner is like CheckOwner for a connection that this process dialed. The remote end has no
// owner until the server accepts the connection, so AwaitOwner polls until then or until ctx is
// done.
func AwaitOwner(ctx context.Context, remote, here net.Addr) error {
	for {
		user, err := owner(remote, here)
		if !errors.Is(err, errNoOwner) {
			return trusted(user, err)
		}
		if !clock.Sleep(ctx, time.Millisecond) {
			return context.Cause(ctx)
		}
	}
}

func owner(remote, here net.Addr) (user int, err error) {
	far, ok := remote.(*net.TCPAddr)
	near, also := here.(*net.TCPAddr)
	if !ok || !also {
		return 0, errors.New("not a TCP connection")
	}
	return ownerOf(far.AddrPort(), near.AddrPort())
}

func trusted(user int, err error) error {
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		// The platform cannot report the owner, so trust the connection (a documented limitation).
		return nil
	case err == nil && user != 0 && user != os.Geteuid():
		return ErrOtherUser
	}
	return err
}
