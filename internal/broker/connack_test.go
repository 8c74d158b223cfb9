package broker_test

import (
	"context"
	"testing"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// On a single node too, no acknowledgement of a change to a persistent session is sent unless the
// change is on disk.
func TestSessionChangeIsSyncedBeforeAcknowledgement(t *testing.T) {
	connect := wire.Connect{Version: wire.V5, ClientID: "d", Props: []wire.Prop{wire.Num(wire.SessionExpiry, 300)}, Will: &wire.Will{Topic: "w", QoS: 1}}
	for name, packet := range map[string][]byte{
		"CONNACK":  connect.Bytes(),
		"SUBACK":   wire.Subscribe(wire.V5, 9, []wire.Sub{{Filter: "b"}}),
		"UNSUBACK": wire.Unsubscribe(wire.V5, 9, []string{"a"}),
	} {
		t.Run(name, func(t *testing.T) {
			log := faultydisk.New(1)
			n, err := nodetest.StartOn(t, storage.Disk{Log: log, State: pebblefs.NewMem()})
			if err != nil {
				t.Fatal(err)
			}
			c := nodetest.Join(t, n.Node, "d", true)
			if c.Subscribe("a", 1); name == "CONNACK" {
				c = wire.Dial(t, wire.TCP, n.Node.Addr("mqtt").String(), wire.V5, "d")
			}
			log.FailSync(1)
			c.Write(packet)
			<-n.Node.Failed()
			n.Stop()
			for _, p := range c.Closed() {
				if wire.TypeName(p.Type) == name && p.Code < 0x80 && (len(p.Codes) == 0 || p.Codes[0] < 0x80) {
					t.Errorf("received %v although the sync failed", p)
				}
			}
		})
	}
}

// By default a shutdown sends no DISCONNECT, after which libmosquitto 2.0.11 would not reconnect.
func TestShutdownReasonCodeIsOptional(t *testing.T) {
	for _, enabled := range []bool{false, true} {
		n := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.MQTT.OutageReasonCodes = enabled })
		c := nodetest.Join(t, n, "d", true)
		if err := n.Stop(context.Background()); err != nil {
			t.Fatal(err)
		}
		if enabled {
			c.Refused(0x8B)
		} else if packets := c.Closed(); len(packets) > 0 {
			t.Errorf("received %v, want only a closed connection", packets)
		}
	}
}

// With default settings, a client that acknowledges only full batches of 1,000 messages, as
// Telegraf does, receives a whole batch.
func TestDefaultWindowHoldsBatchOfThousand(t *testing.T) {
	const batch = 1000
	n := nodetest.Start(t, t.TempDir(), nil, node.InMemory())
	subscriber, publisher := nodetest.Join(t, n, "s", true), nodetest.Join(t, n, "p", false)
	subscriber.Subscribe("t", 1)
	for range batch {
		publisher.Publish(wire.Publish{Topic: "t", QoS: 1})
	}
	for range batch {
		subscriber.Expect(wire.PUBLISH)
	}
}
