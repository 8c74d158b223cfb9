package connectors

import (
	"bytes"
	"context"
	"log/slog"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// editableNode is a node in this process whose settings a test changes.
type editableNode struct {
	t    *testing.T
	base []string
	node *millrace.Node
}

func startEditableNode(t *testing.T, base []string, settings ...string) *editableNode {
	n := &editableNode{t: t, base: append(base, "node.data_dir="+t.TempDir(), "listeners.mqtt.address=127.0.0.1:0", "admin.address=")}
	t.Cleanup(n.stop)
	n.restart(settings...)
	return n
}

func (n *editableNode) loadConfig(settings []string) *config.Config {
	var flags []config.Flag
	for _, s := range append(settings, n.base...) {
		key, value, _ := strings.Cut(s, "=")
		flags = append(flags, config.Flag{Name: s, Key: key, Value: value})
	}
	cfg, err := config.Load(config.Source{Flags: flags})
	if err != nil {
		n.t.Fatal(err)
	}
	return cfg
}

func (n *editableNode) stop() {
	if n.node != nil {
		if err := n.node.Stop(context.Background()); err != nil {
			n.t.Error(err)
		}
		n.node = nil
	}
}

func (n *editableNode) restart(settings ...string) {
	n.stop()
	var err error
	if n.node, err = millrace.Start(context.Background(), n.loadConfig(settings), slog.New(slog.DiscardHandler)); err != nil {
		n.t.Fatal(err)
	}
}

func (n *editableNode) reload(settings ...string) {
	if err := n.node.Reload(n.loadConfig(settings)); err != nil {
		n.t.Fatal(err)
	}
}

func (n *editableNode) join(id string) *wire.Conn {
	return joined(n.t, n.node.Addr("mqtt").String(), id)
}

// expectNoRoute consumes count dead letters with the reason no_route, numbered from 0.
func expectNoRoute(t *testing.T, c *wire.Conn, queue string, count int) {
	t.Helper()
	c.Subscribe("$queue/"+queue, 1)
	for seen := map[int]bool{}; len(seen) < count; {
		p := c.Message()
		i, err := strconv.Atoi(string(p.Payload))
		if err != nil || i >= count || findUserProperty(p, "dlq-reason") != "no_route" {
			t.Fatalf("unexpected dead letter %v", p)
		}
		seen[i] = true
	}
}

// A backlog that no longer matches the out setting is dead-lettered, for every kind of connector.
func TestBacklogWithoutRouteIsDeadLettered(t *testing.T) {
	const out = "connectors.far.out="
	for _, c := range []struct {
		name, scheme, before, after, topic, letters string
		restart                                     bool
	}{
		{"bridge", "mqtt", out + "v1/# -> site/#", out + "v2/# -> site/#", "v1/a", "connector.far.dlq", false},
		{"direction", "mqtt", out + "v1/#", "connectors.far.in=v1/#", "v1/a", "connector.far.dlq", false},
		{"webhook", "http", out + "v1/#", out + "v2/#", "v1/a", "connector.far.dlq", true},
		{"Kafka", "kafka", out + "v1/# -> t", out + "v2/# -> t", "v1/a", "connector.far.dlq", false},
		{"shared queue", "mqtt", out + "$queue/q/v1/#", out + "$queue/q/v2/#", "$queue/q/v1/a", "q.dlq", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			const total = 150 // more than one batch of dead letters
			n := startEditableNode(t, []string{"connectors.far.url=" + c.scheme + "://127.0.0.1:1"}, c.before)
			near := n.join("near")
			near.Publish(wire.Publish{Topic: strings.Replace(c.topic, "v1", "never", 1), Payload: "not routed before either", QoS: 1})
			for i := range total {
				near.Publish(wire.Publish{Topic: c.topic, Payload: strconv.Itoa(i), QoS: byte((i + 1) / total)})
			}
			if c.restart {
				n.restart(c.after)
			} else {
				n.reload(c.after)
			}
			expectNoRoute(t, n.join("operator"), c.letters, total)
		})
	}
}

// Messages that wait for a connector while it has no route for their queue are dead-lettered if the
// route returns with another filter.
func TestBacklogOfSuspendedRouteIsDeadLettered(t *testing.T) {
	const out, total = "connectors.far.out=", 5
	n := startEditableNode(t, []string{"connectors.far.url=mqtt://127.0.0.1:1"}, out+"$queue/q/v1/#")
	n.reload(out + "other/#")
	n.restart(out + "other/#")
	near := n.join("near")
	for i := range total {
		near.Publish(wire.Publish{Topic: "$queue/q/v1/a", Payload: strconv.Itoa(i), QoS: 1})
	}
	n.reload(out + "$queue/q/v2/#")
	expectNoRoute(t, n.join("operator"), "q.dlq", total)
}

