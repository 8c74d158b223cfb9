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
// over loopback. Without the check, any local user could connect to a node, or impersonate a node
// that is down by listening on its port. The check does not apply to simulated networks, which have
// no OS users.
func needsOwnerCheck(n Network, conf *tls.Config, token string) bool {
	return n == nil && conf == nil && token == ""
}

// ownerCheckError appends advice on how to fix the problem to an error from the socket owner check
// (see needsOwnerCheck). The resulting text is also sent to the refused peer.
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
