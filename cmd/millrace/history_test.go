package main

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"
)

// Time flags accept durations, times of day and dates.
func TestParsePastTime(t *testing.T) {
	now := time.Date(2026, 3, 1, 14, 0, 0, 0, time.UTC)
	for text, want := range map[string]string{
		"10m": "2026-03-01T13:50:00Z", "1d": "2026-02-28T14:00:00Z", "13:59": "2026-03-01T13:59:00Z", "14:00:01": "2026-02-28T14:00:01Z",
		"2026-01-02": "2026-01-02T00:00:00Z", "2026-01-02 03:04": "2026-01-02T03:04:00Z", "2026-01-02T03:04:05+01:00": "2026-01-02T02:04:05Z",
		"yesterday": "", "25:00": "", "": "",
	} {
		got, err := parsePastTime(text, now)
		if (err != nil) != (want == "") || err == nil && got.UTC().Format(time.RFC3339) != want {
			t.Errorf("%q: %v, %v, want %s", text, got, err, want)
		}
	}
}

// history prints published messages in each output format and gives helpful hints and errors.
func TestHistoryCommand(t *testing.T) {
	b := broker(t)
	t.Setenv("MILLRACE_ADMIN_URL", b.admin)
	for _, payload := range []string{"20", "21", "22,5"} {
		if _, err := command(t, "", "pub", "-b", b.url, "-i", "sensor", "-q", "1", "site/temperature", payload); err != nil {
			t.Fatal(err)
		}
	}
	for _, x := range []struct{ flags, want string }{
		{"", `\S+ \S+  site/temperature  20\n.*  21\n.*  22,5\n`},
		{"--last 2", `.*  21\n.*  22,5\n`},
		{"-n 1 -o csv", `20\S+Z,site/temperature,sensor,"22,5"\n`},
		{"--since 1m -o json", `\{"time":"[^"]*","topic":"site/temperature","client":"sensor","qos":1,"receivers":0,"payload":"20"\}\n.*\n.*\n`},
		{"--until 1m", ``},
	} {
		out, err := command(t, "", append([]string{"history", "site/#"}, strings.Fields(x.flags)...)...)
		if err != nil || !regexp.MustCompile(`^(?:`+x.want+`)$`).MatchString(out) {
			t.Errorf("%s: %v\n%s, want %s", x.flags, err, out, x.want)
		}
	}
	var hint strings.Builder
	if err := run([]string{"history", "site"}, nil, &hint, &hint); err != nil || !strings.Contains(hint.String(), "try 'site/#'") {
		t.Errorf("a level that has nothing itself: %q, %v", &hint, err)
	}
	if _, err := command(t, "", "history", "#", "--since", "noon"); err == nil || !strings.Contains(err.Error(), "14:32") {
		t.Errorf("a time that is none: %v", err)
	}
	if _, err := command(t, "", "history", "#", "-a", broker(t, "history.enabled=false").admin); err == nil || !strings.Contains(err.Error(), "history.enabled") {
		t.Errorf("without a history: %v", err)
	}
}

// History preserves the order of a client that reconnects for each message, even if it uses two
// event loops within one millisecond.
func TestHistoryKeepsOrderOverConnections(t *testing.T) {
	b := broker(t, "node.loops=2")
	var want strings.Builder
	for i := range 200 {
		if _, err := command(t, "", "pub", "-b", b.url, "-i", "sensor", "-q", "1", "count", fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&want, ".*  %d\n", i)
	}
	out, err := command(t, "", "history", "count", "-n", "200", "-a", b.admin)
	if err != nil || !regexp.MustCompile(`^`+want.String()+`$`).MatchString(out) {
		t.Errorf("%v\n%s", err, out)
	}
}

// history warns about gaps on standard error and keeps the warning out of standard output.
func TestHistoryWarnsAboutGaps(t *testing.T) {
	t.Setenv("MILLRACE_ADMIN_URL", broker(t, "history.exclude=secret/#").admin)
	var out, notes strings.Builder
	// Retry, because the gap query times out on a slow node.
	for deadline := time.Now().Add(time.Minute); notes.Len() == 0 && time.Now().Before(deadline); {
		if err := run([]string{"history", "#"}, nil, &out, &notes); err != nil {
			t.Fatal(err)
		}
	}
	if out.Len() > 0 || !strings.Contains(notes.String(), "may be missing: some matching topics are excluded from the history") {
		t.Errorf("%q, and beside it %q", &out, &notes)
	}
}
