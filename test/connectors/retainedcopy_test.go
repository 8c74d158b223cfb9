package connectors

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/test/wire"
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
