package admin_test

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// joinWorker connects a persistent member of a shared subscription group, and a device.
func joinWorker(r *nodetest.Admin) (worker, device *wire.Conn) {
	worker = wire.Dial(r.T, wire.TCP, r.MQTT, wire.V5, "worker")
	worker.Join(wire.Connect{ClientID: "worker", Props: []wire.Prop{wire.Num(wire.SessionExpiry, 300)}})
	worker.Subscribe("$share/g/stored", 1)
	device = wire.Dial(r.T, wire.TCP, r.MQTT, wire.V5, "device")
	device.Join(wire.Connect{ClientID: "device", Clean: true})
	return worker, device
}

func TestLatencyHistogramsCountEachMessageOnce(t *testing.T) {
	nodetest.WithRunningNode(t, nodetest.NewAdminConfig(t), func(r *nodetest.Admin, _ *millrace.Node) {
		worker, device := joinWorker(r)
		worker.Subscribe("direct", 0)
		for _, p := range []wire.Publish{{Topic: "stored", QoS: 1}, {Topic: "direct", QoS: 1}, {Topic: "direct"}, {Topic: "direct", QoS: 2}} {
			p.Payload = "x"
			device.Publish(p)
			worker.Deliver(p.Topic, "x")
		}
		for end := time.Now().Add(wire.Timeout); ; time.Sleep(10 * time.Millisecond) {
			m := readMetrics(r)
			acks, deliveries, syncs := m["ack_duration_seconds_count"], m["delivery_duration_seconds_count"], m["log_sync_duration_seconds_count"]
			if acks == 3 && deliveries == 4 && syncs > 0 {
				return
			} else if time.Now().After(end) {
				t.Fatalf("%d acknowledgements, %d deliveries and %d syncs; want 3, 4 and some", acks, deliveries, syncs)
			}
		}
	})
}
