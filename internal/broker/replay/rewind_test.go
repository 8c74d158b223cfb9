package replay_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func remembering(c *config.Config) { c.History.Enabled, c.History.MaxRate = true, 0 }

// connectWithWindowOfOne connects a client that accepts one unacknowledged message at a time.
func connectWithWindowOfOne(t *testing.T, n *node.Node, id string, kept bool) *wire.Conn {
	t.Helper()
	c := wire.Dial(t, wire.TCP, n.Addr("mqtt").String(), wire.V5, id)
	connect := wire.Connect{ClientID: id, Clean: !kept, Props: []wire.Prop{wire.Num(wire.ReceiveMaximum, 1)}}
	if kept {
		connect.Props = append(connect.Props, wire.Num(wire.SessionExpiry, 300))
	}
	c.Join(connect)
	return c
}

// Replayed messages arrive first, marked as replayed and with their timestamp, on topics that match
// the filter.
func TestSubscribeReplaysHistory(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), remembering)
	sensor, before := nodetest.Join(t, n, "sensor", false), time.Now().Add(-time.Minute)
	sensor.Publish(wire.Publish{Topic: "a/1", Payload: "kept", QoS: 1, Retain: true})
	sensor.Publish(wire.Publish{Topic: "b", Payload: "other", QoS: 1})
	sensor.Publish(wire.Publish{Topic: "a/2", Payload: "two", QoS: 2, Props: []wire.Prop{wire.User("unit", "°C")}})
	subscribers := map[string]*wire.Conn{}
	for i, prefix := range []string{"", "$history/1h/", fmt.Sprint("$history/", before.UnixMilli(), "/"), "$history/" + before.UTC().Format(time.RFC3339) + "/"} {
		c := nodetest.Join(t, n, fmt.Sprint("late", i), false)
		var props []wire.Prop
		if prefix == "" {
			props = append(props, wire.User(history.SinceProperty, "10m"))
		}
		c.Subscribe(prefix+"a/#", 1, props...)
		one, two := c.Deliver(prefix+"a/1", "kept"), c.Deliver(prefix+"a/2", "two")
		user := two.Props.All(wire.UserProperty)
		if !one.Retain() || !two.Retain() || two.QoS() != 1 || len(user) != 2 || user[0].Key != history.TimeProperty || user[1].Text != "°C" {
			t.Fatalf("%v, %v", one, two)
		}
		if ms, _ := strconv.ParseInt(user[0].Text, 10, 64); ms < before.UnixMilli() || ms > time.Now().Add(time.Minute).UnixMilli() {
			t.Errorf("it was published at %s", user[0].Text)
		}
		subscribers[prefix] = c
	}
	sensor.Publish(wire.Publish{Topic: "a/3", Payload: "three", QoS: 1})
	for prefix, c := range subscribers {
		if p := c.Deliver(prefix+"a/3", "three"); p.Retain() {
			t.Errorf("%v is live", p)
		}
	}
	c := subscribers["$history/1h/"]
	c.Subscribe("a/4", 0) // each subscription receives the message under its own topic
	sensor.Publish(wire.Publish{Topic: "a/4", Payload: "four", QoS: 1})
	if x, y := c.Message().Topic, c.Message().Topic; max(x, y) != "a/4" || min(x, y) != "$history/1h/a/4" {
		t.Errorf("%s and %s", x, y)
	}
	c.Unsubscribe("$history/1h/a/#")
	sensor.Publish(wire.Publish{Topic: "a/5", Payload: "five", QoS: 1})
	c.Quiet()
	for _, filter := range []string{"$history/yesterday/a", "$history/1h", "$history/+/a", "$history/1h/$SYS/#", "$history/1h/$share/g/a"} {
		if code := subackOf(c, filter); code != 0x8f {
			t.Errorf("%s is answered with %#02x", filter, code)
		}
	}
	off := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.History.Enabled = false })
	if code := subackOf(nodetest.Join(t, off, "late", false), "$history/1h/a"); code != 0x83 {
		t.Errorf("without a history: %#02x", code)
	}
}

func subackOf(c *wire.Conn, filter string) byte {
	c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: filter}}))
	return c.Expect(wire.SUBACK).Codes[0]
}

// If more live QoS 0 messages arrive during a replay than can be held, the subscriber receives them
// from the history, each once.
func TestSlowSubscriberCatchesUpFromHistory(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), remembering)
	sensor, c := nodetest.Join(t, n, "sensor", false), connectWithWindowOfOne(t, n, "slow", false)
	payload := func(i int) string { return fmt.Sprint(i, strings.Repeat(" ", 60_000)) }
	publish := func(from, to int, qos byte) {
		for i := from; i < to; i++ {
			sensor.Publish(wire.Publish{Topic: "a", Payload: payload(i), QoS: qos})
		}
		sensor.Ping()
	}
	publish(0, 200, 1) // more than the session can queue
	c.Subscribe("a", 1, wire.User(history.SinceProperty, "1h"))
	first := c.Expect(wire.PUBLISH)
	publish(200, 300, 0)
	c.Acknowledge(first)
	for i := 1; i < 300; i++ {
		if p := c.Deliver("a", payload(i)); !p.Retain() {
			t.Fatalf("message %d was held", i)
		}
	}
	publish(300, 301, 1)
	c.Deliver("a", payload(300))
	c.Quiet()
}

