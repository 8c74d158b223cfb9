package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/cli/pubsub"
	"github.com/millrace-mq/millrace/internal/config"
)

// screen collects the output of a command and lets a test wait for it.
type screen struct {
	mu      sync.Mutex
	changed *sync.Cond
	text    bytes.Buffer
	closed  bool
}

func newScreen() *screen {
	s := new(screen)
	s.changed = sync.NewCond(&s.mu)
	return s
}

func (s *screen) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.changed.Broadcast()
	return s.text.Write(b)
}

func (s *screen) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	s.changed.Broadcast()
}

// wait blocks until the command has exited.
func (s *screen) wait() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.closed {
		s.changed.Wait()
	}
}

// await waits until the output matches pattern and returns the output.
func (s *screen) await(t *testing.T, pattern string) string {
	t.Helper()
	re := regexp.MustCompile(pattern)
	s.mu.Lock()
	defer s.mu.Unlock()
	for !re.MatchString(s.text.String()) {
		if s.closed {
			t.Fatalf("ended without %q:\n%s", pattern, s.text.String())
		}
		s.changed.Wait()
	}
	return s.text.String()
}

// running is a broker started by serve.
type running struct {
	url, admin string
	screen     *screen
	signals    chan os.Signal
	ended      chan error
}

// broker runs serve on free ports until the test ends.
func broker(t *testing.T, set ...string) *running {
	t.Helper()
	s := configFlags{mqtt: "127.0.0.1:0", admin: "127.0.0.1:0", data: t.TempDir(), set: set}
	conf, err := s.load()
	if err != nil {
		t.Fatal(err)
	}
	return serving(t, always(conf))
}

// always returns a configuration loader that returns conf on every call.
func always(conf *config.Config) func() (*config.Config, error) {
	return func() (*config.Config, error) { return conf, nil }
}

func serving(t *testing.T, load func() (*config.Config, error)) *running {
	t.Helper()
	r := &running{screen: newScreen(), signals: make(chan os.Signal, 2), ended: make(chan error, 1)}
	go func() {
		r.ended <- serve(t.Context(), load, r.screen, r.signals)
		r.screen.close()
	}()
	text := r.screen.await(t, "msg=ready")
	r.url = "mqtt://" + regexp.MustCompile(`mqtt +(127\.\S+)`).FindStringSubmatch(text)[1]
	r.admin = "http://" + regexp.MustCompile(`https? +(127\.\S+)`).FindStringSubmatch(text)[1]
	if !regexp.MustCompile(`dashboard +https?` + regexp.QuoteMeta(strings.TrimPrefix(r.admin, "http")+"/")).MatchString(text) {
		t.Errorf("the startup banner lacks the dashboard URL:\n%s", text)
	}
	t.Cleanup(func() {
		// The test's context is canceled, which stops the node. A signal now would count as the
		// second one and force an exit without waiting for the shutdown.
		r.screen.wait()
		select {
		case err := <-r.ended:
			if err != nil {
				t.Errorf("serve: %v", err)
			}
		default: // the test already read the result
		}
	})
	return r
}

// filesIn returns a function that writes a file in dir and returns its path.
func filesIn(t *testing.T, dir string) func(name, text string) string {
	return func(name, text string) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
}

// command runs millrace with args and returns its standard output.
func command(t *testing.T, in string, args ...string) (string, error) {
	t.Helper()
	var out bytes.Buffer
	err := run(args, strings.NewReader(in), &out, io.Discard)
	return out.String(), err
}

// start runs millrace in the background. The returned screen collects its standard output and
// standard error.
func start(t *testing.T, args ...string) (*screen, chan error) {
	t.Helper()
	s, ended := newScreen(), make(chan error, 1)
	go func() {
		ended <- run(args, strings.NewReader(""), s, s)
		s.close()
	}()
	return s, ended
}

func TestPublishAndSubscribe(t *testing.T) {
	b := broker(t)
	for _, version := range []string{"5", "3.1.1"} {
		for qos := range 3 {
			t.Run(fmt.Sprintf("%s QoS %d", version, qos), func(t *testing.T) {
				q := fmt.Sprint(qos)
				out, ended := start(t, "sub", "-b", b.url, "-V", version, "-q", q, "-n", "3", "--topics", "-d", "a/+")
				out.await(t, "<- SUBACK")
				if _, err := command(t, "one\ntwo\nthree", "pub", "-b", b.url, "-V", version, "-q", q, "-l", "a/b"); err != nil {
					t.Fatal(err)
				}
				if err := <-ended; err != nil {
					t.Fatal(err)
				}
				text := out.await(t, "a/b three")
				if !regexp.MustCompile(`(?s)a/b one\n.*a/b two\n.*a/b three\n`).MatchString(text) {
					t.Errorf("printed:\n%s", text)
				}
			})
		}
	}
}

