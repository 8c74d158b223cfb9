package replay_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// stalledReplay is a subscriber with a window of one message that has not acknowledged the first of
// five replayed messages. The history does not record its live topic, a/live.
type stalledReplay struct {
	t          *testing.T
	dir        string
	change     func(*config.Config)
	n          *node.Node
	sensor, c  *wire.Conn
	qos        byte
	prefix     string
	persistent bool
	first      wire.Packet
	gaps       string // payloads of the gap notices received so far
}

func stallReplay(r *stalledReplay) *stalledReplay {
	r.t.Helper()
	change := r.change
	r.dir, r.change = r.t.TempDir(), func(c *config.Config) {
		remembering(c)
		if c.History.Exclude = []string{"a/live"}; change != nil {
			change(c)
		}
	}
	r.n = nodetest.Start(r.t, r.dir, r.change)
	r.sensor, r.c = nodetest.Join(r.t, r.n, "sensor", false), connectWithWindowOfOne(r.t, r.n, "late", r.persistent)
	r.publish("a/old", 0, 5, 0)
	r.subscribe()
	r.first = r.next()
	return r
}

func (r *stalledReplay) subscribe() {
	r.t.Helper()
	r.c.Subscribe(r.prefix+"a/#", r.qos, wire.User(history.SinceProperty, "1h"))
}

func (r *stalledReplay) publish(topic string, from, to, padding int) {
	r.t.Helper()
	for i := from; i < to; i++ {
		r.sensor.Publish(wire.Publish{Topic: topic, Payload: fmt.Sprint(i, strings.Repeat(" ", padding)), QoS: r.qos})
	}
}

// next returns the next message that is not a gap notice, without acknowledging it.
func (r *stalledReplay) next() wire.Packet {
	r.t.Helper()
	for range 20 {
		p := r.c.Expect(wire.PUBLISH)
		if p.Topic != history.GapTopic {
			return p
		}
		r.gaps += string(p.Payload)
	}
	r.t.Fatalf("only gap notices arrive: %s", r.gaps)
	return wire.Packet{}
}

// expect receives and acknowledges the numbered messages of a topic, in order.
func (r *stalledReplay) expect(topic string, from, to int) {
	r.t.Helper()
	for i := from; i < to; i++ {
		p := r.next()
		if p.Topic != r.prefix+topic || strings.TrimSpace(string(p.Payload)) != fmt.Sprint(i) || p.Retain() != (topic == "a/old") || p.QoS() != r.qos {
			r.t.Fatalf("got %.100v, want message %d of %s", p, i, topic)
		}
		r.c.Acknowledge(p)
	}
}

// expectEnd checks that the subscription is live and that nothing else was queued.
func (r *stalledReplay) expectEnd() {
	r.t.Helper()
	r.publish("a/end", 0, 1, 0)
	r.expect("a/end", 0, 1)
}

func (r *stalledReplay) reconnect() { r.c = connectWithWindowOfOne(r.t, r.n, "late", true) }

