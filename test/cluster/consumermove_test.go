package cluster

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const streamLog = `{"name":"log","settings":{"retention":"log","partitions":1}}`

func TestMovedStreamReaderGetsItsUnacknowledgedMessages(t *testing.T) {
	tier.SkipInGate(t, "drains a real node")
	c := start(t, 3)
	c.callAPI(within(t), 0, http.MethodPost, "/api/v1/queues", streamLog)
	c.leadOn(0, "log/0") // a change of leader would end the leases
	c.joinClean(0, "producer").Publish(wire.Publish{Topic: "$queue/log", Payload: "first", QoS: 1})
	readers := make([]*wire.Conn, 12) // their sessions are on all nodes
	for i := range readers {
		readers[i] = c.joinPersistent(0, fmt.Sprint("reader", i), 3600)
		readers[i].Subscribe("$stream/log", 1)
		readers[i].Expect(wire.PUBLISH)
	}
	c.drain(1, http.MethodPut)
	for i, reader := range readers {
		reader.Close()
		c.joinPersistent(0, fmt.Sprint("reader", i), 3600).Deliver("$stream/log", "first")
	}
}

// leadOn makes a node the leader of a partition, such as "log/0".
func (no *nodes) leadOn(node int, partition string) {
	no.t.Helper()
	if out, ok := no.command(within(no.t), node, "cluster", "transfer", partition, fmt.Sprint("n", node+1)); !ok {
		no.t.Fatal(out)
	}
	no.moved(node)
}

func TestReassignedQoS2MessagesSurviveTheNextMembersNode(t *testing.T) {
	tier.SkipInGate(t, "waits until a node is declared down")
	const filter, count = "$share/g/work", 10
	c := start(t, 3)
	leaving := wire.Dial(t, "tcp", c.addr(0), 5, "leaving")
	leaving.Join(wire.Connect{ClientID: "leaving", Clean: true, Props: []wire.Prop{wire.Num(wire.ReceiveMaximum, 1)}})
	leaving.Subscribe(filter, 2)
	producer := c.joinClean(0, "producer")
	for i := range 2 + count {
		producer.Publish(wire.Publish{Topic: "work", Payload: fmt.Sprint(i), QoS: 2})
	}
	leaving.Expect(wire.PUBLISH) // the others are queued
	offline := c.joinPersistent(0, "offline", 3600)
	offline.Subscribe(filter, 2)
	offline.Leave()
	failing := wire.Dial(t, "tcp", c.addr(1), 5, "failing")
	failing.Join(wire.Connect{ClientID: "failing", Clean: true, Props: []wire.Prop{wire.Num(wire.ReceiveMaximum, 1)}})
	failing.Subscribe(filter, 2)
	failing.Expect(wire.PUBLISH) // a QoS 2 message that was sent ends with its session

	c.list[1].Pause()
	leaving.Leave()
	time.Sleep(50 * time.Millisecond) // for the messages to be forwarded
	c.kill(1)
	c.up(1)
	c.moved(0)
	offline = c.joinPersistent(0, "offline", 3600)
	for received := map[string]bool{}; len(received) < count; {
		received[string(offline.Expect(wire.PUBLISH).Payload)] = true
	}
}
