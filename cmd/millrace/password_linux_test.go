package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// A password typed at a prompt is never echoed, even if it is typed immediately.
func TestPasswordPromptDoesNotEcho(t *testing.T) {
	b := broker(t)
	for _, c := range []struct {
		args    []string
		answers []string // pairs of prompt and input
	}{
		{[]string{"user", "add", "-a", b.admin, "anna"}, []string{"Password for anna:", "sesame\rsesame\r"}},
		{[]string{"user", "passwd", "-a", b.admin, "anna"}, []string{"Password for anna:", "opened\r", "Confirm password:", "opened\r"}},
		{[]string{"pub", "-b", b.url, "-q", "1", "-u", "anna", "greetings", "hello"}, []string{"Password for anna", "opened\r"}},
	} {
		o := onConsole(t, exec.Command(os.Args[0], c.args...))
		for i := 0; i < len(c.answers); i += 2 {
			o.await(c.answers[i])
			o.press(c.answers[i+1])
		}
		if err := <-o.ended; err != nil || strings.Contains(o.text(), "sesame") || strings.Contains(o.text(), "opened") {
			t.Errorf("%v: %v\n%s", c.args, err, o.text())
		}
	}
}
