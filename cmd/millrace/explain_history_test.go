package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// explain shows the publisher of a message in the history and its outcome for each subscriber.
func TestExplainReportsOutcomePerSubscriber(t *testing.T) {
	b := broker(t, "history.exclude=[secret]", "limits.max_queued_messages=1", "limits.max_burst_messages=0")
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
		time.Sleep(3 * time.Millisecond) // each message needs a distinct timestamp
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
	casual, quitter, picky := join("casual", 0), join("quitter", 1, wire.Num(wire.ReceiveMaximum, 1)), join("picky", 1, wire.Num(wire.MaximumPacketSize, 20))
	sleeper := join("sleeper", 0, wire.Num(wire.SessionExpiry, 1000))
	gone := func(id string, c *wire.Conn) {
		t.Helper()
		c.Close()
		for {
			var list adminapi.Page[adminapi.Client]
			if err := (&adminFlags{url: b.admin}).call(t.Context(), "GET", "/api/v1/clients", nil, &list); err != nil {
				t.Fatal(err)
			}
			if time.Sleep(3 * time.Millisecond); !slices.ContainsFunc(list.Items, func(c adminapi.Client) bool { return c.ID == id && c.Connected }) {
				return
			}
		}
	}
	gone("sleeper", sleeper)
	for _, payload := range []string{"first", "second", "third"} {
		publish("orders/1", payload)
		good.Deliver("orders/1", payload)
	}
	good.Ping()
	mute.Expect(wire.PUBLISH)
	join("late", 1)
	gone("quitter", quitter)
	gone("casual", casual)
	picky.Ping()
	explained("--payload firs", "shop published to orders/1 with QoS 1: first", "routed to 6 destinations", "good (orders/#): inferred: acknowledged,",
		"mute (orders/#): observed: sent, but not yet acknowledged", "casual (orders/#): inferred: sent at QoS 0", "late (orders/#): recorded: the client subscribed later",
		"has no acknowledgement; the subscription ended at", "sleeper (orders/#): inferred: the client was offline",
		"quitter (orders/#): recorded: sent, but the client had not acknowledged it")
	explained("picky --payload second", "recorded: dropped because the message exceeds")
	explained("quitter --payload third", "recorded: the session ended while the message was queued")
	explained("mute --topic orders/+", ": third", "observed: queued behind 1")
	explained("mute --payload second", "recorded: dropped because the client's queue was full")
	explained("--at 1s --payload unheard -o json", "no subscription matched, so the message was not delivered", `"outcome":"later"`)
	explained("--topic orders/1 --at 1h", "No matching message was found in the history within 5 minutes")
	explained("--topic secret", "No matching message was found in the history.", "history.exclude")
	if out, _ := command(t, "", "history", "-a", b.admin, "$history/#"); out != "" {
		t.Errorf("events are shown as messages: %q", out)
	}
}
