package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"github.com/millrace-mq/millrace/internal/access"
)

// byOwner tells whether nothing but the user who has it says who is at the other end of a
// connection: without certificates nodes talk on one machine only, where everybody can connect, and
// listen in place of a node that is away. A simulation has no users.
func byOwner(n Network, conf *tls.Config, token string) bool {
	return n == nil && conf == nil && token == ""
}

// errStranger has what to do about it. It is said to the other side, too.
func errStranger(err error) error {
	if errors.Is(err, access.ErrOtherUser) {
		return fmt.Errorf("%w: nodes of several users need the same cluster.token", err)
	}
	return fmt.Errorf("this system does not tell which user runs the other node (%w): set cluster.token on all nodes", err)
}

// rpcClientAddr is the remote address of a gRPC connection, which is all that gRPC passes on of it.
type rpcClientAddr struct {
	net.Addr
	stranger error  // why nothing is answered; nil: all is
	know     func() // is called when the token was right
}

// awaitOwner waits until a connection that this node dialled is accepted, and closes it if that was
// by somebody else's process.
func awaitOwner(ctx context.Context, c net.Conn) error {
	err := access.AwaitOwner(ctx, c.RemoteAddr(), c.LocalAddr())
	if err == nil {
		return nil
	}
	return errors.Join(errStranger(err), c.Close())
}
