package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// countOvertaking has ten clients flood one event loop, and the client "last" send its messages
// after them. It returns how many messages of the flood arrive before the last of those.
func countOvertaking(t *testing.T, messages int, prepare func(*Connection)) (count int) {
	const flooders = 10
	r := newRig(t, nil)
	watcher := r.dial(t, mqtt.V5, "watcher", nil)
	watcher.subscribe("#", 0)
	last := r.dial(t, mqtt.V5, "last", nil)
	var floods []*peer
	for i := 0; len(floods) < flooders; i++ {
		if i == 1000 {
			t.Fatal("every client comes to another loop")
		}
		id := fmt.Sprint("flood", i)
		if p := r.dial(t, mqtt.V5, id, nil); r.find(id).loopIndex() == r.find("last").loopIndex() {
			floods = append(floods, p)
		}
	}
	// Write all input while the event loop is blocked, so that it sees it at once.
	r.onLoop("last", func(c *Connection, _ *netpoll.Turn) {
		prepare(c)
		for _, p := range floods {
			p.write(encodePublishes("flood", floodMessages, nil))
		}
		last.write(encodePublishes("last", messages, nil))
	})
	for messages > 0 {
		if string(watcher.next().Topic) == "last" {
			messages--
		} else {
			count++
		}
	}
	if waits := r.Overload.PublisherWaits(); waits.Count == 0 {
		t.Errorf("the waits are %+v", waits)
	}
	return count
}

const floodMessages = 400

func encodePublishes(topic string, count int, payload []byte) (b []byte) {
	for i := range count {
		b = (&mqtt.Publish{Topic: []byte(topic), QoS: 1, PacketID: uint16(i + 1), Payload: payload}).Append(b, mqtt.V5)
	}
	return b
}

// A device that sends little is served before the messages that others have sent earlier.
func TestQuietPublisherOvertakesFloods(t *testing.T) {
	if n := countOvertaking(t, 1, func(*Connection) {}); n > 2*floodMessages {
		t.Errorf("the message waited for %d others", n)
	}
}

// A bridge carries messages that another broker has accepted, so it goes before devices.
func TestConnectorOvertakesFloods(t *testing.T) {
	if n := countOvertaking(t, floodMessages, func(c *Connection) { c.ensureRare().connector = true }); n > 5*floodMessages {
		t.Errorf("the messages waited for %d others", n)
	}
}

// A message for a clean session is acknowledged at once, so no commit limits its publisher.
func TestPublishersWaitWhileASessionIsBehind(t *testing.T) {
	r := newRig(t, nil)
	watcher, device := r.dial(t, mqtt.V5, "watcher", nil), r.dial(t, mqtt.V5, "device", nil)
	watcher.subscribe("#", 0)
	r.Overload.sessionsBehindAt.Store(r.Now() + time.Hour.Milliseconds())
	const messages = 40
	go device.write(encodePublishes("t", messages, make([]byte, 16<<10)))
	for range messages {
		watcher.next()
	}
	if waits := r.Overload.PublisherWaits(); waits.Time < 2*briefHold {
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

// In a large fleet, nearly every publisher has been quiet for long, and so goes first. The others
// must still get their turns, even if the line never empties.
func TestQuietPublishersStarveNobody(t *testing.T) {
	const waiting, perMillisecond, cost = 1000, 20, 2000
	const round = waiting / perMillisecond // milliseconds in which every waiter can be served once
	var q fairQueue
	since, longest := map[*Connection]int64{}, int64(0)
	for now := range int64(5000) {
		for len(q.waiters) < waiting {
			c, quietMillis := new(Connection), int64(25_000)
			if q.arrivals%100 == 0 { // it has just sent a ping
				quietMillis = 0
			}
			since[c] = now
			q.push(c, cost, quietMillis, now)
		}
		for range perMillisecond {
			c := q.pop(now).c
			longest = max(longest, now-since[c])
		}
	}
	if longest > 3*round {
		t.Errorf("a publisher waits for %d ms, and a round takes %d ms", longest, round)
	}
}
