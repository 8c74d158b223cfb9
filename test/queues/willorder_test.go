package queues

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/test/support/wire"
)

// The will of a durable session precedes the messages of the connection that takes it over.
func TestWillPrecedesMessagesOfNextConnection(t *testing.T) {
	const devices, rounds = 200, 10
	only5(t, func(e *env) {
		watcher := e.client()
		watcher.Subscribe("status/#", 0)
		last := map[string]string{}
		var conns [rounds][devices]*wire.Conn
		for round := range rounds {
			for i := range devices {
				conns[round][i] = wire.Dial(e, wire.TCP, e.node.TCP, wire.V5, "device")
			}
			for i, c := range conns[round] {
				topic := fmt.Sprint("status/", i)
				connect := wire.Connect{
					Version: wire.V5, ClientID: fmt.Sprint("device", i), Props: []wire.Prop{wire.Num(wire.SessionExpiry, 60)},
					Will: &wire.Will{Topic: topic, Payload: "offline", QoS: 1},
				}
				online := wire.Publish{Topic: topic, Payload: "online"}
				c.Write(append(connect.Bytes(), online.Bytes(wire.V5)...))
			}
			for range devices * min(round+1, 2) {
				m := watcher.Message()
				if last[m.Topic] == string(m.Payload) {
					e.Fatalf("round %d: %s is %s twice in a row", round, m.Topic, m.Payload)
				}
				last[m.Topic] = string(m.Payload)
			}
		}
	}, "node.loops=4")
}
