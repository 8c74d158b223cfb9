package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/cli/top"
)

// In top, the user can sort and filter the queues, open detail views, switch tabs and quit.
func TestTopOnTerminal(t *testing.T) {
	b := broker(t)
	for _, q := range []string{"orders", "mail", "jobs"} {
		for range len(q) {
			if _, err := command(t, "", "pub", "-b", b.url, "-q", "1", "$queue/"+q, "x"); err != nil {
				t.Fatal(err)
			}
		}
	}
	o := onConsole(t, exec.Command(os.Args[0], "top", "-a", b.admin, "--interval", "100ms"))
	o.await(`(?s)messages +0 .*orders +6 .*mail +4`)
	o.press("s")
	o.await(`(?s)name\*.*jobs.*mail.*orders`)
	o.press("/ord\r")
	if text := o.await(`filter: /ord\n`); strings.Contains(text, "jobs") {
		t.Errorf("it shows others:\n%s", text)
	}
	o.press("\r")
	o.await(`(?s)queue orders.*group.*partition.*0 +0 +6`)
	o.press("\x1b") // Esc
	o.await("next tab")
	start(t, "pub", "-b", b.url, "-i", "chatterbox", "--count", "2000", "--interval", "10ms", "noise", "x")
	o.press("\t")
	o.await(`chatterbox +[1-9]`)
	o.press("\r")
	o.await(`client chatterbox\n from 127.0.0.1`)
	o.press("\x1b")
	o.await("next tab")
	o.press("\t")
	o.await(`noise +[1-9]`)
	o.press("?")
	o.await("any key")
	o.press(" q")
	if err := <-o.ended; err != nil {
		t.Errorf("%v:\n%s", err, o.text())
	}
}

// top -o json prints one sample.
func TestTopAsJSON(t *testing.T) {
	b := broker(t)
	if _, err := command(t, "", "queue", "create", "-a", b.admin, "orders", "--max-depth", "1"); err != nil {
		t.Fatal(err)
	}
	if _, err := command(t, "", "pub", "-b", b.url, "-q", "1", "$queue/orders", "x"); err != nil {
		t.Fatal(err)
	}
	out, err := command(t, "", "top", "-a", b.admin, "-o", "json", "--interval", "100ms")
	if err != nil {
		t.Fatal(err)
	}
	var x top.Sample
	if err := json.Unmarshal([]byte(out), &x); err != nil || x.Version == "" || len(x.Queues) != 1 || x.Queues[0].Depth != 1 || x.Memory.Used == 0 || len(x.Alarms) != 1 || x.Alarms[0].Subject != "orders" {
		t.Errorf("%v: %s", err, out)
	}
}
