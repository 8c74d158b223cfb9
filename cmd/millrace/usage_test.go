package main

import (
	"io"
	"net"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// runExpectingError runs a command that must fail and returns its error message.
func runExpectingError(t *testing.T, line string) string {
	t.Helper()
	err := run(words(line), strings.NewReader(""), io.Discard, io.Discard)
	if err == nil {
		t.Fatalf("millrace %s: no error", line)
	}
	return err.Error()
}

// Usage errors suggest the correct command, flag or value.
func TestUsageErrorsSuggestFix(t *testing.T) {
	for line, want := range map[string]string{
		"publish a b":                     `no command "publish"; did you mean pub?`,
		"start":                           "did you mean serve?",
		"server":                          "did you mean serve?",
		"nothing":                         "run millrace --help for usage",
		"queue creat orders":              "did you mean create?",
		"restore":                         "usage: millrace restore FILE",
		"backup":                          "--file is required; run millrace backup --help for usage",
		"access test":                     "one of --publish, --subscribe, --receive is required",
		"user add --stdin --generate a":   "only one of --stdin, --generate can be used",
		"version 7":                       `unexpected argument "7"`,
		"serve millrace.yaml":             "millrace serve -c millrace.yaml",
		"config check usage_test.go":      "millrace config check -c usage_test.go",
		"serve -p 1884":                   "--mqtt :PORT",
		"pub --qso 1 a b":                 "did you mean --qos?",
		"pub --nothing a b":               "unknown flag --nothing; run millrace pub --help for usage",
		"pub -k soon a b":                 "must be a number of seconds or a duration",
		"pub -p 99999 a b":                "must be an integer from 0 to 65535",
		"pub -h localhost:1883 a b":       "use --port for the port",
		"pub -t lamp -r -n":               "use --empty to publish an empty payload",
		"pub -t lamp -s":                  "use --file -",
		"sub -t lamp -c -i me":            "use --clean-start=false",
		"queue create a --partitions few": `"few" is not an integer`,
		"pubb":                            `there is no command "pubb"`,

		"queue create a --retention forever": `invalid --retention "forever": must be one of work, log`,
		"queue create a --max-depth many":    `invalid --max-depth: "many" is not an integer`,
		"restore usage_test.go --verify":     "usage_test.go: unsupported backup format: the file is not a Millrace backup",

		"config check --set access.users=nope":    "access.users: nope: no such file; ",
		"config check --set access.crl=nope":      "access.crl: open nope",
		"config check --set access.jwt.keys=nope": "access.jwt: ",
	} {
		if got := runExpectingError(t, line); !strings.Contains(got, want) {
			t.Errorf("millrace %s: %q, want %q", line, got, want)
		}
	}
}

// Every command validates its arguments without falling back to cobra's default error messages.
func TestEveryCommandValidatesArguments(t *testing.T) {
	var look func(c *cobra.Command)
	look = func(c *cobra.Command) {
		for n := range 10 {
			err := c.ValidateArgs(make([]string, n))
			if err != nil && (strings.Contains(err.Error(), "arg(s)") || strings.Contains(err.Error(), "unknown command")) {
				t.Errorf("%s: %v: use argRange(least, most)", c.CommandPath(), err)
				break
			}
		}
		for _, sub := range c.Commands() {
			look(sub)
		}
	}
	look(rootCommand())
}

// Connection errors state the cause and a fix.
func TestDialErrorsSuggestFix(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() { // ends with the listener
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = c.Read(make([]byte, 1))
			c.Close()
		}
	}()
	silent := l.Addr().String()
	if got := runExpectingError(t, "trace --for 5h x"); !strings.Contains(got, "invalid --for 5h") {
		t.Errorf("trace --for 5h: %s", got)
	}
	if got := runExpectingError(t, "pub -b mqtt://"+silent+" a b"); !strings.Contains(got, "closed the connection without a response") {
		t.Error(got)
	}
	if got := runExpectingError(t, "pub -b mqtts://"+silent+" a b"); !strings.Contains(got, "does not use TLS") {
		t.Error(got)
	}
	l.Close()
	if got := runExpectingError(t, "sub -b "+silent+" a"); !strings.Contains(got, "no broker is listening at "+silent) {
		t.Error(got)
	}
}

// pub and sub accept the flags of mosquitto_pub and mosquitto_sub.
func TestMosquittoFlags(t *testing.T) {
	b := broker(t)
	port := b.url[strings.LastIndex(b.url, ":")+1:]
	for _, line := range []string{
		"pub -h 127.0.0.1 -p " + port + " -V mqttv311 -k 60 -q 1 -r -t lamp -m on",
		"pub -h 127.0.0.1 -p " + port + " -V mqttv5 --repeat 2 --repeat-delay 0 --will-topic gone --will-payload bye -t lamps/2 -m on",
		"sub -h 127.0.0.1 -p " + port + " -W 60 -C 1 -v -t lamp",
		"sub -h 127.0.0.1 -p " + port + " -W 1 -R -x 60 -t lamp",
	} {
		var out strings.Builder
		if err := run(words(line), strings.NewReader(""), &out, io.Discard); err != nil {
			t.Errorf("millrace %s: %v", line, err)
		}
		if want := strings.Contains(line, " -v "); want != (out.String() == "lamp on\n") {
			t.Errorf("millrace %s: %q", line, out.String())
		}
	}
	for _, args := range [][]string{{"pub", "-h"}, {"sub", "-h"}, {"pub", "--version"}, {"serve", "--version"}, {"--version"}} {
		out, err := command(t, "", args...)
		if err != nil || !strings.Contains(out, "version") {
			t.Errorf("%v: %v: %s", args, err, out)
		}
		if want := "millrace version " + versionText() + "\n"; args[len(args)-1] == "--version" && out != want {
			t.Errorf("%v: got %q, want %q", args, out, want)
		}
	}
}

// The help states the facts that users need, and has meaningful placeholders.
func TestHelpTexts(t *testing.T) {
	for _, c := range []struct{ command, want string }{
		{"serve", "millrace config apply"},
		{"user", "read-only in the API"},
		{"verify", "--minutes number"},
		{"verify", "--messages number"},
		{"verify", "--kills number"},
		{"demo", "--seconds number"},
		{"queue purge", "--yes  "},
		{"pub", "--retain  "},
		{"queue create", "work, log (built-in default: work)"},
		{"queue create", "(built-in default: 30s)"},
	} {
		if out, err := command(t, "", words(c.command+" --help")...); err != nil || !strings.Contains(out, c.want) {
			t.Errorf("millrace %s --help lacks %q (error: %v)", c.command, c.want, err)
		}
	}
}
