package broker_test

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A purge on a low disk deletes all that MQTT allows from one offline session, also from the disk.
func TestPurgeOfflineSessionOnLowDisk(t *testing.T) {
	n := &nodetest.DiskRig{T: t, Dir: t.TempDir(), Disk: &nodetest.LimitedDisk{}}
	startLimited(n)
	device, other, publisher := nodetest.Join(t, n.Node, "device", true), nodetest.Join(t, n.Node, "other", true), nodetest.Join(t, n.Node, "p", false)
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
	n.SetFreeSpace(1<<28, true)
	n.ExpectPurged("device", 3)
	if got := n.Node.Internals().Broker.Drops().Count(drop.SessionPurged); got != 3 {
		t.Errorf("%d messages are reported as purged, want 3", got)
	}
	n.Must(n.Node.Stop(t.Context()))
	startLimited(n)
	nodetest.Join(t, n.Node, "p", false).Publish(wire.Publish{Topic: "commands/a", Payload: "new", QoS: 1})
	device = nodetest.Join(t, n.Node, "device", true)
	device.Deliver("commands/a", "sent2")
	device.Deliver("commands/a", "new")
	nodetest.Join(t, n.Node, "other", true).Deliver("commands/all", "shared")
}

// A connected client keeps its connection and the message in flight.
func TestPurgeConnectedSession(t *testing.T) {
	for _, expiry := range []uint32{0, 300} {
		n := &nodetest.DiskRig{T: t, Node: nodetest.Start(t, t.TempDir(), nil)}
		device, publisher := wire.Dial(t, wire.TCP, n.Node.Addr("mqtt").String(), wire.V5, "device"), nodetest.Join(t, n.Node, "p", false)
		device.Join(wire.Connect{ClientID: "device", Props: []wire.Prop{wire.Num(wire.SessionExpiry, expiry), wire.Num(wire.ReceiveMaximum, 1)}})
		device.Subscribe("commands", 1)
		for _, payload := range []string{"sent", "queued", "queued"} {
			publisher.Publish(wire.Publish{Topic: "commands", Payload: payload, QoS: 1})
		}
		sent := device.Expect(wire.PUBLISH)
		n.ExpectPurged("device", 2)
		publisher.Publish(wire.Publish{Topic: "commands", Payload: "new", QoS: 1})
		device.Acknowledge(sent)
		device.Deliver("commands", "new")
	}
}
