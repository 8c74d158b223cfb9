package node

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func (t *tight) expectPurged(id string, want int) {
	t.Helper()
	if got, found, err := t.node.broker.PurgeSession(t.Context(), id); got != want || !found || err != nil {
		t.Fatalf("the purge has deleted %d messages, want %d (found: %v, error: %v)", got, want, found, err)
	}
}

// A purge on a low disk deletes all that MQTT allows from one offline session, also from the disk.
func TestPurgeOfflineSessionOnLowDisk(t *testing.T) {
	n := &tight{T: t, dir: t.TempDir(), disk: &limited{}}
	n.startLimited()
	device, other, publisher := join(t, n.node, "device", true), join(t, n.node, "other", true), join(t, n.node, "p", false)
	device.Subscribe("commands/#", 2)
	other.Subscribe("commands/all", 1)
	other.Leave()
	publisher.Publish(wire.Publish{Topic: "commands/a", Payload: "sent1", QoS: 1})
	publisher.Publish(wire.Publish{Topic: "commands/a", Payload: "sent2", QoS: 2})
	device.Expect(wire.PUBLISH)
	device.Expect(wire.PUBLISH)
	device.Leave()
	publisher.Publish(wire.Publish{Topic: "commands/a", Payload: "queued", QoS: 2})
	publisher.Publish(wire.Publish{Topic: "commands/all", Payload: "shared", QoS: 1})
	n.setFreeSpace(1<<28, true)
	n.expectPurged("device", 3)
	if got := n.node.broker.Drops().Count(drop.SessionPurged); got != 3 {
		t.Errorf("%d messages are reported as purged, want 3", got)
	}
	n.must(n.node.Stop(t.Context()))
	n.startLimited()
	join(t, n.node, "p", false).Publish(wire.Publish{Topic: "commands/a", Payload: "new", QoS: 1})
	device = join(t, n.node, "device", true)
	device.Deliver("commands/a", "sent2")
	device.Deliver("commands/a", "new")
	join(t, n.node, "other", true).Deliver("commands/all", "shared")
}

// A connected client keeps its connection and the message in flight.
func TestPurgeConnectedSession(t *testing.T) {
	for _, expiry := range []uint32{0, 300} {
		n := &tight{T: t, node: start(t, t.TempDir(), nil)}
		device, publisher := wire.Dial(t, wire.TCP, n.node.Addr("mqtt").String(), wire.V5, "device"), join(t, n.node, "p", false)
		device.Join(wire.Connect{ClientID: "device", Props: []wire.Prop{wire.Num(wire.SessionExpiry, expiry), wire.Num(wire.ReceiveMaximum, 1)}})
		device.Subscribe("commands", 1)
		for _, payload := range []string{"sent", "queued", "queued"} {
			publisher.Publish(wire.Publish{Topic: "commands", Payload: payload, QoS: 1})
		}
		sent := device.Expect(wire.PUBLISH)
		n.expectPurged("device", 2)
		publisher.Publish(wire.Publish{Topic: "commands", Payload: "new", QoS: 1})
		device.Acknowledge(sent)
		device.Deliver("commands", "new")
	}
}
