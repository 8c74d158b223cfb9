package mesh

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/store/feature"
)

// A standby is no peer. It dials each node with a connection of its own, which only shares the
// authentication and the hello with the links.

// StandbyConn is a standby's connection to a node.
type StandbyConn struct {
	net.Conn
	Cluster string
	Node    uint64
}

// DialAsStandby connects to the node at an address, which must belong to the given cluster unless
// that is "".
func (c *RPCClient) DialAsStandby(ctx context.Context, address, cluster string) (*StandbyConn, error) {
	conn, err := c.dial(ctx, address)
	if err != nil {
		return nil, err
	}
	_ = conn.SetDeadline(time.Now().Add(helloTimeout))
	mine := &hello{ProtocolRange: SupportedProtocols(), Cluster: cluster, Token: c.Token, Supports: feature.Supported(), Padding: helloPadding}
	mine.For = forStandby
	var theirs *hello
	if err = writeHello(conn, mine); err == nil {
		theirs, err = readHello(conn)
	}
	switch {
	case err != nil:
	case theirs.Cluster != "" && theirs.Supports < feature.Keep:
		err = errors.New("the node's version does not support a standby; upgrade the cluster")
	case theirs.Refusal != "":
		err = fmt.Errorf("%w by the remote node: %s", errRefused, theirs.Refusal)
	default:
		return &StandbyConn{conn, theirs.Cluster, theirs.Node}, theirs.Check()
	}
	return nil, errors.Join(err, conn.Close())
}

// ServeStandbys sets the function that serves the connections of standbys. Until then, they are
// refused. The connection is closed when serve returns.
func (m *Mesh) ServeStandbys(serve func(net.Conn)) { m.serveStandby.Store(&serve) }

// validateStandby returns the reason for refusing a standby's hello, or "".
func (m *Mesh) validateStandby(h *hello) string {
	switch {
	case h.Check() != nil:
		return h.Check().Error()
	case h.Cluster != "" && h.Cluster != m.o.Cluster:
		return fmt.Sprintf("the standby follows cluster %s, and the node belongs to cluster %s", h.Cluster, m.o.Cluster)
	case m.serveStandby.Load() == nil:
		return "the node is starting"
	}
	return ""
}
