package connector

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/internal/connector/driver"
)

// sharesConnection reports whether the inbound connection also carries outbound messages.
func (c *connector) sharesConnection() bool {
	d, ok := c.driver.(driver.Duplex)
	return ok && d.SharesConnection()
}

// UsesSharedConnection reports whether the sender must send on the inbound connection.
func (ps *partitionSender) UsesSharedConnection() bool {
	return ps.c.sharesConnection() && ps.c.clientID(ps.p) == ps.c.Settings.ClientID
}

// waitForSharedConnection blocks until the inbound connection is open, if the sender needs that
// connection. It returns false if the sender must stop.
func (ps *partitionSender) waitForSharedConnection(ctx context.Context) bool {
	for ps.UsesSharedConnection() && !ps.c.driver.(driver.Duplex).IsSharedOpen() {
		if cause := ps.c.receiver.Load().currentState().Error; cause != "" && cause != ps.currentState().Error {
			ps.RecordFailure(errors.New(cause))
		}
		ps.waitAsFollower(ctx)
		if ctx.Err() != nil || !ps.shouldSend() {
			return false
		}
	}
	return true
}