func TestJSONCarriesProperties(t *testing.T) {
	b := broker(t)
	out, ended := start(t, "sub", "-b", b.url, "-n", "1", "-o", "json", "-q", "1", "--subscription-id", "7", "j/#")
	// Publish until a message arrives, which shows that the subscription is active.
	var report string
	for done := false; !done; {
		var err error
		report, err = command(t, "", "pub", "-b", b.url, "-q", "1", "-o", "json", "--content-type", "text/plain", "--response-topic", "r",
			"--correlation", "c", "-e", "60s", "--utf8", "-D", "k=v", "-D", "k=w", "j/1", "päyload")
		if err != nil {
			t.Fatal(err)
		}
		select {
		case err := <-ended:
			if err != nil {
				t.Fatal(err)
			}
			done = true
		default:
		}
	}
	var got pubsub.MessageJSON
	if err := json.Unmarshal([]byte(out.await(t, "\n")), &got); err != nil {
		t.Fatal(err)
	}
	p := got.Properties
	if got.Topic != "j/1" || got.QoS != 1 || *got.Payload != "päyload" || p == nil || p.ContentType != "text/plain" || p.ResponseTopic != "r" ||
		p.CorrelationData != "c" || p.PayloadFormat != "utf-8" || *p.MessageExpiry > 60 || fmt.Sprint(p.User) != "[{k v} {k w}]" ||
		fmt.Sprint(p.SubscriptionIDs) != "[7]" {
		t.Errorf("%s", out.await(t, "\n"))
	}
	if !strings.Contains(report, `"reason":"Success"`) && !strings.Contains(report, `"reason":"No matching subscribers"`) {
		t.Errorf("pub reported %s", report)
	}
}

func TestRetainedWillAndFormat(t *testing.T) {
	b := broker(t)
	if _, err := command(t, "", "pub", "-b", b.url, "-r", "-q", "1", "lamp", "on"); err != nil {
		t.Fatal(err)
	}
	out, err := command(t, "", "sub", "-b", b.url, "-n", "1", "--format", `%t|%p|%x|%l|%q|%r|%%\n`, "lamp")
	if err != nil || out != "lamp|on|6f6e|2|0|1|%\n\n" {
		t.Errorf("%q %v", out, err)
	}
	if _, err := command(t, "", "pub", "-b", b.url, "-r", "-q", "1", "--empty", "lamp"); err != nil {
		t.Fatal(err)
	}
	out, err = command(t, "", "sub", "-b", b.url, "--for", "300ms", "lamp")
	if err != nil || out != "" {
		t.Errorf("a removed retained message came: %q %v", out, err)
	}
}

func TestServeExposesAdminEndpointsAndLogsShutdown(t *testing.T) {
	b := broker(t, "admin.pprof=true")
	for path, want := range map[string]string{
		"/readyz": "ready", "/metrics": "millrace_loops ", "/debug/pprof/heap?debug=1": "heap profile",
	} {
		answer, err := http.Get(b.admin + path)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(answer.Body)
		answer.Body.Close()
		if err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s: %v: no %q in %s", path, err, want, text)
		}
	}
	http.DefaultClient.CloseIdleConnections()
	b.signals <- syscall.SIGTERM
	if err := <-b.ended; err != nil {
		t.Error(err)
	}
	text := b.screen.await(t, "msg=stopped")
	for line := range strings.Lines(text) {
		if len(line) > 120 {
			t.Errorf("does not fit a terminal: %s", line)
		}
	}
}

// Supervisors signal a whole process group, so a process can receive the same signal twice. This
// counts as one stop request, and the shutdown stays graceful.
func TestDuplicateStopSignalsAreDebounced(t *testing.T) {
	b := broker(t)
	for range cap(b.signals) {
		b.signals <- syscall.SIGTERM
	}
	if err := <-b.ended; err != nil {
		t.Errorf("serve ended with %v", err)
	}
	synctest.Test(t, func(t *testing.T) {
		in, ended := make(chan os.Signal), make(chan struct{})
		out := debounceSignals(in, ended)
		for _, s := range []struct {
			after time.Duration
			sig   os.Signal
			comes bool
		}{
			{0, syscall.SIGHUP, true}, {0, syscall.SIGTERM, true}, {0, os.Interrupt, false}, {0, syscall.SIGHUP, true},
			{400 * time.Millisecond, syscall.SIGTERM, false}, {time.Second, syscall.SIGTERM, true}, {0, syscall.SIGTERM, true},
		} {
			time.Sleep(s.after)
			in <- s.sig
			synctest.Wait()
			if comes := len(out) > 0; comes != s.comes {
				t.Errorf("%v after %v: %v", s.sig, s.after, comes)
			} else if comes {
				<-out
			}
		}
		close(ended)
		synctest.Wait()
	})
}

