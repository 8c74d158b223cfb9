package main

import (
	"strings"
	"testing"
)

// trace shows each decision about a message, from the publisher to each subscriber.
func TestTrace(t *testing.T) {
	b := broker(t)
	seen, traced := start(t, "trace", "-a", b.admin, "--topic", "lamp/#")
	seen.await(t, "until")
	got, subscribed := start(t, "sub", "-b", b.url, "-i", "reader", "-q", "1", "-n", "1", "lamp/1")
	seen.await(t, `subscribed +reader  lamp/1  QoS 1\n`)
	for _, topic := range []string{"other", "lamp/2", "lamp/1"} {
		if _, err := command(t, "", "pub", "-b", b.url, "-i", "writer", "-q", "1", topic, "on"); err != nil {
			t.Fatal(err)
		}
	}
	if err := <-subscribed; err != nil {
		t.Fatal(err)
	}
	got.await(t, "on")
	text := seen.await(t, `(?s)publish +writer  lamp/2.*matched +lamp/2  QoS 1: 0 subscriptions.*answered +writer  #\d+: No matching.*`+
		`publish +writer  lamp/1  QoS 1  #\d+: 2 bytes.*sent +reader  lamp/1  QoS 1  #1\n.*acknowledged +reader  #1\n`)
	if strings.Contains(text, "other") {
		t.Errorf("it has other topics:\n%s", text)
	}
	t.Log(text)
	if _, err := command(t, "", "trace", "-a", b.admin, "--client", "x", "--for", "2h"); err == nil || !strings.Contains(err.Error(), "1h") {
		t.Errorf("two hours: %v", err)
	}
	out, err := command(t, "", "trace", "-a", b.admin, "--client", "nobody", "--for", "1s", "-o", "json")
	if err != nil || out != "" {
		t.Errorf("of nobody: %v %s", err, out)
	}
	select {
	case err := <-traced:
		t.Errorf("it ended: %v", err)
	default:
	}
}
