package mqtt

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// Suffixes that follow the connector's name in the client IDs that a connector uses on the local
// broker. A connector's name contains no dot, so the IDs of different connectors cannot collide.
const (
	separateSuffix = ""        // relays for an inbound connection with its own client ID
	sharedSuffix   = ".shared" // relays for a sharedConnection
)

// sharedConnection is a single connection that carries both directions of a bridge. It uses exactly
// the configured client ID, as cloud brokers require. The inbound bridge opens the connection and
// reads from it. A sender with the same client ID sends on this connection, and can acquire it only
// once. A failure in either direction closes the connection.
type sharedConnection struct {
	*brokerConnection
	sink   atomic.Pointer[brokerSink]
	closed atomic.Bool   // the sender closed the connection
	over   chan struct{} // closed when the inbound bridge has stopped reading
	err    error         // why the connection ended; set before over is closed
}

// SharesConnection reports whether the inbound connection can also carry outbound messages. Such a
// connection uses the configured client ID without a suffix.
func (c *connector) SharesConnection() bool {
	return c.Settings.ClientID != "" && len(c.In) > 0 && !c.Settings.SeparateInbound && !c.broker.keepsSeparate.Load()
}

// IsSharedOpen implements driver.Duplex.
func (c *connector) IsSharedOpen() bool { return c.broker.shared.Load() != nil }

// checkSeparateSession sets keepsSeparate if the remote broker still has a session from an earlier,
// separate inbound connection. Abandoning that session would lose its queued messages.
//
// A separate inbound connection also has a session on the local broker, so the remote broker is
// checked only if that local session exists. The local session is replicated, so the check works on
// any node.
func (c *connector) checkSeparateSession(ctx context.Context) error {
	local, err := c.dialLocal(ctx, separateSuffix, false)
	if err != nil {
		return err
	}
	if !local.resumed {
		local.endSession()
		return nil
	}
	o := client.Options{ClientID: c.SeparateReceiverID(), Bridge: true}
	requestPersistentSession(&o)
	remote, err := c.dial(ctx, &o)
	switch {
	case err != nil && !isIdentityRefused(err):
		local.disconnect()
		return err
	case err == nil && remote.resumed:
		c.broker.keepsSeparate.Store(true)
		c.Log.Info("connector keeps its separate inbound connection, because the remote broker has a session for that connection's client ID", "connector", c.Name, "client_id", o.ClientID)
		remote.disconnect()
		local.disconnect()
		return nil
	case err == nil:
		remote.endSession()
	}
	local.endSession()
	return nil
}

// isIdentityRefused reports whether a broker refused a connection because of its client ID.
func isIdentityRefused(err error) bool {
	refused, ok := errors.AsType[*client.ConnectRefusedError](err)
	return ok && (refused.Connack.Code == mqtt.ClientIdentifierNotValid || refused.Connack.Code == mqtt.NotAuthorized)
}
