package mqtt

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// tryBroker opens a test connection and returns a description of the remote broker's capabilities.
func (c *connector) tryBroker(ctx context.Context) (string, error) {
	conn, err := c.dial(ctx, &client.Options{ClientID: c.probeID(), CleanStart: true})
	// The test uses a separate client ID, because the configured ID would take over the connector's
	// session. Some brokers accept only the configured ID. A refused test therefore counts as a
	// success if the connector itself is connected.
	if _, refused := errors.AsType[*client.ConnectRefusedError](err); c.Settings.ClientID != "" && (refused || driver.IsClosedByPeer(err)) {
		if c.Runner.IsUp() {
			return fmt.Sprintf("the connector is connected; the remote broker refused the separate test connection, which uses the client ID %s", c.probeID()), nil
		}
		err = fmt.Errorf("client ID %s: %w", c.probeID(), err)
	}
	if driver.IsClosedByPeer(err) && c.Settings.Version == "5" {
		err = fmt.Errorf(`%w: the remote broker closed the connection; if that broker supports only MQTT 3.1.1, set "version: 3.1.1" for the connector`, err)
	}
	if err != nil {
		return "", err
	}
	result := "connected with MQTT 3.1.1"
	if conn.version == mqtt.V5 {
		result = fmt.Sprintf("connected with MQTT 5.0, up to %d messages in flight", conn.receiveMaximum)
	}
	if conn.maxPacketSize < 1<<30 {
		result += fmt.Sprintf(", packets up to %d bytes", conn.maxPacketSize)
	}
	if conn.qos == 0 {
		result += ", QoS 0 only"
	}
	if !conn.retain {
		result += ", retained messages not supported"
	}
	conn.disconnect()
	if !c.IsDraft && (len(c.In) > 0 && !c.Settings.CleanSession || c.Settings.ExactlyOnce) {
		result += c.trySession(ctx)
	}
	return result, nil
}
