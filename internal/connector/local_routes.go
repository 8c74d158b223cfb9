package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"net"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// A connector with local routes is a brokerSink whose connection ends in this process. Its messages
// take the same path as those of a client, so the broker applies its limits and protects its own
// topics.

func init() {
	kinds[config.KindLocal] = kind{
		newDriver:       func(c *connector) driver { return &localDriver{c: c} },
		showAddress:     showWholeAddress,
		defaultClientID: func(c *connector) string { return "connector/" + c.Name + ".local" },
		routeID:         (*connector).routeID,
		retainsMessages: true,
	}
}

// localDriver is the driver of a connector with local routes.
type localDriver struct {
	c *connector
}

func (d *localDriver) newOpener(ps *partitionSender) sinkOpener {
	return &brokerOpener{ps: ps, isLocal: true}
}

func (d *localDriver) try(ctx context.Context) (string, error) { return d.c.tryLocal(ctx) }

func (d *localDriver) addStatus(s *ConnectorStatus) { s.SessionsLost = d.c.broker.sessionsLost.Load() }

// dialOwnBroker opens the connection of a local route's sender. The caller sets the client ID and
// session options in o.
func (c *connector) dialOwnBroker(ctx context.Context, o *client.Options) (*brokerConnection, error) {
	o.URL = "mqtt://this"
	o.Version = mqtt.V5
	o.Timeout = c.o.Timeout
	o.Dial = func(context.Context, string, string) (net.Conn, error) { return c.set.o.Enter(c.Name) }
	c.addIdentity(o)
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

// routeID returns the value of message.RouteProperty for one of the connector's local routes. It is
// the same on all nodes of a cluster, and differs between clusters.
func (c *connector) routeID(r *config.ConnectorRoute) string {
	h := fnv.New64a()
	fmt.Fprintf(h, "%q %q %q %q", c.set.self, c.Name, r.Filter, r.Topic)
	return fmt.Sprintf("%016x", h.Sum64())
}

// errLoop is the result for a message that matches a local route that it has already passed.
var errLoop = errors.New("the message has already passed this local route")

// propFailure is the user property that explains why a message was published to a route's else
// topic.
const propFailure = "route-failure"

// markLocalHop returns the properties with which a local route republishes m, appended to dst. It
// returns an error if m must not be published.
func (c *connector) markLocalHop(dst []byte, m *outgoingMessage) ([]byte, error) {
	if passed := len(message.ReadRoutes(m.props)); passed >= maxHops {
		return dst, fmt.Errorf("the message has already passed %d local routes, which is the limit; check the routes for a loop", passed)
	}
	pattern := m.route.Topic
	if m.failure != "" {
		pattern = m.route.Else
	}
	if err := checkLocalTopic(pattern, string(m.from), string(m.topic)); err != nil {
		return dst, err
	}
	if err := c.set.o.CheckTopic(m.topic); err != nil {
		return dst, fmt.Errorf("the route maps the message to the topic %.100q: %w", m.topic, err)
	}
	if m.failure != "" {
		dst = mqtt.UserProperties(dst).Append(propFailure, m.failure)
	}
	props := m.props
	// Outside the tenants, the global Response Topic stays, so that a response reaches the tenant.
	if from, to := tenant.OfTopic(m.from), tenant.OfTopic(m.topic); to != "" && to != from {
		var err error
		props, err = tenant.MoveResponseTopic(props, cmp.Or(from, to), to)
		if err != nil {
			return dst, err
		}
	}
	return message.AppendRoute(dst, props, c.routeID(m.route), m.from, m.topic, m.payload), nil
}
