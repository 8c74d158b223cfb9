package hostile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// house is a node with ACL rules and users. Each password is PASSWORD-OF- followed by the username.
type house struct {
	*testing.T
	node *millrace.Node
	cfg  *millrace.Config
	log  record
}

// record captures the node's log.
type record struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (r *record) Write(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.text.Write(b)
}

func (r *record) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.text.String()
}

const houseRules = `groups:
  staff: [anna]
rules:
  - {groups: staff, allow: all, topics: ["#", "$SYS/#", "$events/#"], queues: "*"}
  - {deny: all, topics: ["home/secret/#"]}
  - {users: ben, allow: subscribe, topics: ["home/#"]}
  - {users: ben, allow: subscribe, queues: [jobs]}
  - {users: "*", allow: publish, queues: [jobs]}
  - {clients: "device-*", allow: publish, topics: ["up/%c/+"]}
  - {listeners: inner, allow: publish, topics: [inner]}
`

func newHouse(t *testing.T, rules, name string, change func(*millrace.Config)) *house {
	t.Helper()
	h := &house{T: t, cfg: millrace.Defaults()}
	c := h.cfg
	c.Node.DataDir, c.Admin.Address, c.Access.Anonymous, c.Log.Level = t.TempDir(), "127.0.0.1:0", "true", "debug"
	c.Listeners = map[string]millrace.Listener{"tcp": {Type: millrace.MQTT, Address: "127.0.0.1:0"}, "inner": {Type: millrace.MQTT, Address: "127.0.0.1:0"}}
	c.Access.Rules, c.Access.Users = filepath.Join(t.TempDir(), name), filepath.Join(t.TempDir(), "users")
	h.rule(rules)
	err := os.WriteFile(c.Access.Users, []byte("\n \n# people\n\n"), 0o600)
	err = errors.Join(err, users.Edit(c.Access.Users, func(f *users.File) (err error) {
		for _, name := range []string{"anna", "ben", "carl", "+", "a/b"} {
			err = errors.Join(err, f.Set(&users.User{Name: name, Hash: users.HashSecret([]byte("PASSWORD-OF-" + name))}))
		}
		return err
	}))
	if change != nil {
		change(c)
	}
	if err == nil {
		h.node, err = millrace.Start(t.Context(), c, slog.New(slog.NewTextHandler(&h.log, &slog.HandlerOptions{Level: slog.LevelDebug})))
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { h.node.Stop(t.Context()) })
	return h
}

func (h *house) rule(text string) {
	h.Helper()
	if err := os.WriteFile(h.cfg.Access.Rules, []byte(text), 0o600); err != nil {
		h.Fatal(err)
	}
}

// connect sends a CONNECT as user ("" for anonymous) and returns the connection and the CONNACK
// code.
func (h *house) connect(user, id string, change func(*wire.Connect)) (*wire.Conn, byte) {
	h.Helper()
	c := wire.Dial(h, wire.TCP, h.node.Addr("tcp").String(), wire.V5, id)
	password, p := "PASSWORD-OF-"+user, wire.Connect{Version: wire.V5, ClientID: id, Clean: true}
	if user != "" {
		p.Username, p.Password = &user, &password
	}
	if change != nil {
		change(&p)
	}
	c.Write(p.Bytes())
	return c, c.Expect(wire.CONNACK).Code
}

func (h *house) join(user, id string) *wire.Conn {
	h.Helper()
	c, code := h.connect(user, id, nil)
	if code != 0 {
		h.Fatalf("%s of %q: %#02x", id, user, code)
	}
	return c
}

// publishes and subscribes report whether the client is authorized for the operation.
func publishes(c *wire.Conn, topic string) bool {
	c.Write(wire.Publish{Topic: topic, QoS: 1, ID: c.ID()}.Bytes(wire.V5))
	return c.Await(wire.PUBACK).Code < 0x80
}

func subscribes(c *wire.Conn, filter string) bool {
	c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: filter, Options: 1}}))
	return c.Await(wire.SUBACK).Codes[0] < 0x80
}

