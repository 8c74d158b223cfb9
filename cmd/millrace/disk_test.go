package main

import (
	"regexp"
	"strings"
	"testing"
)

func TestDiskCommand(t *testing.T) {
	b := broker(t)
	if _, err := command(t, "", "pub", "-q", "1", "--broker", b.url, "$queue/orders", strings.Repeat("x", 100<<10)); err != nil {
		t.Fatal(err)
	}
	for args, want := range map[string]string{
		"disk":         `(?s)USED +FREE +RESERVE\n.* queue +orders +\d+\.\d KiB +millrace queue purge orders\n`,
		"disk -n 1":    `\(\d+ more\)`,
		"disk -o json": `"min_free":\d+.*"kinds":\{"backlog":0,.*\{"kind":"queue","name":"orders","bytes":\d{6},`,
	} {
		out, err := command(t, "", append(strings.Fields(args), "-a", b.admin)...)
		if err != nil || !regexp.MustCompile(want).MatchString(out) {
			t.Errorf("%s: got %s and the error %v, want %s", args, out, err, want)
		}
	}
}
