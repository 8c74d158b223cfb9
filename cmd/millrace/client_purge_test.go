package main

import (
	"strings"
	"testing"
)

func TestClientPurge(t *testing.T) {
	b := broker(t)
	expect := func(want, args string) {
		t.Helper()
		out, err := command(t, "", strings.Fields(args)...)
		if err != nil {
			out += "error: " + err.Error()
		}
		if !strings.Contains(out, want) || (err != nil) != strings.HasPrefix(want, "error: ") {
			t.Fatalf("%s: got %q, want %q", args, out, want)
		}
	}
	at, publish := " -a "+b.admin, "pub -q 1 --broker "+b.url+" commands open"
	expect("", "sub --broker "+b.url+" -i valve/7 --clean-start=false --session-expiry 1h -q 1 --for 200ms commands")
	expect("", publish)
	expect("", publish)
	expect("error: this permanently deletes the queued messages of valve/7", "client purge valve/7"+at)
	expect("purged 2 messages from valve/7", "client purge valve/7 --yes"+at)
	expect("", publish)
	expect(`{"dropped":1}`, "client purge valve/7 --yes -o json"+at)
	expect(`error: client "valve/8" not found`, "client purge valve/8 --yes"+at)
	expect("/purge", "audit"+at)
}
