package access

import (
	"context"
	"errors"
	"net"
	"os"
	"time"
)

// An address of this machine says nothing of who is behind it: any of its users may connect, or
// listen at a port that is free. Who has the other end of a connection is known to the kernel.

// ErrOtherUser is why a connection of this machine is not trusted: another one of its users has the
// other end.
var ErrOtherUser = errors.New("it is another user's of this machine")

// errLeft: nobody has the other end any more, and the kernel may take that for root.
var errLeft = errors.New("the other side has gone")

// CheckOwner tells why the other end of a TCP connection on this machine, there, is not trusted;
// nil: it belongs to the user that this process runs as, or to root. Where the system does not say,
// it is trusted.
func CheckOwner(there, here net.Addr) error { return trusted(owner(there, here)) }

// AwaitOwner is CheckOwner for a connection that this process has dialled, which nobody has until
// the other side accepts it.
func AwaitOwner(ctx context.Context, there, here net.Addr) error {
	for {
		user, err := owner(there, here)
		if !errors.Is(err, errLeft) {
			return trusted(user, err)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(time.Millisecond):
		}
	}
}

func owner(there, here net.Addr) (user int, err error) {
	far, ok := there.(*net.TCPAddr)
	near, also := here.(*net.TCPAddr)
	if !ok || !also {
		return 0, errors.New("it is no connection by TCP")
	}
	return ownerOf(far.AddrPort(), near.AddrPort())
}

func trusted(user int, err error) error {
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		return nil // docs/operating.md says so
	case err == nil && user != 0 && user != os.Geteuid():
		return ErrOtherUser
	}
	return err
}