// A replay skips expired messages, and sends the remaining lifetime of the others.
func TestReplayRespectsExpiry(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), remembering)
	sensor, c := nodetest.Join(t, n, "sensor", false), nodetest.Join(t, n, "late", false)
	for _, seconds := range []uint32{0, 3600} {
		sensor.Publish(wire.Publish{Topic: "a", Payload: fmt.Sprint(seconds), QoS: 1, Props: []wire.Prop{wire.Num(wire.MessageExpiry, seconds)}})
	}
	c.Subscribe("$history/1h/a", 1)
	if p := c.Deliver("$history/1h/a", "3600"); len(p.Props.All(wire.MessageExpiry)) != 1 {
		t.Errorf("%v has no expiry", p)
	}
}

// Subscribers receive a notice for each gap in the history that affects them.
func TestSubscriberReceivesGapNotices(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.History.Enabled, c.History.MaxRate = true, 1 })
	flood := nodetest.Join(t, n, "flood", false)
	nodetest.Join(t, n, "sensor", false).Publish(wire.Publish{Topic: "calm", Payload: "1", QoS: 1})
	for range 10 {
		flood.Publish(wire.Publish{Topic: "loud", Payload: strings.Repeat("x", 60_000), QoS: 1})
	}
	c := nodetest.Join(t, n, "late", false)
	c.Subscribe("$history/1h/calm", 0)
	c.Deliver("$history/1h/calm", "1")
	c.Subscribe("$history/1h/loud", 0)
	if p := c.Message(); p.Topic != history.GapTopic || !strings.Contains(string(p.Payload), `"cause":"left_out"`) {
		t.Errorf("%.200v", p)
	}
}

// A durable session misses no messages and keeps its topics if the node restarts during a replay.
func TestReplaySurvivesRestart(t *testing.T) {
	dir := t.TempDir()
	n := nodetest.Start(t, dir, remembering)
	sensor, c := nodetest.Join(t, n, "sensor", false), connectWithWindowOfOne(t, n, "late", true)
	for i := range 20 {
		sensor.Publish(wire.Publish{Topic: "a", Payload: fmt.Sprint(i), QoS: 1})
	}
	c.Subscribe("$history/1h/a", 1)
	c.Expect(wire.PUBLISH)
	restart := func() {
		c.Close()
		sensor.Close()
		if err := n.Stop(t.Context()); err != nil {
			t.Fatal(err)
		}
		n = nodetest.Start(t, dir, remembering)
		sensor, c = nodetest.Join(t, n, "sensor", false), connectWithWindowOfOne(t, n, "late", true)
	}
	takeUntil := func(last string) (seen map[string]bool) {
		for seen = map[string]bool{}; !seen[last]; {
			p := c.Message()
			if seen[string(p.Payload)] = true; p.Topic != "$history/1h/a" {
				t.Fatalf("%v", p)
			}
		}
		return seen
	}
	restart()
	if seen := takeUntil("19"); len(seen) != 20 {
		t.Errorf("it has %v", seen)
	}
	sensor.Publish(wire.Publish{Topic: "a", Payload: "live", QoS: 1})
	c.Deliver("$history/1h/a", "live")
	c.Ping()
	restart()
	sensor.Publish(wire.Publish{Topic: "a", Payload: "again", QoS: 1})
	if seen := takeUntil("again"); seen["19"] {
		t.Errorf("it begins anew: %v", seen)
	}
}

// A replay requires the history permission in addition to the permission to receive live messages.
func TestReplayRequiresHistoryPermission(t *testing.T) {
	n := nodetest.StartWithRules(t, `rules:
  - {clients: [owner], allow: all}
  - {deny: subscribe, topics: ["secret"]}
  - {deny: history, topics: ["private"]}
  - {allow: [subscribe, history], topics: ["#"]}
`, remembering)
	owner := nodetest.Join(t, n.Node, "owner", false)
	for _, name := range []string{"secret", "private", "open"} {
		owner.Publish(wire.Publish{Topic: name, Payload: "old", QoS: 1})
	}
	reader := nodetest.Join(t, n.Node, "reader", false)
	for _, filter := range []string{"$history/1h/secret", "$history/1h/private"} {
		if code := subackOf(reader, filter); code != 0x87 {
			t.Errorf("%s is answered with %#02x", filter, code)
		}
	}
	reader.Subscribe("$history/1h/#", 1)
	reader.Deliver("$history/1h/open", "old")
	for _, name := range []string{"secret", "private"} {
		owner.Publish(wire.Publish{Topic: name, Payload: "new", QoS: 1})
	}
	reader.Deliver("$history/1h/private", "new")
	n.SetRules(t, "rules:\n  - {allow: all}\n")
	if code := subackOf(owner, "$history/1h/open"); code != 0x87 {
		t.Errorf("who may do all is answered with %#02x", code)
	}
}
