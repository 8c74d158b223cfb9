package connector

import (
	"context"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/queues"
)

func init() {
	kinds[config.KindBridge] = kind{
		newDriver:        func(c *connector) driver { return &bridgeDriver{c: c} },
		bufferSize:       bridgeBufferSize,
		resyncRetained:   (*connector).resyncLoop,
		retainsMessages:  true,
		triesEachAddress: true,
	}
}

// bridgeDriver is the driver of an MQTT bridge.
type bridgeDriver struct {
	c *connector
}

func (d *bridgeDriver) newOpener(ps *partitionSender) sinkOpener {
	return &brokerOpener{ps: ps}
}

func (d *bridgeDriver) try(ctx context.Context) (string, error) { return d.c.tryBroker(ctx) }

func (d *bridgeDriver) newReceiver(p *queues.Partition) (*connectionKeeper, func(context.Context) error) {
	r := d.c.newInboundBridge(p)
	return &r.connectionKeeper, r.connect
}

func (d *bridgeDriver) addStatus(s *ConnectorStatus) { s.SessionsLost = d.c.broker.sessionsLost.Load() }

func bridgeBufferSize(o *config.Connector) int {
	if o.ExactlyOnce {
		return maxWindow
	}
	return bridgeWindow
}

// brokerState is what the MQTT connections of a connector share. Bridges and local routes both use
// it, so it is not part of either driver.
type brokerState struct {
	// shared holds an open inbound connection that also carries the outbound messages (see
	// sharedConnection). It becomes nil when the sender takes the connection.
	shared atomic.Pointer[sharedConnection]
	// keepsSeparate is set if the connector must keep using a separate inbound connection, because
	// the remote broker still has a session from when the connector used two connections.
	keepsSeparate atomic.Bool

	downgraded   atomic.Bool  // the remote broker does not support QoS 2
	sessionsLost atomic.Int64 // see reportMissingSession
	warnedExpiry atomic.Int64 // last interval logged by warnAboutExpiry, plus one
	spokeMQTT5   atomic.Bool  // the remote broker has accepted MQTT 5.0
	// closesOnMQTT5 counts the times that the remote broker closed an MQTT 5.0 connection right
	// after accepting an MQTT 3.1.1 connection. This is evidence that the broker lacks MQTT 5.0;
	// see negotiateVersion.
	closesOnMQTT5 atomic.Int32
}
