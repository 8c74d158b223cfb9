package main

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

// --at marks a value that the history lacks as unknown, instead of printing another one.
func TestAtMarksUnknownValues(t *testing.T) {
	b := broker(t, "history.exclude=door", "history.max_bytes=16MiB")
	t.Setenv("MILLRACE_ADMIN_URL", b.admin)
	publish := func(name, payload string) {
		if _, err := command(t, payload+"\n", "pub", "-b", b.url, "-q", "1", "-r", "-l", name); err != nil {
			t.Fatal(err)
		}
	}
	publish("lamp", "old")
	publish("lamp", strings.Repeat("x", 200_000)) // too large for this history
	time.Sleep(5 * time.Millisecond)
	at := time.Now().Format(time.RFC3339Nano)
	time.Sleep(5 * time.Millisecond)
	publish("lamp", "new")
	publish("door", "new")
	for name, want := range map[string]string{"history": "lamp  (unknown: left_out)\n", "retained": "door  (unknown: excluded)\nlamp  (unknown: left_out)\n"} {
		var out, notes strings.Builder
		if err := run([]string{name, "#", "--at", at}, nil, &out, &notes); err != nil || out.String() != want || !strings.Contains(notes.String(), "some values are unknown (left_out)") {
			t.Errorf("%s: %.200q, %q, %v", name, &out, &notes, err)
		}
	}
}

// history --at prints the last message of every matching topic, including payloads too large for a
// page of the topic listing.
func TestHistoryAtPrintsLastMessagePerTopic(t *testing.T) {
	// The default max_bytes follows the size of the disk, and limits the size of recorded messages.
	b := broker(t, "history.enabled=true", "history.max_rate=0", "history.max_bytes=1GiB")
	t.Setenv("MILLRACE_ADMIN_URL", b.admin)
	large := strings.Repeat("x", 600_000)
	for _, m := range [][2]string{{"a/b", "1"}, {"a/b/c", "2\n3"}, {"a/bb", "4"}, {"z/1", large}, {"z/2", large}} {
		if _, err := command(t, m[1]+"\n", "pub", "-b", b.url, "-q", "1", "-l", m[0]); err != nil {
			t.Fatal(err)
		}
	}
	times := regexp.MustCompile(`(?m)^\S+ \S+  `)
	for words, want := range map[string]string{
		"a/b/# --at 2999-01-01": "a/b  1\na/b/c  3\n",
		"a/b --at 2999-01-01":   "a/b  1\n",
		"+/bb --at 2999-01-01":  "a/bb  4\n",
		"z/+ --at 2999-01-01":   "z/1  large\nz/2  large\n",
		"# --at 1h":             "",
		"# --until 2h":          "",
	} {
		// Poll, because a slow disk delays the history.
		for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(20 * time.Millisecond) {
			out, err := command(t, "", append([]string{"history"}, strings.Fields(words)...)...)
			got := strings.ReplaceAll(times.ReplaceAllString(out, ""), large, "large")
			if err == nil && got == want {
				break
			}
			if err != nil || time.Now().After(deadline) {
				t.Fatalf("%s: %.200q, %v, want %q", words, got, err, want)
			}
		}
	}
}
