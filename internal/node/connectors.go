package node

import (
	"context"
	"math/rand/v2"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/connect"
	"github.com/millrace-mq/millrace/internal/metrics"
	"github.com/millrace-mq/millrace/internal/netpoll"
)

// connectors says in the words of the admin API how connectors stand, on all nodes.
type connectors struct{ n *Node }

func (c connectors) Status(ctx context.Context) (byNode map[string][]connect.ConnectorStatus, missing []string) {
	m := c.n.store.member
	byNode = map[string][]connect.ConnectorStatus{c.n.name: m.connects.Load().Status()}
	if m.mesh == nil {
		return byNode, nil
	}
	for _, n := range m.queues.Load().Nodes() {
		if n.Number == m.id.Node {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, answerTime)
		list, err := askNode[[]connect.ConnectorStatus](limited, m, &n, "Connectors", &struct{}{}, nil)
		cancel()
		if err != nil {
			missing = append(missing, n.Name)
			continue
		}
		byNode[n.Name] = *list
	}
	return byNode, missing
}

func (c connectors) Try(ctx context.Context, name string) (string, error) {
	return c.n.store.member.connects.Load().Try(ctx, name)
}

func (c connectors) Sync(ctx context.Context, name string) (int, error) {
	return c.n.store.member.connects.Load().Sync(ctx, name)
}

// enterAsConnector gives a connector a connection to this node, by which it publishes what it
// brings.
func (n *Node) enterAsConnector(name string) (net.Conn, error) {
	return n.enter(connectorDoor(name))
}

// enter gives a connection to this node that seems to come by a listener of that name.
func (n *Node) enter(listener string) (net.Conn, error) {
	door := &broker.Listener{Name: listener}
	loops := n.poller.Loops()
	return loops[rand.IntN(len(loops))].Connect(&net.UnixAddr{Name: door.Name, Net: "unix"}, func(c *netpoll.Conn) netpoll.Handler {
		return n.broker.Accept(c, door)
	})
}

// connectorDoor is the name of the listener that a connector seems to come by. None has a dot in
// its name.
func connectorDoor(name string) string { return "connectors." + name }

func (n *Node) sampleConnectors(s *metrics.Sample) {
	s.ConnectorUp, s.ConnectorSent = map[string]uint64{}, map[string]uint64{}
	s.ConnectorReceived, s.ConnectorSetAside = map[string]uint64{}, map[string]uint64{}
	for _, c := range n.store.member.connects.Load().Status() {
		s.ConnectorSent[c.Name], s.ConnectorReceived[c.Name], s.ConnectorSetAside[c.Name] = uint64(c.Sent), uint64(c.Received), uint64(c.SetAside)
		for _, p := range c.Connections() {
			if up, known := s.ConnectorUp[c.Name]; p.Sends && (!known || up == 1) {
				s.ConnectorUp[c.Name] = 0
				if p.Up {
					s.ConnectorUp[c.Name] = 1
				}
			}
		}
	}
}

// connectorPatience is how long a connector may be without a connection before that is an alarm.
const connectorPatience = time.Minute

func (a *alarms) ofConnectors(all []connect.ConnectorStatus) {
	for _, c := range all {
		for _, p := range c.Connections() {
			if p.Sends && !p.Up && time.Since(p.Since) > connectorPatience {
				a.add("connector_waits", "warning", c.Name, "no connection to %s for %s: %s", c.Address, time.Since(p.Since).Round(time.Minute), p.Error)
				break
			}
		}
	}
}
