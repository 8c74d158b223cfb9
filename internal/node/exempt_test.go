package node_test

import (
	"net"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const readerRules = "rules:\n  - {clients: [\"reader*\"], allow: subscribe}\n"

// addOpenListener adds the listener "open", which has `login: off`.
func addOpenListener(c *config.Config) {
	c.Listeners["open"] = config.Listener{Type: "mqtt", Address: "127.0.0.1:0", Login: "off"}
}

// joinExempt connects through the listener "open", or as a connector or the admin API does.
func joinExempt(t *testing.T, n *node.Node, listener string, p wire.Connect) *wire.Conn {
	t.Helper()
	dial := func() (net.Conn, error) { return n.ConnectInProcess(listener) }
	if listener == "open" {
		dial = func() (net.Conn, error) { return net.Dial("tcp", n.Addr(listener).String()) }
	}
	conn, err := dial()
	if err != nil {
		t.Fatal(err)
	}
	c := wire.New(t, conn, wire.V5, listener)
	p.ClientID, p.Clean = "writer", true
	c.Join(p)
	return c
}

// ACL rules do not withhold the retained messages of an exempt publisher, but do withhold those of
// an anonymous client of an ordinary listener that has the same client ID.
func TestExemptPublishersAreNotRechecked(t *testing.T) {
	for _, listener := range []string{"open", node.ConnectorListenerName("far"), node.AdminListenerName} {
		t.Run(listener, func(t *testing.T) {
			n := nodetest.StartWithRules(t, readerRules+"  - allow: publish\n", addOpenListener)
			away := nodetest.Join(t, n.Node, "reader-away", true)
			away.Subscribe("data/#", 1)
			away.Leave()
			ordinary := nodetest.Join(t, n.Node, "writer", false)
			ordinary.Publish(wire.Publish{Topic: "data/revoked", Payload: "x", QoS: 1, Retain: true})
			ordinary.Leave()

			will := &wire.Will{Topic: "will", Payload: "gone", QoS: 1}
			exempt := joinExempt(t, n.Node, listener, wire.Connect{Will: will})
			exempt.Publish(wire.Publish{Topic: "data/kept", Payload: "1", QoS: 1, Retain: true})
			n.SetRules(t, readerRules)
			nodetest.WaitForRightsReview(t, exempt)
			exempt.Publish(wire.Publish{Topic: "data/reloaded", Payload: "2", QoS: 1})

			away = nodetest.Join(t, n.Node, "reader-away", true)
			away.Deliver("data/revoked", "x")
			away.Deliver("data/kept", "1")
			away.Deliver("data/reloaded", "2")
			reader := nodetest.Join(t, n.Node, "reader", false)
			reader.Subscribe("#", 1)
			reader.Deliver("data/kept", "1")
			reader.Quiet()
			exempt.Close()
			reader.Deliver("will", "gone")
		})
	}
}
