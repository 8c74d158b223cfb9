package main

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// The messages of a removed user wait in a session, a backlog and a queue until they are purged.
func TestUserRemoveCountsAndPurges(t *testing.T) {
	b := broker(t)
	expect := func(want, args string) string {
		t.Helper()
		var out bytes.Buffer
		err := run(strings.Fields(args), strings.NewReader("sesame\n"), &out, &out)
		if err != nil {
			out.WriteString("error: " + err.Error())
		}
		if !strings.Contains(out.String(), want) || (err != nil) != strings.HasPrefix(want, "error: ") {
			t.Fatalf("%s: got %q, want %q", args, out.String(), want)
		}
		return out.String()
	}
	at, as := " -a "+b.admin, " --broker "+b.url+" -q 1 -P sesame -u "
	subscribe := func(id, filter, until string) string {
		return expect("", "sub"+as+"backend --clean-start=false --session-expiry 1h -i "+id+" "+until+" "+filter)
	}
	for _, name := range []string{"backend", "stolen", "a,b", "retired"} {
		expect("", "user add --stdin "+name+at)
	}
	expect("", "queue create jobs --record-publisher true --partitions 1"+at)
	receivers := map[string]string{"session": "readings", "member": "$share/g/readings", "consumer": "$queue/jobs"}
	for id, filter := range receivers {
		// "sub --for" could end before a slow login has finished.
		c, err := client.Dial(t.Context(), client.Options{URL: b.url, Version: mqtt.V311, ClientID: id, Username: "backend", Password: []byte("sesame")})
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(c.SubscribeTo(t.Context(), 1, filter), c.Disconnect(nil)); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"stolen", "a,b", "retired"} {
		expect("", "pub"+as+name+" readings from-"+name)
		expect("", "pub"+as+name+" $queue/jobs from-"+name)
	}
	expect("error: --purge needs the admin API", "user remove stolen --purge --file "+t.TempDir()+"/users")
	expect("deleted 3 queued messages", "user remove stolen --purge"+at)
	expect("6 queued messages of the removed users will still be delivered", "user remove retired a,b"+at)
	expect("deleted 3 queued messages", "user purge a,b"+at)

	// A purge does not ban the name, and spares its later messages.
	expect("", "user add --stdin stolen"+at)
	expect("", "pub"+as+"stolen readings again")
	expect("", "pub"+as+"stolen $queue/jobs again")
	for id, filter := range receivers {
		if got := subscribe(id, filter, "--count 2"); !strings.Contains(got, "from-retired") || !strings.Contains(got, "again") {
			t.Errorf("%s has received %q", id, got)
		}
	}
}
