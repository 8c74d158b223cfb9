package broker

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Many expensive messages in one read do not starve the other clients of the event loop.
func TestExpensivePublishesYieldToOtherClients(t *testing.T) {
	const groups, messages = 10_000, 100
	r := newRig(t, nil)
	crowd := r.dial(t, mqtt.V5, "crowd", func(c *mqtt.Connect) {
		c.Properties.SessionExpiry = 3600
		c.Properties.Has = c.Properties.Has.With(mqtt.PropSessionExpiry)
	})
	s := mqtt.Subscribe{PacketID: 1}
	for i := range groups {
		s.Subscriptions = append(s.Subscriptions, mqtt.Subscription{Filter: fmt.Appendf(nil, "$share/%d/dear/#", i)})
	}
	crowd.write(s.Append(nil, mqtt.V5))
	crowd.read(mqtt.SUBACK, new(mqtt.Suback).Decode)
	crowd.write((&mqtt.Disconnect{}).Append(nil, mqtt.V5))
	crowd.closed()
	watcher := r.dial(t, mqtt.V5, "watcher", nil)
	watcher.subscribe("#", 0)

	dear, modest := r.dial(t, mqtt.V5, "dear", nil), r.dial(t, mqtt.V5, "modest", nil)
	for i := 0; r.find("modest").loopIndex() != r.find("dear").loopIndex(); i++ {
		if i == 1000 {
			t.Fatal("every client comes to the other loop")
		}
		modest.c.Close()
		modest = r.dial(t, mqtt.V5, "modest", nil)
	}
	one := func(topic string) []byte { return (&mqtt.Publish{Topic: []byte(topic)}).Append(nil, mqtt.V5) }
	// Write both clients' input while the event loop is blocked, so that it sees both at once.
	r.onLoop("dear", func(*Connection, *netpoll.Turn) {
		var burst []byte
		for range messages {
			burst = append(burst, one("dear/x")...)
		}
		dear.write(burst)
		modest.write(one("modest"))
	})
	for n := range messages + 1 {
		if string(watcher.next().Topic) != "modest" {
			continue
		}
		if n == messages {
			t.Errorf("a message waited for all %d of another client", n)
		}
		return
	}
	t.Error("the message of the modest client did not come")
}