// Every identity tries every action. In the table, x means allowed.
func TestPermissionMatrix(t *testing.T) {
	h := newHouse(t, houseRules, "rules.yaml", nil)
	if boss := h.join("anna", "boss"); !publishes(boss, "$queue/jobs") || !publishes(boss, "$queue/other") {
		t.Fatal("anna makes no queues")
	}
	who := []struct{ user, id string }{{"anna", "a"}, {"ben", "b"}, {"carl", "c"}, {"", "device-1"}, {"", "nobody"}}
	for _, row := range []struct {
		do   func(*wire.Conn, string) bool
		what string
		may  string // one character per identity; x means allowed
	}{
		{publishes, "home/lamp", "x...."},
		{publishes, "home/secret/x", "x...."},
		{publishes, "up/device-1/t", "x..x."},
		{publishes, "up/device-2/t", "x...."},
		{publishes, "inner", "x...."},
		{publishes, "$queue/jobs", "xxx.."},
		{publishes, "$queue/other", "x...."},
		{publishes, "$SYS/broker/version", "....."},
		{publishes, "$stream/jobs", "....."},
		{subscribes, "home/lamp", "xx..."},
		{subscribes, "home/#", "xx..."},
		{subscribes, "#", "xx..."},
		{subscribes, "home/secret/+", "x...."},
		{subscribes, "$share/g/home/+", "xx..."},
		{subscribes, "$share/g/home/secret/x", "x...."},
		{subscribes, "$SYS/#", "x...."},
		{subscribes, "$queue/jobs", "xx..."},
		{subscribes, "$queue/other", "x...."},
		{subscribes, "$stream/jobs", "xx..."},
		{subscribes, "$stream/other", "x...."},
	} {
		for i, w := range who {
			c := h.join(w.user, w.id)
			if may := row.do(c, row.what); may != (row.may[i] == 'x') {
				t.Errorf("%s, user %q: %s: %t", w.id, w.user, row.what, may)
			}
			c.Close()
		}
	}
}

func TestRow24HTTPAuthWithoutCredentials(t *testing.T) {
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }))
	defer service.Close()
	h := newHouse(t, houseRules, "rules.yaml", func(c *millrace.Config) {
		c.Access.HTTP.URL, c.Access.Anonymous = millrace.URL(service.URL), "false"
	})
	for _, user := range []string{"", "mallory"} {
		if _, code := h.connect(user, "m", nil); code < 0x80 {
			t.Errorf("user %q is let in", user)
		}
	}
}

func TestRow26And27IdentifiersThatLookLikePatterns(t *testing.T) {
	h := newHouse(t, houseRules, "rules.yaml", nil)
	for _, id := range []string{"device-+", "device-#", "device-1/t", "device-.*", ".*", "device-%c", "*"} {
		for _, user := range []string{"", "+", "a/b"} {
			c := h.join(user, id)
			if publishes(c, "up/device-1/t") || publishes(c, "up/device-1/t/t") || subscribes(c, "up/#") {
				t.Errorf("%s, user %q, has what is another's", id, user)
			}
			c.Leave() // frees the client ID for the next user
			c.Closed()
		}
	}
}

func TestRow28UnauthorizedWill(t *testing.T) {
	h := newHouse(t, houseRules, "rules.yaml", nil)
	_, code := h.connect("ben", "b", func(p *wire.Connect) { p.Will = &wire.Will{Topic: "home/secret/x"} })
	if code != 0x87 {
		t.Errorf("answered with %#02x", code)
	}
}

// A retained message is not delivered once its publisher has lost permission for the topic, even
// after a restart. It is delivered again if the permission is restored.
func TestRow29RetainedAfterPermissionIsRevoked(t *testing.T) {
	with := houseRules + "  - {users: carl, allow: publish, topics: [home/door]}\n"
	h := newHouse(t, with, "rules.yaml", nil)
	h.join("carl", "c").Publish(wire.Publish{Topic: "home/door", Payload: "open", QoS: 1, Retain: true})
	h.join("anna", "a").Publish(wire.Publish{Topic: "home/lamp", Payload: "on", QoS: 1, Retain: true})
	given := func(when string, door bool) {
		t.Helper()
		ben := h.join("ben", "b")
		defer ben.Close()
		if !subscribes(ben, "home/+") {
			t.Fatal("ben may not subscribe")
		}
		got := map[string]bool{ben.Expect(wire.PUBLISH).Topic: true}
		if door {
			got[ben.Expect(wire.PUBLISH).Topic] = true
		}
		if ben.Quiet(); !got["home/lamp"] || got["home/door"] != door {
			t.Errorf("%s ben is given %v", when, got)
		}
	}
	change := func(rules string) {
		t.Helper()
		h.rule(rules)
		if err := h.node.ReloadFiles(); err != nil {
			t.Fatal(err)
		}
	}
	given("at first", true)
	change(houseRules)
	given("without the right", false)
	err := h.node.Stop(t.Context())
	if err == nil {
		h.node, err = millrace.Start(t.Context(), h.cfg, slog.New(slog.NewTextHandler(&h.log, nil)))
	}
	if err != nil {
		t.Fatal(err)
	}
	given("after a restart", false)
	change(with)
	given("with the right", true)
	if err := users.Edit(h.cfg.Access.Users, func(f *users.File) error { f.Remove("carl"); return nil }); err != nil {
		t.Fatal(err)
	}
	change(with)
	given("without the user", false)
}

