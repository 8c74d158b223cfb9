package connectors

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// bridgeOptions are QoS 1, No Local and Retain As Published.
const bridgeOptions = 1 | 1<<2 | 1<<3

func joinAsConnector(t *testing.T, address, id string) *wire.Conn {
	t.Helper()
	c := wire.Dial(t, wire.TCP, address, wire.V5, id)
	c.Join(wire.Connect{ClientID: id, Clean: true, Props: []wire.Prop{wire.User("millrace-identity", id)}})
	return c
}

func findUserProperty(p wire.Packet, key string) string {
	for _, u := range p.Props.All(wire.UserProperty) {
		if u.Key == key {
			return u.Text
		}
	}
	return ""
}

func hasPath(p wire.Packet) bool {
	return findUserProperty(p, "millrace-via") != "" || findUserProperty(p, "millrace-seal") != ""
}

// A reply that copies all user properties of a bridged request crosses the bridge, in either
// direction, also if it has the request's payload or only some of the properties.
func TestReplyWithCopiedPropertiesIsForwarded(t *testing.T) {
	far := mosquitto(t, "set_tcp_nodelay true")
	here := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(far), "connectors.far.in=down/#", "connectors.far.out=up/#")
	near, there := joined(t, here.TCP, "near"), joined(t, far, "there")
	there.Publish(wire.Publish{Topic: "down/ready", Payload: "ready", QoS: 1, Retain: true})
	near.Subscribe("down/#", bridgeOptions) // subscribe as a bridge to see the forwarding path
	near.Deliver("down/ready", "ready")
	there.Subscribe("up/#", 1)
	exchange := func(asker, replier *wire.Conn, request, reply string) {
		asker.Publish(wire.Publish{Topic: request, Payload: "ON", QoS: 1})
		all := replier.Deliver(request, "ON").Props.All(wire.UserProperty)
		via := slices.DeleteFunc(slices.Clone(all), func(p wire.Prop) bool { return p.Key != "millrace-via" })
		for _, props := range [][]wire.Prop{all, via} {
			for _, payload := range []string{"done", "ON"} {
				replier.Publish(wire.Publish{Topic: reply, Payload: payload, QoS: 1, Props: props})
				asker.Deliver(reply, payload)
			}
		}
	}
	exchange(there, near, "down/lamp", "up/lamp")
	exchange(near, there, "up/lamp", "down/lamp")
}

// Only connectors and bridges receive the path.
func TestPathIsHiddenFromClients(t *testing.T) {
	headers := make(chan []string, 10)
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { headers <- r.Header["Mqtt-User-Property"] }))
	defer hook.Close()
	here := target.Start(t, target.Backends()[0], "queues.declared.log.capture=a", "connectors.hook.url="+hook.URL, "connectors.hook.out=a", "connectors.hook.retained=false").TCP
	live, bridge, connector := joined(t, here, "live"), joined(t, here, "bridge"), joinAsConnector(t, here, "connector")
	offline := returned(t, here, "offline")
	live.Subscribe("a", 0)
	bridge.Subscribe("a", bridgeOptions&^1)
	connector.Subscribe("a", 0)
	offline.Subscribe("a", 1)
	offline.Leave()
	props := []wire.Prop{wire.User("millrace-via", "far"), wire.User("own", "1")}
	joinAsConnector(t, here, "far").Publish(wire.Publish{Topic: "a", Payload: "m", QoS: 1, Retain: true, Props: props})
	late, consumer := joined(t, here, "late"), joined(t, here, "consumer")
	late.Subscribe("a", 1)
	consumer.Subscribe("$queue/log", 1)
	for name, c := range map[string]*wire.Conn{
		"live": live, "offline": returned(t, here, "offline"), "late": late, "consumer": consumer, "bridge": bridge, "connector": connector,
	} {
		if p := c.Message(); hasPath(p) != (c == bridge || c == connector) || findUserProperty(p, "own") != "1" {
			t.Errorf("%s received %v", name, p)
		}
	}
	select {
	case got := <-headers:
		if !slices.Equal(got, []string{"own=1"}) {
			t.Errorf("the webhook received %q", got)
		}
	case <-time.After(testTimeout):
		t.Error("the webhook received nothing")
	}
}

// A client cannot steer a connector with user properties, in a PUBLISH or in a will.
func TestClientPropertiesDoNotSteerConnectors(t *testing.T) {
	far := target.Start(t, target.Backends()[0]).TCP
	here := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(far), "connectors.far.out=a").TCP
	near, there := joined(t, here, "near"), joined(t, far, "there")
	there.Subscribe("a", bridgeOptions)
	near.Publish(wire.Publish{Topic: "a", Payload: "first", QoS: 1})
	path := there.Deliver("a", "first").Props.All(wire.UserProperty)
	for _, props := range [][]wire.Prop{
		path, path[:1], slices.Repeat([]wire.Prop{wire.User("millrace-via", "x")}, 20), {wire.User("retain", "1")}, {wire.User("retain", "0")},
	} {
		near.Publish(wire.Publish{Topic: "a", Payload: "published", QoS: 1, Props: props})
		dying := wire.Dial(t, wire.TCP, here, wire.V5, "dying")
		dying.Join(wire.Connect{ClientID: "dying", Clean: true, Will: &wire.Will{Topic: "a", Payload: "will", QoS: 1, Props: props}})
		dying.Close()
		for _, payload := range []string{"published", "will"} {
			p := there.Deliver("a", payload)
			if p.Retain() || props[0].Key == "retain" && findUserProperty(p, "retain") != props[0].Text {
				t.Errorf("sent with %v, received %v", props, p)
			}
		}
	}
}

// A message in a ring of brokers stops at the broker where it started, even if one link is another
// broker's bridge, which Millrace treats as an ordinary client.
func TestRingThroughForeignBridgeEnds(t *testing.T) {
	second := target.Start(t, target.Backends()[0]).TCP
	first := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(second), "connectors.far.out=a/# -> site/a/#").TCP
	near, pull, push := joined(t, first, "near"), joined(t, second, "pull"), joined(t, first, "push")
	pull.Subscribe("site/#", bridgeOptions)
	for i := range 3 { // a message that went around again would arrive before the next one
		near.Publish(wire.Publish{Topic: "a/b", Payload: fmt.Sprint(i), QoS: 1})
		p := pull.Deliver("site/a/b", fmt.Sprint(i))
		push.Publish(wire.Publish{Topic: strings.TrimPrefix(p.Topic, "site/"), Payload: string(p.Payload), QoS: 1, Props: p.Props.All(wire.UserProperty)})
	}
}
