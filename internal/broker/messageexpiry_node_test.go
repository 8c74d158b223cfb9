package broker_test

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// expiring returns a QoS 1 message with a Message Expiry Interval.
func expiring(topic, payload string, seconds uint32) wire.Publish {
	return wire.Publish{Topic: topic, Payload: payload, QoS: 1, Props: []wire.Prop{wire.Num(wire.MessageExpiry, seconds)}}
}

// storedPayloads is a sessionstore.LoadVisitor that lists all stored messages.
type storedPayloads struct {
	nodetest.RetainedVisitor
	list []string
}

func (s *storedPayloads) Session(_ uint64, n *session.Snapshot) error {
	for _, o := range append(n.Inflight, n.Waiting...) {
		s.list = append(s.list, string(o.Message.Payload))
	}
	return nil
}

// stopAndExpectStored stops the node, and checks the payloads in its sessions and retained store.
func stopAndExpectStored(t *nodetest.DiskRig, want string) {
	t.Helper()
	t.Must(t.Node.Stop(t.Context()))
	var stored storedPayloads
	stored.RetainedVisitor = func(m *message.Message) { stored.list = append(stored.list, string(m.Payload)) }
	nodetest.WithStore(t, nodetest.NewConfig(t.Dir).Completed(), func(s *storage.Storage) {
		for i := range sessionstore.Shards {
			t.Must(s.Sessions.Set.Shard(i).Load(&stored))
		}
	})
	if got := fmt.Sprint(stored.list); got != want {
		t.Errorf("the disk has the messages %s, want %s", got, want)
	}
}

// startLimited starts a node in t.dir that has enough disk space.
func startLimited(t *nodetest.DiskRig) {
	t.Disk.Free.Store(4 << 30)
	t.Node = nodetest.Start(t.T, t.Dir, func(c *config.Config) {
		c.Storage.MinFree, c.History.Enabled = 1<<30, false
	}, node.OnDisk(storage.Disk{Log: t.Disk}))
}

// Expired messages leave an offline session and the disk without any further packet. A message that
// was already sent stays ([MQTT-3.3.2-5]).
func TestExpiredMessagesLeaveOfflineSession(t *testing.T) {
	for _, when := range []string{"running", "low disk", "restart"} {
		t.Run(when, func(t *testing.T) {
			t.Parallel()
			n := &nodetest.DiskRig{T: t, Dir: t.TempDir(), Disk: &nodetest.LimitedDisk{}}
			startLimited(n)
			device, publisher := nodetest.Join(t, n.Node, "device", true), nodetest.Join(t, n.Node, "p", false)
			device.Subscribe("commands", 1)
			publisher.Publish(expiring("commands", "sent", 2))
			device.Expect(wire.PUBLISH)
			device.Leave()
			publisher.Publish(expiring("commands", "later", 3600))
			publisher.Publish(expiring("commands", "second", 3))
			publisher.Publish(wire.Publish{Topic: "commands", Payload: "never", QoS: 1})
			publisher.Publish(expiring("commands", "first", 2))
			retained := expiring("state", "retained", 2)
			retained.Retain = true
			publisher.Publish(retained)
			switch when {
			case "low disk":
				n.SetFreeSpace(1<<29, true)
			case "restart":
				n.Must(n.Node.Stop(t.Context()))
				startLimited(n)
			}
			b := n.Node.Internals().Broker
			n.WaitUntil("the messages have expired", func() bool {
				return b.Directory.Client("device", 1).Waiting == 2 && b.State().RetainedMessages == 0
			})
			if got := b.Drops().Count(drop.Expired); got != 2 {
				t.Errorf("%d messages are reported as expired, want 2", got)
			}
			stopAndExpectStored(n, "[sent later never]")
		})
	}
}
