package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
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
	casual, quitter, picky := join("casual", 0), join("quitter", 1, wire.Num(wire.ReceiveMaximum, 1)), join("picky", 1, wire.Num(wire.MaximumPacketSize, 20))
	sleeper := join("sleeper", 0, wire.Num(wire.SessionExpiry, 1000))
	gone := func(id string, c *wire.Conn) {
		t.Helper()
		c.Close()
		for {
			var list admin.Page[admin.Client]
			if err := (&adminFlags{url: b.admin}).call(t.Context(), "GET", "/api/v1/clients", nil, &list); err != nil {
				t.Fatal(err)
			}
			if time.Sleep(3 * time.Millisecond); !slices.ContainsFunc(list.Items, func(c admin.Client) bool { return c.ID == id && c.Connected }) {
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
	explained("--payload firs", "shop published to orders/1 with QoS 1: first", "it was for 6:", "good (orders/#): inferred: it has acknowledged it",
		"mute (orders/#): seen: it was sent it, and has not", "casual (orders/#): inferred: it was sent it at QoS 0", "late (orders/#): recorded: it subscribed later",
		"nobody acknowledges; its subscription ended at", "sleeper (orders/#): inferred: it was away",
		"quitter (orders/#): recorded: it was sent it, and its session ended before")
	explained("picky --payload second", "recorded: it was dropped, as it is longer")
	explained("quitter --payload third", "recorded: its session ended while the message waited")
	explained("mute --topic orders/+", ": third", "seen: it waits, behind 1")
	explained("mute --payload second", "recorded: it was dropped, as too much waited")
	explained("--at 1s --payload unheard -o json", "it went to nobody", `"outcome":"later"`)
	explained("--topic orders/1 --at 1h", "no such message within 5 minutes")
	explained("--topic secret", "no such message.", "history.exclude")
	if out, _ := command(t, "", "history", "-a", b.admin, "$history/#"); out != "" {
		t.Errorf("events are shown as messages: %q", out)
	}
}
