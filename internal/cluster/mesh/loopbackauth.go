package mesh

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"github.com/millrace-mq/millrace/internal/access"
)

// needsOwnerCheck reports whether peers must be authenticated by checking which OS user owns their
// socket. That is the case if neither TLS nor a token is configured. Nodes then communicate only
// over loopback, where any local user could otherwise connect to a node, or listen on the port of a
// node that is down. The check does not apply to simulated networks, which have no OS users.
func needsOwnerCheck(n Network, conf *tls.Config, token string) bool {
	return n == nil && conf == nil && token == ""
}

// ownerCheckError adds the remedy to an error from the socket owner check. The text is also sent to
// the refused peer.
func ownerCheckError(err error) error {
	if errors.Is(err, access.ErrOtherUser) {
		return fmt.Errorf("%w; to run nodes as different OS users, set the same cluster.token on all of them", err)
	}
	return fmt.Errorf("cannot determine which OS user runs the other node (%w); set cluster.token on all nodes", err)
}

// rpcClientAddr is the remote address of a gRPC connection. It also carries authentication state,
// because the address is the only part of a connection that gRPC passes to handlers.
type rpcClientAddr struct {
	net.Addr
	authErr           error  // if not nil, every call fails with this error
	markAuthenticated func() // called when the client has presented the correct token
}

// awaitOwner waits until a dialed connection has been accepted. If the accepting process fails the
// socket owner check, it closes the connection and returns an error.
func awaitOwner(ctx context.Context, c net.Conn) error {
	err := access.AwaitOwner(ctx, c.RemoteAddr(), c.LocalAddr())
	if err == nil {
		return nil
	}
	return errors.Join(ownerCheckError(err), c.Close())
}