// Rows 30 to 33: a deny rule cannot be bypassed through retained messages, shared subscriptions,
// queues, replays, wildcards or an existing subscription.
func TestRow30To33DenyCannotBeBypassed(t *testing.T) {
	h := newHouse(t, houseRules, "rules.yaml", func(c *millrace.Config) {
		q := c.Queues.Defaults.Clone()
		q.Capture = []string{"home/#"}
		c.Queues.Declared = map[string]millrace.Queue{"audit": q}
	})
	anna, ben := h.join("anna", "a"), h.join("ben", "b")
	anna.Publish(wire.Publish{Topic: "home/secret/plan", Payload: "s", QoS: 1, Retain: true})
	for _, filter := range []string{"home/#", "+/+/plan", "#", "$share/g/home/#"} {
		if !subscribes(ben, filter) {
			t.Errorf("%s is refused, though some of it is allowed", filter)
		}
	}
	anna.Publish(wire.Publish{Topic: "home/secret/plan", Payload: "s", QoS: 1})
	ben.Quiet()
	if subscribes(ben, "$queue/audit") || subscribes(ben, "$stream/audit") || subscribes(ben, "$share/g/$queue/audit") {
		t.Error("what was captured from secret topics can be had from the queue")
	}
	h.rule(strings.ReplaceAll(houseRules, "users: ben", "users: nobody-now"))
	if err := h.node.ReloadFiles(); err != nil {
		t.Fatal(err)
	}
	anna.Publish(wire.Publish{Topic: "home/lamp", Payload: "on", QoS: 1})
	ben.Quiet()
}

func TestRow34InternalNames(t *testing.T) {
	h := newHouse(t, houseRules, "rules.yaml", nil)
	anna := h.join("anna", "a")
	for _, name := range []string{"$SYS/x", "$stream/jobs/x", "$share/g/x", "$CONTROL/dynamic-security/v1"} {
		if publishes(anna, name) {
			t.Errorf("%s can be published to", name)
		}
	}
}

func TestRow37EmptyRules(t *testing.T) {
	for _, name := range []string{"acl", "rules.yaml"} {
		h := newHouse(t, "", name, nil)
		anna := h.join("anna", "a")
		if publishes(anna, "a") {
			t.Errorf("an empty %s lets somebody publish", name)
		}
	}
}

func TestRow38BlankLinesDefineNoUser(t *testing.T) {
	h := newHouse(t, houseRules, "rules.yaml", func(c *millrace.Config) { c.Access.Anonymous = "false" })
	empty := ""
	for _, user := range []string{"", " ", "# people"} {
		if _, code := h.connect("", "m", func(p *wire.Connect) { p.Username, p.Password = &user, &empty }); code < 0x80 {
			t.Errorf("user %q without a password is let in", user)
		}
	}
}

func TestRow39FilesThatCannotBeRead(t *testing.T) {
	h := newHouse(t, houseRules, "rules.yaml", nil)
	anna, ben := h.join("anna", "a"), h.join("ben", "b")
	for _, file := range []string{h.cfg.Access.Users, h.cfg.Access.Rules} {
		if err := os.Rename(file, file+".away"); err != nil {
			t.Fatal(err)
		}
		if h.node.ReloadFiles() == nil {
			t.Errorf("%s is missing, and nobody says so", file)
		}
		if !publishes(anna, "home/lamp") || publishes(ben, "home/lamp") {
			t.Error("the old rules do not hold")
		}
	}
	if _, code := h.connect("mallory", "m", nil); code < 0x80 {
		t.Error("a stranger is let in")
	}
}

