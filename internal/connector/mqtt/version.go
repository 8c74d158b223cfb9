package mqtt

import (
	"context"
	"errors"
	"net"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// negotiateVersion connects with the best protocol version that the settings and the remote broker
// allow, and stores that version in o. Every call starts with MQTT 5.0 again, so no downgrade
// outlasts a connection.
func (c *connector) negotiateVersion(ctx context.Context, o *client.Options) (conn *brokerConnection, p *mqtt.Properties, err error) {
	if c.Settings.Version != "3.1.1" {
		o.Version = mqtt.V5
		conn, p, err = openConnection(ctx, o)
		// Some brokers without MQTT 5.0, such as ActiveMQ 5.17.2, close the connection instead of
		// refusing the version. But a broker that is starting also closes connections, and
		// downgrading by mistake is harmful: it can make RabbitMQ 4.2 lose the session's
		// subscriptions. So downgrade only after the broker has repeatedly accepted an MQTT 3.1.1
		// connection and then closed an MQTT 5.0 connection. proofs is the required number of
		// repetitions.
		const proofs = 2
		unexplained := func() bool { return driver.IsClosedByPeer(err) && !c.broker.spokeMQTT5.Load() }
		for unexplained() && c.broker.closesOnMQTT5.Load() < proofs {
			if !c.acceptsMQTT311(ctx, *o) {
				c.broker.closesOnMQTT5.Store(0)
				return nil, nil, err
			}
			conn, p, err = openConnection(ctx, o)
			if driver.IsClosedByPeer(err) {
				c.broker.closesOnMQTT5.Add(1)
			}
		}
		if err == nil {
			c.broker.spokeMQTT5.Store(true)
		}
		if err == nil || c.Settings.Version != "5" || !unexplained() && !isVersionRefused(err) {
			return conn, p, err
		}
	}
	o.Version = mqtt.V311
	conn, p, err = openConnection(ctx, o)
	if err != nil && o.Bridge && (driver.IsClosedByPeer(err) || isVersionRefused(err)) {
		o.Bridge = false // the bridge flag is not part of the standard
		conn, p, err = openConnection(ctx, o)
	}
	return conn, p, err
}

// acceptsMQTT311 reports whether a test connection with MQTT 3.1.1 gets a CONNACK. A CONNACK that
// refuses the client ID counts too.
func (c *connector) acceptsMQTT311(ctx context.Context, o client.Options) bool {
	if c.Settings.Version != "5" {
		return false
	}
	o.Version, o.ClientID, o.CleanStart, o.Bridge, o.Will = mqtt.V311, c.probeID(), true, false, nil
	conn, _, err := openConnection(ctx, &o)
	if refused, ok := errors.AsType[*client.ConnectRefusedError](err); ok {
		return refused.Connack.Code != mqtt.ServerUnavailable
	} else if err != nil {
		return false
	}
	conn.disconnect()
	return true
}

// isVersionRefused reports whether a connect error shows that the broker lacks the protocol
// version: it refused the version, or replied in another format.
func isVersionRefused(err error) bool {
	if refused, ok := errors.AsType[*client.ConnectRefusedError](err); ok {
		return refused.Connack.Code == mqtt.UnsupportedProtocolVersion
	}
	_, network := errors.AsType[*net.OpError](err)
	return !network && !driver.IsClosedByPeer(err) && !errors.Is(err, client.ErrTLS) && !errors.Is(err, context.DeadlineExceeded)
}
