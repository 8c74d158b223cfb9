package access_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// logFailedLogins provokes failed logins, some of which try to forge a record. It returns the log
// and the address of each failure.
func logFailedLogins(t *testing.T, format string) (text []byte, addresses []string) {
	var out bytes.Buffer
	log, err := logging.New(&out, "debug", format)
	if err != nil {
		t.Fatal(err)
	}
	cfg := nodetest.NewAdminConfig(t)
	cfg.Access.JWT.Audience, cfg.Access.JWT.Secret = "any", "a secret that no client knows, ever"
	cfg.Listeners["tcp"] = millrace.Listener{Type: millrace.MQTT, Address: "127.0.0.1:0", ProxyProtocol: true}
	n, err := millrace.Start(t.Context(), cfg, log.Logger(), millrace.InMemory())
	if err != nil {
		t.Fatal(err)
	}
	refuse := func(p wire.Connect) {
		c := dialFrom(t, n.Addr("tcp").String(), "203.0.113.9", wire.V5)
		p.Version = wire.V5
		c.Write(p.Bytes())
		c.Expect(wire.CONNACK)
	}
	forgedText := `time=2026-01-01T00:00:00.000Z level=INFO msg="authentication failed" address=192.0.2.1 listener=tcp `
	forgedJSON := `{"time":"2026-01-01T00:00:00Z","level":"INFO","msg":"authentication failed","address":"192.0.2.1",`
	for _, name := range []string{"anna", "anna", "anna", forgedText, "\n" + forgedText, forgedJSON, "\r\n" + forgedJSON} {
		refuse(wire.Connect{ClientID: name, Username: &name, Password: new("wrong")})
		refuse(wire.Connect{ClientID: name})
		refuse(wire.Connect{ClientID: name, Props: []wire.Prop{wire.Text(wire.AuthMethod, "SCRAM-SHA-256")}})
		// An invalid will message is not a failed login.
		refuse(wire.Connect{ClientID: name, Will: &wire.Will{Topic: "$queue/q"}})
		addresses = append(addresses, "203.0.113.9", "203.0.113.9", "203.0.113.9")
	}
	r := &nodetest.Admin{T: t, Base: "http://" + n.AdminAddr().String()}
	r.Want(401, "POST", "/api/v1/login", map[string]string{"user": forgedText, "password": "wrong"})
	r.Token = "wrong"
	r.Want(401, "GET", "/api/v1/me", nil)
	if err := n.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	log.Flush(time.Minute)
	return out.Bytes(), append(addresses, "127.0.0.1", "127.0.0.1")
}

// The fail2ban filter in the guide finds every failed login with its address, and nothing else.
func TestFail2banFilterOfTheGuide(t *testing.T) {
	guide, err := os.ReadFile("../../docs/security/authentication.md")
	if err != nil {
		t.Fatal(err)
	}
	filter := regexp.MustCompile("(?s)\\[Definition\\].*?\n```").Find(guide)
	filter = bytes.TrimSuffix(filter, []byte("```"))
	patterns := regexp.MustCompile(`\^.*<ADDR>.*`).FindAllString(string(filter), -1)
	failure := regexp.MustCompile(strings.ReplaceAll(strings.Join(patterns, "|"), "<ADDR>", `([0-9a-f.:]+)`))
	for _, format := range []string{"text", "json"} {
		text, want := logFailedLogins(t, format)
		var got []string
		for line := range strings.Lines(string(text)) {
			// fail2ban removes the timestamp from a line of a file before it applies the filter.
			line = regexp.MustCompile(`^(time=|\{"time":")[^" ]*`).ReplaceAllString(line, "")
			if m := failure.FindStringSubmatch(line); m != nil {
				got = append(got, strings.Join(m[1:], ""))
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: the filter found %v, want %v, in\n%s", format, got, want, text)
		}
		t.Run(format, func(t *testing.T) {
			program, dir := need.OptionalProgram(t, "fail2ban-regex"), t.TempDir()
			log, conf := filepath.Join(dir, "log"), filepath.Join(dir, "millrace.conf")
			for path, content := range map[string][]byte{log: text, conf: filter} {
				if err := os.WriteFile(path, content, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			if out, err := exec.Command(program, "-o", "ip", log, conf).CombinedOutput(); err != nil || !slices.Equal(strings.Fields(string(out)), want) {
				t.Errorf("fail2ban-regex found %s, want %v: %v", out, want, err)
			}
		})
	}
}

// A client that reconnects with a new ID each time is refused according to limits.flapping_by.
func TestFlappingWithChangingClientIDs(t *testing.T) {
	const limit, home, elsewhere = 5, "203.0.113.9", "203.0.113.10"
	// The values tell whether these are refused: the same user at the same address, the same user
	// elsewhere, and another user at the same address.
	for by, want := range map[string][3]bool{"user_and_address": {true, false, false}, "user": {true, true, false}, "address": {true, false, true}, "client_id": {}} {
		t.Run(by, func(t *testing.T) {
			r := nodetest.StartAdmin(t, func(c *millrace.Config) {
				acceptEveryUser(t, c)
				c.Limits.FlappingConnects, c.Limits.FlappingWindow, c.Limits.FlappingBy = limit, time.Hour, by
				c.Listeners["tcp"] = millrace.Listener{Type: millrace.MQTT, Address: "127.0.0.1:0", ProxyProtocol: true}
			})
			connect := func(id, user, from string) (c *wire.Conn, refused bool) {
				c = dialFrom(t, r.MQTT, from, wire.V5)
				c.Write(wire.Connect{Version: wire.V5, ClientID: id, Clean: true, Username: &user, Password: new("p")}.Bytes())
				return c, c.Expect(wire.CONNACK).Code != 0
			}
			accept := func(id string) *wire.Conn {
				c, refused := connect(id, "fleet", home)
				if refused {
					t.Fatalf("%s was refused", id)
				}
				return c
			}
			var fleet []*wire.Conn
			for i := range 3 * limit {
				fleet = append(fleet, accept(fmt.Sprint("healthy", i)))
			}
			for i := range limit {
				accept(fmt.Sprint("random", i)).Leave()
			}
			var got [3]bool
			_, got[0] = connect("a", "fleet", home)
			_, got[1] = connect("b", "fleet", elsewhere)
			_, got[2] = connect("c", "other", home)
			if got != want {
				t.Errorf("refused: %v, want %v", got, want)
			}
			for _, c := range fleet {
				c.Ping()
			}
			accept("healthy0") // a client with a session can reconnect
			r.Do("POST", "/api/v1/reload", nil)
			accept("after the reload")
		})
	}
}
