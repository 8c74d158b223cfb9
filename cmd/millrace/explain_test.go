package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// explain states why a message does not reach a client and why a client's request was rejected.
func TestExplain(t *testing.T) {
	rules := filepath.Join(t.TempDir(), "rules.acl")
	if err := os.WriteFile(rules, []byte("topic readwrite lamp/#\ntopic deny lamp/secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	b := broker(t, "access.rules="+rules)
	out, ended := start(t, "sub", "-d", "-b", b.url, "-i", "reader", "-q", "1", "-n", "1", "lamp/#")
	out.await(t, "<- SUBACK")
	if _, err := command(t, "", "pub", "-b", b.url, "-i", "writer", "-q", "1", "cellar", "on"); err == nil {
		t.Fatal("the rules are not in effect")
	}
	explained := func(want string, args ...string) {
		t.Helper()
		out, err := command(t, "", append([]string{"explain", "-a", b.admin}, args...)...)
		if err != nil || !strings.Contains(out, want) {
			t.Errorf("explain %v: %v, no %q in\n%s", args, err, want, out)
		}
	}
	explained("writer is not connected and has no session", "writer")
	explained("writer: publish refused at ", "writer")
	explained("Not authorized, cellar", "127.0.0.1")
	explained("No requests from 10.0.0.7 were rejected", "10.0.0.7")
	explained("reader has been connected from 127.0.0.1:", "reader")
	explained("reach the client through its subscription lamp/#, with maximum QoS 1", "reader", "lamp/1")
	explained("rules.acl:2 denies it", "reader", "lamp/secret")
	explained("no subscription matches. Its subscriptions: lamp/#", "reader", "cellar")
	if _, err := command(t, "", "pub", "-b", b.url, "-q", "1", "lamp/1", "on"); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	explained(`"client":"writer"`, "writer", "-o", "json")
}

// The commands give the time and cause of the last disconnect, also for a clean session.
func TestCommandsShowLastDisconnect(t *testing.T) {
	b := broker(t)
	run := func(args ...string) string {
		t.Helper()
		out, err := command(t, "", append(args, "-a", b.admin)...)
		if err != nil {
			t.Fatalf("%v: %v", args, err)
		}
		return out
	}
	for id, expiry := range map[string]uint32{"clean": 0, "persistent": 7 * 24 * 3600} {
		for range 2 {
			o := client.Options{URL: b.url, ClientID: id}
			o.Properties.SessionExpiry, o.Properties.Has = expiry, o.Properties.Has.With(mqtt.PropSessionExpiry)
			c, err := client.Dial(t.Context(), o)
			if err != nil {
				t.Fatal(err)
			}
			run("client", "disconnect", id)
			<-c.Done()
		}
	}
	for args, texts := range map[string][]string{
		"explain clean":                   {"Its last disconnect was at ", "from 127.0.0.1:", "Cause: kicked", "kicked (2)"},
		"explain persistent":              {"is offline since ", "from 127.0.0.1:", "Cause: kicked", "expires in 7d, on 2", "kicked (2)"},
		"client show persistent":          {"is offline since ", "Cause: kicked"},
		"client list --offline-within 1h": {"persistent", "kicked", "127.0.0.1:"},
	} {
		out := run(strings.Fields(args)...)
		for _, text := range texts {
			if !strings.Contains(out, text) || strings.Contains(out, "not reaching the broker") {
				t.Errorf("%s: want %q in\n%s", args, text, out)
			}
		}
	}
	if out := run("client", "list", "--offline-for", "1h"); strings.Contains(out, "persistent") {
		t.Errorf("a client that has just left is listed:\n%s", out)
	}
}
