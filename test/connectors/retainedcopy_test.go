package connectors

import (
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Mosquitto drops the retained messages that exceed its queue, and the bridge copies them anyway.
func TestRetainedCopyExceedsRemoteQueue(t *testing.T) {
	const many = 3000
	for name, setting := range map[string]string{"MQTT 5.0": "version=5", "MQTT 3.1.1": "version=3.1.1", "own client ID": "client_id=site", "exactly once": "exactly_once=true"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			far := mosquitto(t, "max_queued_messages 1000")
			there := joined(t, far, "there")
			for i := range many {
				there.Publish(wire.Publish{Topic: fmt.Sprint("devices/", i), Payload: "online", QoS: 1, Retain: true})
			}
			n, log := startLoggedNode(t, far, "connectors.far.in=devices/# -> copy/#", "connectors.far.timeout=2s", "connectors.far."+setting)
			log.waitFor(t, "connector has all retained messages")
			near := joined(t, n.node.Addr("mqtt").String(), "near")
			near.Subscribe("copy/#", 1)
			near.Subscribe(message.EndMarkerTopic, 0)
			for range many {
				if p := near.Message(); string(p.Payload) != "online" {
					t.Fatalf("got %v before all messages", p)
				}
			}
			near.Deliver(message.EndMarkerTopic, "")
			there.Publish(wire.Publish{Topic: "devices/0", Payload: "live", QoS: 1})
			if p := near.Deliver("copy/0", "live"); p.QoS() != 1 {
				t.Errorf("after the copy: %v", p)
			}
		})
	}
}

// The bridge logs that it has all retained messages only if it has verified that. A route is
// either within Mosquitto's limits or beyond max_queued_bytes, so the speed of the bridge does not
// matter.
func TestRetainedCopyIsVerified(t *testing.T) {
	const routes, perRoute = 4, 800
	const complete, missing = "connector has all retained messages", "connector is missing retained messages"
	for name, c := range map[string]struct {
		setting, want string
		qos           byte
		size          int
	}{
		"routes exceed the socket buffers": {"", complete, 1, 4000},
		"no marker":                        {"sys_interval 0", "connector cannot verify", 1, 10},
		"dropped":                          {"max_queued_bytes 70000", missing, 1, 100},
		"dropped at QoS 0":                 {"max_queued_bytes 70000", missing, 0, 100},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			far := mosquitto(t, "max_queued_messages 1000\n"+c.setting)
			there, payload := joined(t, far, "there"), strings.Repeat("x", c.size)
			filters := "0/#,1/#,2/#,3/#"
			if c.want == missing {
				filters = "+/#"
			}
			for i := range routes * perRoute {
				there.Publish(wire.Publish{Topic: fmt.Sprint(i%routes, "/", i), Payload: payload, QoS: c.qos, Retain: true})
			}
			there.Publish(wire.Publish{Topic: "sync", QoS: 1})
			n, log := startLoggedNode(t, far, "connectors.far.in="+filters, "connectors.far.timeout=2s")
			if log.waitFor(t, c.want); c.want == missing {
				return
			}
			near := joined(t, n.node.Addr("mqtt").String(), "near")
			near.Subscribe("+/+", 1)
			for seen := map[string]bool{}; len(seen) < routes*perRoute; {
				seen[near.Message().Topic] = true
			}
		})
	}
}
