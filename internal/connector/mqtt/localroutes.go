package mqtt

import (
	"cmp"
	"context"
	"fmt"
	"net"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// A connector with local routes is a brokerSink whose connection ends in this process. Its messages
// take the same path as those of a client, so the broker applies its limits and protects its own
// topics.

// dialOwnBroker opens the connection of a local route's sender. The caller sets the client ID and
// session options in o.
func (c *connector) dialOwnBroker(ctx context.Context, o *client.Options) (*brokerConnection, error) {
	o.URL = "mqtt://this"
	o.Version = mqtt.V5
	o.Timeout = c.Settings.Timeout
	o.Dial = func(context.Context, string, string) (net.Conn, error) { return c.Enter(c.Name) }
	c.AddIdentity(o)
	conn, _, err := openConnection(ctx, o)
	if err != nil {
		return nil, fmt.Errorf("local broker: %w", err)
	}
	return conn, nil
}

// readLocal is like read for the local broker. After a temporary rejection, it reads the remaining
// acknowledgements before it ends the connection. Otherwise every retry would duplicate the
// messages that were in flight to other destinations.
func (b *brokerSink) readLocal() {
	defer close(b.over)
	var body []byte
	for {
		head, packet, err := b.readPacket(body)
		isBroken := err != nil
		body = packet
		if !isBroken {
			err = b.handlePacket(head, packet)
		}
		if !isBroken && head.Type == mqtt.PUBACK {
			b.unanswered.Add(-1)
		}
		b.closeErr = cmp.Or(b.closeErr, err)
		if err != nil {
			b.isEnding.Store(true)
		}
		isOver := isBroken || b.closeErr != nil && b.unanswered.Load() == 0
		if isOver || b.r.Buffered() == 0 {
			b.reportResults()
		}
		if isOver {
			_ = b.conn.Close() // unblocks a pending write
			return
		}
	}
}

func (c *connector) tryLocal(ctx context.Context) (string, error) {
	conn, err := c.dialOwnBroker(ctx, &client.Options{ClientID: "connector/" + c.Name + ".test", CleanStart: true})
	if err != nil {
		return "", err
	}
	conn.disconnect()
	return "the local broker accepts the connection; message delivery was not tested", nil
}

// propFailure is the user property that explains why a message was published to a route's else
// topic.
const propFailure = "route-failure"

// markLocalHop returns the properties with which a local route republishes m, appended to dst. It
// returns an error if m must not be published.
func (c *connector) markLocalHop(dst []byte, m *driver.Outgoing) ([]byte, error) {
	if passed := len(message.ReadRoutes(m.Props)); passed >= driver.MaxHops {
		return dst, fmt.Errorf("the message has already passed %d local routes, which is the limit; check the routes for a loop", passed)
	}
	pattern := m.Route.Topic
	if m.Failure != "" {
		pattern = m.Route.Else
	}
	if err := driver.CheckLocalTopic(pattern, string(m.From), string(m.Topic)); err != nil {
		return dst, err
	}
	if err := c.CheckTopic(m.Topic); err != nil {
		return dst, fmt.Errorf("the route maps the message to the topic %.100q: %w", m.Topic, err)
	}
	if m.Failure != "" {
		dst = mqtt.UserProperties(dst).Append(propFailure, m.Failure)
	}
	props := m.Props
	// Outside the tenants, the global Response Topic stays, so that a response reaches the tenant.
	if from, to := tenant.OfTopic(m.From), tenant.OfTopic(m.Topic); to != "" && to != from {
		var err error
		props, err = tenant.MoveResponseTopic(props, cmp.Or(from, to), to)
		if err != nil {
			return dst, err
		}
	}
	return message.AppendRoute(dst, props, c.RouteID(m.Route), m.From, m.Topic, m.Payload), nil
}
