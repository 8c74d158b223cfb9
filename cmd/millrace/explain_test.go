package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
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