// If a filter is removed from the in setting, the messages that the remote broker had queued for it
// are dead-lettered, and the subscription ends.
func TestInboundBacklogWithoutRouteIsDeadLettered(t *testing.T) {
	far := target.Start(t, target.Backends()[0]).TCP
	there := joined(t, far, "there")
	for _, topic := range []string{"v1/ready", "v2/ready"} {
		there.Publish(wire.Publish{Topic: topic, Payload: "ready", QoS: 0, Retain: true})
	}
	there.Ping()
	n := startEditableNode(t, []string{"connectors.far.url=" + process.URL(far)}, "connectors.far.in=v1/#")
	near := n.join("near")
	near.Subscribe("v1/ready", 1)
	near.Deliver("v1/ready", "ready")
	n.stop()
	const total = 5
	for i := range total {
		there.Publish(wire.Publish{Topic: "v1/a", Payload: strconv.Itoa(i), QoS: 1})
	}
	n.restart("connectors.far.in=v2/#")
	expectNoRoute(t, n.join("operator"), "connector.far.refused", total)
	// The connector acknowledges these after it has sent UNSUBSCRIBE, but nothing shows when the
	// remote broker has processed that.
	const noMatchingSubscribers = 0x10
	waitUntil(t, "the connector has unsubscribed from v1/#", func() bool {
		return there.Publish(wire.Publish{Topic: "v1/a", Payload: "later", QoS: 1}).Code == noMatchingSubscribers
	})
}

// A message that is too large for a capturing queue is dead-lettered, and does not block the
// messages behind it. Its reason code is that of a temporary rejection.
func TestOversizedMessageDoesNotBlockABridge(t *testing.T) {
	small := []string{"queues.declared.audit.capture=a/#", "queues.declared.audit.max_message_size=1KiB"}
	for direction, letters := range map[string]string{"in": "connector.far.refused", "out": "connector.far.dlq"} {
		t.Run(direction, func(t *testing.T) {
			var nearSettings, farSettings []string
			if direction == "in" {
				nearSettings = small
			} else {
				farSettings = small
			}
			far := target.Start(t, target.Backends()[0], farSettings...).TCP
			near := startEditableNode(t, []string{"connectors.far.url=" + process.URL(far), "connectors.far." + direction + "=a/#"}, nearSettings...)
			publisher, subscriber := near.join("near"), joined(t, far, "far")
			if direction == "in" {
				publisher, subscriber = subscriber, publisher
			}
			subscriber.Subscribe("a/#", 1)
			publisher.Publish(wire.Publish{Topic: "a/ready", Payload: "ready", QoS: 1, Retain: true})
			subscriber.Message()
			publisher.Publish(wire.Publish{Topic: "a/large", Payload: strings.Repeat("x", 2000), QoS: 1})
			operator := near.join("operator")
			operator.Subscribe("$queue/"+letters+"/#", 1)
			if p := operator.Message(); len(p.Payload) != 2000 {
				t.Errorf("unexpected dead letter %v", p)
			}
			publisher.Publish(wire.Publish{Topic: "a/next", Payload: "next", QoS: 1})
			p := subscriber.Message()
			for i := 0; i < 10 && p.Topic == "a/ready"; i++ { // it is sent again after a reconnect
				p = subscriber.Message()
			}
			if p.Topic != "a/next" {
				t.Errorf("received %v, want a/next", p)
			}
		})
	}
}

// An UNSUBSCRIBE that is lost with its connection is sent again.
func TestLostUnsubscribeIsRepeated(t *testing.T) {
	far := target.Start(t, target.Backends()[0]).TCP
	there, e := joined(t, far, "there"), &endpoint{link: newShapedLink(t, far)}
	const noMatchingSubscribers = 0x10
	isSubscribed := func() bool { return there.Publish(wire.Publish{Topic: "v1/a", QoS: 1}).Code != noMatchingSubscribers }
	n := startEditableNode(t, []string{"connectors.far.url=" + process.URL(e.link.address())}, "connectors.far.in=v1/#")
	waitUntil(t, "the connector has subscribed", isSubscribed)
	n.stop()
	var isLost atomic.Bool
	e.relayUnless(t, far, func(written []byte) bool { return bytes.Contains(written, []byte("v1/#")) && !isLost.Swap(true) })
	n.restart("connectors.far.in=v2/#")
	waitUntil(t, "the connector has unsubscribed", func() bool { return !isSubscribed() })
}
