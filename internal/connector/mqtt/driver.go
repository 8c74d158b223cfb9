// Package mqtt has the two kinds of connector that speak MQTT: bridges to a remote broker, and
// local routes.
package mqtt

import (
	"context"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
)

func init() {
	driver.Register(config.KindBridge, driver.Kind{
		New:              func(c *driver.Instance) driver.Driver { return newConnector(c) },
		BufferSize:       bridgeBufferSize,
		ResendsRetained:  true,
		RetainsMessages:  true,
		TriesEachAddress: true,
	})
	driver.Register(config.KindLocal, driver.Kind{
		New:             func(c *driver.Instance) driver.Driver { return newConnector(c) },
		ShowAddress:     driver.ShowWholeAddress,
		DefaultClientID: func(c *driver.Instance) string { return "connector/" + c.Name + ".local" },
		MarksRoutes:     true,
		RetainsMessages: true,
	})
}

// connector is the driver.Driver of a bridge or of local routes.
type connector struct {
	*driver.Instance
	isLocal  bool                  // the destination is the local broker
	receives []driver.TopicMapping // the inbound routes
	broker   brokerState
}

func newConnector(c *driver.Instance) *connector {
	return &connector{Instance: c, isLocal: c.Settings.Kind() == config.KindLocal, receives: driver.NewTopicMappings(c.In, false)}
}

// NewOpener implements driver.Driver.
func (c *connector) NewOpener(w driver.Sender) driver.Opener { return &brokerOpener{c: c, w: w} }

// Try implements driver.Driver.
func (c *connector) Try(ctx context.Context) (string, error) {
	if c.isLocal {
		return c.tryLocal(ctx)
	}
	return c.tryBroker(ctx)
}

// NewReceiver implements driver.InboundDriver.
func (c *connector) NewReceiver(k driver.Keeper) func(context.Context) error {
	return c.newInboundBridge(k).connect
}

// bridgeBufferSize returns the most for QoS 1. On a high-latency link, the throughput of such a
// bridge is limited only by the number of messages in flight.
func bridgeBufferSize(o *config.Connector) int {
	if o.ExactlyOnce {
		return driver.MaxWindow
	}
	return driver.MaxBufferSize
}

// brokerState is what the MQTT connections of a connector share.
type brokerState struct {
	// shared holds an open inbound connection that also carries the outbound messages (see
	// sharedConnection). It becomes nil when the sender takes the connection.
	shared atomic.Pointer[sharedConnection]
	// keepsSeparate is set if the connector must keep using a separate inbound connection, because
	// the remote broker still has a session from when the connector used two connections.
	keepsSeparate atomic.Bool

	downgraded   atomic.Bool  // the remote broker does not support QoS 2
	warnedExpiry atomic.Int64 // last interval logged by warnAboutExpiry, plus one
	spokeMQTT5   atomic.Bool  // the remote broker has accepted MQTT 5.0
	// closesOnMQTT5 counts the times that the remote broker closed an MQTT 5.0 connection right
	// after accepting an MQTT 3.1.1 connection. This is evidence that the broker lacks MQTT 5.0;
	// see negotiateVersion.
	closesOnMQTT5 atomic.Int32
}