// A second stop signal makes serve return without waiting for the drain to finish.
func TestSecondSignalEndsTheDrain(t *testing.T) {
	defer func(span time.Duration) { signalDebounce = span }(signalDebounce)
	signalDebounce = 0
	b := broker(t)
	b.signals <- syscall.SIGTERM // queue both signals before the drain can finish
	b.signals <- syscall.SIGTERM
	if err := <-b.ended; !errors.Is(err, errForcedShutdown) {
		t.Errorf("serve ended with %v", err)
	}
	// A real process would have exited. Here, wait until the node has released its files.
	for range 2000 {
		answer, err := http.Get(b.admin + "/livez")
		if err != nil {
			break
		}
		answer.Body.Close()
		http.DefaultClient.CloseIdleConnections()
		time.Sleep(5 * time.Millisecond)
	}
}

func TestServeRefusesBadSettings(t *testing.T) {
	b := broker(t)
	taken := strings.TrimPrefix(b.url, "mqtt://")
	for _, args := range [][]string{
		{"serve", "--set", "limits.max_inflight=0"},
		{"serve", "--set", "nonsense"},
		{"serve", "-c", filepath.Join(t.TempDir(), "none.yaml")},
		{"serve", "--mqtt", taken, "--admin", "off", "--data", t.TempDir()},
		{"serve", "--mqtt", "127.0.0.1:0", "--admin", taken, "--data", t.TempDir()},
		{"serve", "--mqtt", "127.0.0.1:0", "--admin", "off", "--data", "/dev/null/x"},
	} {
		if _, err := command(t, "", args...); err == nil {
			t.Errorf("%v was accepted", args)
		}
	}
}

func TestConfigCommands(t *testing.T) {
	path := filepath.Join(t.TempDir(), "m.yaml")
	text, err := command(t, "", "config", "print", "--defaults")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := command(t, "", "config", "check", "-c", path); err != nil || !strings.Contains(out, "valid; listeners: mqtt") {
		t.Errorf("%q %v", out, err)
	}
	out, err := command(t, "", "config", "print", "--no-comments", "-c", path, "--mqtt", "off", "--ws", ":9", "--admin", "off", "--data", "d")
	if err != nil || !strings.Contains(out, "address: :9\n") || !strings.Contains(out, "data_dir: d\n") ||
		strings.Contains(out, "1883") || strings.Contains(out, "18083") || strings.Contains(out, "#") {
		t.Errorf("%q %v", out, err)
	}
}

func TestClientFlagsAreChecked(t *testing.T) {
	for _, args := range [][]string{
		{"pub"}, {"pub", "t"}, {"pub", "t", "m", "--empty"}, {"pub", "a/#", "m"}, {"pub", "t", "m", "-q", "3"},
		{"pub", "t", "m", "-V", "4.0"}, {"pub", "t", "m", "-V", "3.1.1", "-D", "a=b"}, {"pub", "t", "m", "-D", "a"},
		{"pub", "t", "m", "-e", "1.5s"}, {"pub", "t", "m", "-o", "xml"}, {"pub", "t", "m", "-b", "ftp://h"},
		{"pub", "t", "m", "--will-qos", "1"}, {"pub", "t", "m", "--cert", "c"}, {"pub", "t", "m", "--ca", "/none"},
		{"pub", "t", "m", "-V", "3.1.1", "-P", "p"}, {"pub", "t", "-f", "/none"}, {"pub", "t", "m", "--header", "x"},
		{"pub", "t", "m", "-b", "mqtts://localhost", "--cert", "c"}, {"pub", "t", "m", "-b", "mqtts://localhost", "--ca", "/none"},
		{"sub"}, {"sub", "a/#/b"}, {"sub", "a", "-q", "3"}, {"sub", "a", "-V", "3.1.1", "--no-local"}, {"sub", "a", "-F", "%z"},
		{"sub", "a", "-F", "%t", "-o", "json"}, {"sub", "a", "-o", "xml"}, {"sub", "$share/g"}, {"sub", "a", "--subscription-id", "300000000"},
	} {
		if _, err := command(t, "", append(args, "--timeout", "1ms")...); err == nil {
			t.Errorf("%v was accepted", args)
		} else if strings.Contains(err.Error(), "connect") || strings.Contains(err.Error(), "i/o timeout") {
			t.Errorf("%v came as far as connecting: %v", args, err)
		}
	}
}

// The help text does not reveal MILLRACE_PASSWORD.
func TestHelpHidesThePassword(t *testing.T) {
	t.Setenv("MILLRACE_PASSWORD", "s3cret")
	out, err := command(t, "", "pub", "--help")
	if err != nil || !strings.Contains(out, "--password-file") || strings.Contains(out, "s3cret") {
		t.Errorf("%v\n%s", err, out)
	}
}

