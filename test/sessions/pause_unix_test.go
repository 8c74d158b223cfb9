//go:build unix

package sessions

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A process that was paused beyond all timeouts, as on a suspended machine, reads its pending input
// before it applies them. Clients that sent pings stay connected. A session whose client
// reconnected in time continues, and its delayed will is canceled. Settled messages are not
// redelivered. Only the age of messages advances.
func TestPausedNodeReadsInputBeforeTimeouts(t *testing.T) {
	tier.SkipInGate(t, "pauses a node for longer than the keep alive")
	n := process.New(t, "", "queues.defaults.lease=3s")
	n.Start()
	dial := func(name string) *wire.Conn { return wire.Dial(t, wire.TCP, n.Addr, wire.V5, name) }
	end := func(name string, delay uint32) *wire.Will {
		return &wire.Will{Topic: "gone/" + name, Props: []wire.Prop{wire.Num(wire.WillDelay, delay)}}
	}

	watcher, worker := dial("watcher"), dial("worker")
	watcher.Join(wire.Connect{ClientID: "watcher", Clean: true})
	watcher.Subscribe("gone/#", 0)
	watcher.Publish(wire.Publish{Topic: "command", Payload: "late", QoS: 1, Retain: true, Props: []wire.Prop{wire.Num(wire.MessageExpiry, 3)}})
	worker.Join(wire.Connect{ClientID: "worker", Clean: true})
	worker.Subscribe("$queue/jobs", 1)
	watcher.Publish(wire.Publish{Topic: "$queue/jobs", Payload: "one", QoS: 1})

	var clients []*wire.Conn
	for i := range 600 { // more than an event loop receives from one poll
		clients = append(clients, dial(fmt.Sprint("client ", i)))
	}
	// Send every CONNECT before reading any response. Otherwise the first client's keep alive would
	// expire.
	for i, c := range clients {
		c.Write(wire.Connect{Version: wire.V5, ClientID: fmt.Sprint(i), Clean: true, KeepAlive: 2, Will: end(fmt.Sprint(i), 0)}.Bytes())
	}
	for _, c := range clients {
		c.Expect(wire.CONNACK)
	}
	traveller := wire.Connect{Version: wire.V5, ClientID: "traveller", Will: end("traveller", 3), Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3)}}
	away := dial("traveller")
	away.Join(traveller)
	away.Write(wire.Disconnect(wire.V5, 0x04)) // Disconnect with Will Message
	away.Closed()
	job := worker.Expect(wire.PUBLISH)

	n.Pause()
	back := dial("traveller again")
	back.Write(traveller.Bytes())
	worker.Acknowledge(job)
	for range 8 {
		for _, c := range clients {
			c.Write(wire.Pingreq())
		}
		time.Sleep(500 * time.Millisecond)
	}
	n.Resume()

	if p := back.Expect(wire.CONNACK); p.Present != 1 {
		t.Errorf("the session of a client that came back in time is gone: %v", p)
	}
	for _, c := range clients {
		for range 8 {
			c.Expect(wire.PINGRESP)
		}
	}
	watcher.Publish(wire.Publish{Topic: "$queue/jobs", Payload: "two", QoS: 1})
	worker.Deliver("$queue/jobs", "two")
	watcher.Subscribe("command", 0)
	watcher.Quiet() // no will message and no expired command arrives
}