func TestRow40RulesOfAListener(t *testing.T) {
	h := newHouse(t, houseRules, "rules.yaml", nil)
	for name, may := range map[string]bool{"inner": true, "tcp": false} {
		c := wire.Dial(h, wire.TCP, h.node.Addr(name).String(), wire.V5, name)
		c.Join(wire.Connect{ClientID: "c", Clean: true})
		if publishes(c, "inner") != may {
			t.Errorf("by listener %s: not %t", name, may)
		}
		c.Close()
	}
}

// Rows 42 and 43: a client cannot inject lines into the log, and no password appears in the log,
// the metrics or the admin API.
func TestRow42And43NoLogInjectionOrPasswordLeak(t *testing.T) {
	h := newHouse(t, houseRules, "rules.yaml", nil)
	ben := h.join("ben", "b")
	publishes(ben, "home/secret/x")
	h.connect("ben", "c", func(p *wire.Connect) { wrong := "PASSWORD-OF-nobody"; p.Password = &wrong })
	forged := "x\ntime=now level=ERROR msg=forged"
	c := wire.Dial(h, wire.TCP, h.node.Addr("tcp").String(), wire.V5, "forger")
	c.Write(wire.Connect{Version: wire.V5, ClientID: forged, Username: &forged, Clean: true}.Bytes())
	c.Closed()
	seen := ""
	for _, path := range []string{"/metrics", "/api/v1/clients", "/api/v1/clients/b", "/api/v1/users", "/api/v1/refusals", "/api/v1/audit", "/api/v1/access/rules"} {
		a, err := http.Get("http://" + h.node.AdminAddr().String() + path)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(a.Body)
		if a.Body.Close(); err != nil || a.StatusCode != http.StatusOK {
			t.Fatalf("%s: %d, %v", path, a.StatusCode, err)
		}
		seen += string(text)
	}
	if err := h.node.Stop(t.Context()); err != nil { // stopping flushes the log output
		t.Fatal(err)
	}
	log := h.log.String()
	if strings.Contains(log+seen, "PASSWORD-OF-") {
		t.Error("a password can be read")
	}
	if log == "" || strings.Contains(log, "\ntime=now") {
		t.Errorf("a client writes into the log: %s", log)
	}
}

func TestRow46PaginationOverflow(t *testing.T) {
	h := newHouse(t, houseRules, "rules.yaml", nil)
	for _, list := range []string{"clients", "subscriptions", "queues", "retained/messages?filter=%23"} {
		for _, page := range []string{"limit=99999999999999999999", "limit=-1", "limit=0", "after=18446744073709551616.1", "after=1.99999999999999999999", "after=-1.-1"} {
			sep := map[bool]string{true: "&", false: "?"}[strings.Contains(list, "?")]
			a, err := http.Get("http://" + h.node.AdminAddr().String() + "/api/v1/" + list + sep + page)
			if err != nil {
				t.Fatal(err)
			}
			if a.Body.Close(); a.StatusCode >= 500 {
				t.Errorf("%s with %s: %d", list, page, a.StatusCode)
			}
		}
	}
}

// Rows 47 and 48: only the owner can read the data files, and no name allows path traversal out of
// the data directory.
func TestRow47And48Files(t *testing.T) {
	h := newHouse(t, houseRules, "rules.yaml", nil)
	anna := h.join("anna", "a")
	publishes(anna, "$queue/jobs")
	for _, name := range []string{"..", "../x", "../../x", ".", "a b", strings.Repeat("x", 129)} {
		if q := "$queue/" + name; publishes(anna, q) || subscribes(anna, q) {
			t.Errorf("there can be a queue %q", name)
		}
	}
	if subscribes(anna, "$share/../$queue/jobs") {
		t.Error("there can be a consumer group ..")
	}
	// Client IDs must not be used as paths.
	for _, id := range []string{"..", "../../x", "/etc/passwd"} {
		c, code := h.connect("anna", id, func(p *wire.Connect) { p.Clean, p.Props = false, []wire.Prop{wire.Num(wire.SessionExpiry, 100)} })
		if code != 0 {
			t.Errorf("client %q: %#02x", id, code)
		}
		subscribes(c, "x")
	}
	err := filepath.WalkDir(h.cfg.Node.DataDir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || path == h.cfg.Node.DataDir { // the test created the data directory itself
			return err
		}
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err == nil && info.Mode().Perm()&0o077 != 0 {
			err = fmt.Errorf("%s can be read by others: %v", path, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}