func (r *stalledReplay) restart() {
	r.t.Helper()
	r.c.Close()
	r.sensor.Close()
	if err := r.n.Stop(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
	r.n = nodetest.Start(r.t, r.dir, r.change)
	r.sensor = nodetest.Join(r.t, r.n, "sensor", false)
}

// Live messages follow the history, once and in order, whatever happens to a persistent session.
func TestLiveMessagesSurviveDuringReplay(t *testing.T) {
	events := map[string]func(*stalledReplay){
		"disconnect": func(r *stalledReplay) { r.c.Leave() },
		"takeover":   func(*stalledReplay) {},
		"restart":    (*stalledReplay).restart,
	}
	for name, event := range events {
		for qos, prefix := range map[byte]string{1: "$history/1h/", 2: ""} {
			t.Run(fmt.Sprint(name, "/qos", qos), func(t *testing.T) {
				t.Parallel()
				r := stallReplay(&stalledReplay{t: t, qos: qos, prefix: prefix, persistent: true})
				r.publish("a/live", 0, 5, 0)
				r.c.Acknowledge(r.first)
				r.expect("a/old", 1, 2)
				r.next() // in flight, and stored after the live messages
				event(r)
				r.publish("a/live", 5, 10, 0)
				r.publish("a/recorded", 0, 3, 0)
				r.reconnect()
				r.expect("a/old", 2, 5)
				r.expect("a/live", 0, 10)
				r.expect("a/recorded", 0, 3)
				r.expectEnd()
			})
		}
	}
}

// The last replayed message is still first after a restart, although the replay had ended.
func TestReplayedMessageInFlightStaysFirst(t *testing.T) {
	r := stallReplay(&stalledReplay{t: t, qos: 1, persistent: true})
	r.publish("a/live", 0, 3, 0)
	r.c.Acknowledge(r.first)
	r.expect("a/old", 1, 4)
	r.next()
	r.restart()
	r.reconnect()
	r.expect("a/old", 4, 5)
	r.expect("a/live", 0, 3)
}

// Replayed and live QoS 2 messages that were in flight together are resent in the same order.
func TestReplayRetransmitsInOrder(t *testing.T) {
	r := stallReplay(&stalledReplay{t: t, qos: 2, persistent: true})
	r.publish("a/live", 0, 3, 0)
	r.c = nodetest.Join(t, r.n, "late", true) // all eight messages fit in the receive window
	for range 8 {
		r.next()
	}
	r.restart()
	r.c = nodetest.Join(t, r.n, "late", true)
	r.expect("a/old", 0, 5)
	r.expect("a/live", 0, 3)
}

// A connected client loses no live message to a replay, even beyond its session's limits.
func TestLiveBacklogDuringReplay(t *testing.T) {
	for _, c := range []struct {
		name                    string
		limit, live, padding    int
		persistent, interrupted bool
	}{
		{"beyond the hold limit", 1000, 80, 60_000, false, false},
		{"beyond the queue limit", 10, 50, 0, false, false},
		{"beyond both", 20, 80, 60_000, false, true},
		{"beyond both, persistent", 20, 80, 60_000, true, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			r := stallReplay(&stalledReplay{t: t, qos: 1, persistent: c.persistent, change: func(cfg *config.Config) { cfg.Limits.MaxQueuedMessages = c.limit }})
			r.publish("a/live", 0, c.live, c.padding)
			if c.persistent { // the first notice is lost with the connection
				r.restart()
				r.reconnect()
				r.first = r.next()
			}
			r.c.Acknowledge(r.first)
			if !c.interrupted {
				r.expect("a/old", 1, 5)
			}
			r.expect("a/live", 0, c.live)
			if strings.Contains(r.gaps, `"cause":"interrupted"`) != c.interrupted {
				t.Errorf("gap notices: %s", r.gaps)
			}
			r.expectEnd()
		})
	}
}

// Changing subscriptions during a replay neither loses nor duplicates a live message.
func TestSubscriptionChangesDuringReplay(t *testing.T) {
	for name, c := range map[string]struct {
		change   func(*stalledReplay)
		from, to int // the replayed messages that follow
	}{
		"overlap":             {func(r *stalledReplay) { r.c.Subscribe("a/+", 2) }, 1, 5},
		"resubscribe":         {(*stalledReplay).subscribe, 0, 5},
		"resubscribe as live": {func(r *stalledReplay) { r.c.Subscribe("a/#", 2) }, 0, 0},
		"unsubscribe": {func(r *stalledReplay) {
			r.c.Unsubscribe("a/#")
			r.c.Subscribe("a/+", 2)
		}, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := stallReplay(&stalledReplay{t: t, qos: 2})
			r.publish("a/live", 0, 3, 0)
			r.publish("a/recorded", 0, 3, 0)
			c.change(r)
			r.publish("a/live", 3, 6, 0)
			r.c.Acknowledge(r.first)
			r.expect("a/old", c.from, c.to)
			r.expect("a/live", 0, 3)
			r.expect("a/recorded", 0, 3)
			r.expect("a/live", 3, 6)
			r.expectEnd()
		})
	}
}
