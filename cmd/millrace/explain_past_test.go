package main

import (
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/wire"
)

// Of one message it is told who published it, and where it is for each subscriber.
func TestExplainAMessageOfThePast(t *testing.T) {
	b := broker(t, "history.exclude=[secret]", "limits.max_queued_messages=1")
	join := func(id string, qos byte, props ...wire.Prop) *wire.Conn {
		c := wire.Dial(t, wire.TCP, strings.TrimPrefix(b.url, "mqtt://"), wire.V5, id)
		c.Join(wire.Connect{ClientID: id, Clean: true, Props: props})
		c.Subscribe("orders/#", qos)
		return c
	}
	publish := func(topic, payload string) {
		if _, err := command(t, "", "pub", "-b", b.url, "-i", "shop", "-q", "1", topic, payload); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Millisecond) // messages are told apart by their times
	}
	explained := func(args string, want ...string) {
		t.Helper()
		out, err := command(t, "", append([]string{"explain", "-a", b.admin}, strings.Fields(args)...)...)
		for _, w := range want {
			if err != nil || !strings.Contains(out, w) {
				t.Errorf("explain %s: %v, no %q in\n%s", args, err, w, out)
			}
		}
	}
	publish("orders/1", "unheard")
	good, mute := join("good", 1), join("mute", 1, wire.Num(wire.ReceiveMaximum, 1))
	join("casual", 0)
	for _, payload := range []string{"first", "second", "third"} {
		publish("orders/1", payload)
		good.Deliver("orders/1", payload)
	}
	good.Ping()
	mute.Expect(wire.PUBLISH)
	join("late", 1)
	explained("--payload firs", "shop published to orders/1 with QoS 1: first", "it was for 3:", "good (orders/#): inferred: it has acknowledged it",
		"mute (orders/#): seen: it was sent it, and has not", "casual (orders/#): inferred: it was sent it at QoS 0", "late (orders/#): inferred: it connected later")
	explained("mute --topic orders/+", ": third", "seen: it waits, behind 1")
	explained("mute --payload second", "one of 1 that were dropped", "max_queued_messages")
	explained("--at 1s --payload unheard -o json", "it went to nobody", `"outcome":"later"`)
	explained("--topic orders/1 --at 1h", "no such message within 5 minutes")
	explained("--topic secret", "no such message.", "history.exclude")
}