// sub reconnects automatically after the broker restarts.
func TestSubscriberReconnects(t *testing.T) {
	first := broker(t)
	out, ended := start(t, "sub", "-b", first.url, "-n", "1", "-q", "1", "-d", "x")
	out.await(t, "<- SUBACK")
	first.signals <- syscall.SIGTERM
	<-first.ended
	out.await(t, "reconnecting in")
	s := configFlags{mqtt: strings.TrimPrefix(first.url, "mqtt://"), admin: "127.0.0.1:0", data: t.TempDir()}
	conf, err := s.load()
	if err != nil {
		t.Fatal(err)
	}
	serving(t, always(conf))
	out.await(t, "(?s)<- SUBACK.*<- SUBACK")
	if _, err := command(t, "", "pub", "-b", first.url, "-q", "1", "x", "back"); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
	out.await(t, "(?m)^back$")
}

// data check requires a stopped node, and fails if the data directory is damaged.
func TestDataCheck(t *testing.T) {
	b := broker(t)
	dir := regexp.MustCompile(`data +(/\S+)`).FindStringSubmatch(b.screen.await(t, "msg=ready"))[1]
	if _, err := command(t, "", "pub", "-b", b.url, "-q", "1", "-r", "lamp", "on"); err != nil {
		t.Fatal(err)
	}
	if _, err := command(t, "", "data", "check", "--data", dir); err == nil || !strings.HasSuffix(err.Error(), "stop the node first") {
		t.Errorf("of a running node: %v", err)
	}
	if _, err := command(t, "", "serve", "--mqtt", "127.0.0.1:0", "--admin", "off", "--data", dir); err == nil || !strings.Contains(err.Error(), "node.data_dir: locked by") {
		t.Errorf("second node: %v", err)
	}
	b.signals <- syscall.SIGTERM
	<-b.ended
	out, err := command(t, "", "data", "check", "--data-dir", dir)
	if err != nil || !strings.Contains(out, "1 retained") || !strings.HasSuffix(out, "no problems found\n") {
		t.Errorf("%v\n%s", err, out)
	}
	if err := os.RemoveAll(filepath.Join(dir, "state")); err != nil {
		t.Fatal(err)
	}
	out, err = command(t, "", "data", "check", "--data", dir)
	if err == nil || !strings.Contains(out, "damaged: state: the directory is missing") || !strings.Contains(out, "millrace restore") {
		t.Errorf("%v\n%s", err, out)
	}
	out, err = command(t, "", "data", "check", "--data", dir, "-o", "json")
	var rep millrace.DataReport
	if err == nil || json.Unmarshal([]byte(out), &rep) != nil || len(rep.Problems) != 1 || rep.Problems[0].File != "state" {
		t.Errorf("%v\n%s", err, out)
	}
	for _, dir := range []string{t.TempDir(), "/none"} {
		if _, err := command(t, "", "data", "check", "--data", dir); err == nil {
			t.Errorf("%s was checked", dir)
		}
	}
}

func TestSubscriberExitsAfterRetainedMessages(t *testing.T) {
	r := broker(t)
	if _, err := command(t, "", "pub", "-b", r.url, "-r", "-q", "1", "config/lamp", "on"); err != nil {
		t.Fatal(err)
	}
	for _, version := range []string{"5", "3.1.1"} {
		for filter, want := range map[string]string{"config/#": "config/lamp on\n", "none/#": ""} {
			if got, err := command(t, "", "sub", "-b", r.url, "-V", version, "-t", "-q", "1", "--retained-only", filter); got != want || err != nil {
				t.Errorf("MQTT %s, %s: %q, %v", version, filter, got, err)
			}
		}
	}
}

// Every flag and its variable reject an empty value, unless the usage gives it a meaning.
func TestEmptyFlags(t *testing.T) {
	var visit func(c *cobra.Command)
	visit = func(c *cobra.Command) {
		for _, child := range c.Commands() {
			if visit(child); child.PersistentPreRunE != nil || child.PersistentPreRun != nil {
				t.Errorf("%s replaces the check", child.CommandPath())
			}
		}
		c.Flags().VisitAll(func(f *pflag.Flag) {
			for _, name := range flagVariable.FindAllString(f.Usage, -1) {
				t.Run(name, func(t *testing.T) {
					t.Setenv(name, "")
					if err := checkEmptyFlags(c, nil); err == nil || !strings.Contains(err.Error(), name) {
						t.Errorf("%s: %v", c.CommandPath(), err)
					}
				})
			}
			if allowsEmpty(f) || c.Flags().Set(f.Name, "") != nil {
				return
			}
			if err := checkEmptyFlags(c, nil); err == nil || !strings.Contains(err.Error(), "--"+f.Name+" is empty") {
				t.Errorf("%s accepts an empty --%s (%s)", c.CommandPath(), f.Name, f.Usage)
			}
		})
	}
	visit(rootCommand())
}
