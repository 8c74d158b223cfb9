package main

import (
	"io"
	"strings"
	"testing"
	"unicode"

	"github.com/creack/pty"
)

// commandOnTerminal runs millrace with args and returns the bytes that its terminal receives.
func commandOnTerminal(t *testing.T, args ...string) string {
	t.Helper()
	terminal, out, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer terminal.Close()
	received := make(chan []byte)
	go func() { // exits when out is closed
		text, _ := io.ReadAll(terminal)
		received <- text
	}()
	if err := run(args, nil, out, out); err != nil {
		t.Errorf("%s: %v", args, err)
	}
	out.Close()
	return strings.ReplaceAll(string(<-received), "\r\n", "\n")
}

func TestControlCharactersDoNotReachTheTerminal(t *testing.T) {
	const payload = "ok\x1b]0;title\x07\u009b2J\x7f\u202e"
	b := broker(t)
	t.Setenv("MILLRACE_ADMIN_URL", b.admin)
	t.Setenv("NO_COLOR", "1")
	for _, args := range [][]string{{"--retain", "status"}, {"$queue/jobs"}} {
		if _, err := command(t, "", append(append([]string{"pub", "-b", b.url, "-q", "1"}, args...), payload)...); err != nil {
			t.Fatal(err)
		}
	}
	sub := "sub -b " + b.url + " -n 1 status"
	for _, line := range []string{
		sub, sub + " -t", sub + " -o json", sub + " -F %j", sub + " -F %t=%p",
		"history status", "history status -o json", "retained", "retained -o json",
		"queue peek jobs", "queue peek jobs -o json",
	} {
		got := commandOnTerminal(t, strings.Fields(line)...)
		if !strings.Contains(got, "title") || strings.ContainsFunc(got, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
			t.Errorf("%s: the terminal receives %q", line, got)
		}
	}
	if got := commandOnTerminal(t, strings.Fields(sub+" -o raw")...); got != payload {
		t.Errorf("-o raw prints %q", got)
	}
	if got, err := command(t, "", strings.Fields(sub)...); err != nil || got != payload+"\n" {
		t.Errorf("a pipe receives %q, %v", got, err)
	}
}
