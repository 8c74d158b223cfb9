package broker

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// A device that sends little is served before the messages that others have sent earlier.
func TestQuietPublisherOvertakesFloods(t *testing.T) {
	const flooders, messages = 10, 400
	r := newRig(t, nil)
	watcher := r.dial(t, mqtt.V5, "watcher", nil)
	watcher.subscribe("#", 0)
	quiet := r.dial(t, mqtt.V5, "quiet", nil)
	var floods []*peer
	for i := 0; len(floods) < flooders; i++ {
		if i == 1000 {
			t.Fatal("every client comes to another loop")
		}
		id := fmt.Sprint("flood", i)
		if p := r.dial(t, mqtt.V5, id, nil); r.find(id).loopIndex() == r.find("quiet").loopIndex() {
			floods = append(floods, p)
		}
	}
	var flood []byte
	for i := range messages {
		flood = (&mqtt.Publish{Topic: []byte("flood"), QoS: 1, PacketID: uint16(i + 1)}).Append(flood, mqtt.V5)
	}
	// Write all input while the event loop is blocked, so that it sees it at once.
	r.onLoop("quiet", func(*Connection, *netpoll.Turn) {
		for _, p := range floods {
			p.write(flood)
		}
		quiet.write((&mqtt.Publish{Topic: []byte("quiet"), QoS: 1, PacketID: 1}).Append(nil, mqtt.V5))
	})
	for n := range flooders*messages + 1 {
		if string(watcher.next().Topic) == "quiet" && n > 2*messages {
			t.Errorf("the message waited for %d others", n)
		}
	}
	if waits := r.Overload.PublisherWaits(); waits.Count == 0 {
		t.Errorf("the waits are %+v", waits)
	}
}

func TestWaitingLineIsFair(t *testing.T) {
	var l WaitingLine
	large, small, worker, quiet := new(Connection), new(Connection), new(Connection), new(Connection)
	costs, served := map[*Connection]int{large: 8000, small: 1000, worker: 1000}, map[*Connection]int{}
	push := func(c *Connection, now int64) {
		if c == worker {
			l.consumers.push(c, costs[c], 0, now)
		} else {
			l.others.push(c, costs[c], 0, now)
		}
	}
	for _, c := range []*Connection{large, small, worker} {
		push(c, 0)
	}
	const end = 4000
	for now := range int64(end) {
		c := l.pop(now).c
		served[c] += costs[c]
		push(c, now)
	}
	if ratio := float64(served[large]) / float64(served[small]); ratio < 0.9 || ratio > 1.1 {
		t.Errorf("large messages get %.2f times the share of small ones", ratio)
	}
	if visits := served[worker] / costs[worker]; visits != end*consumerTurns/(consumerTurns+1) {
		t.Errorf("a consumer gets %d of %d visits", visits, end)
	}
	l.others.push(quiet, visitIntake, 1000, end)
	if first, second := l.others.pop(end), l.others.pop(end); first.c != quiet && second.c != quiet {
		t.Error("a large message of a quiet publisher waits for the others")
	}
}
