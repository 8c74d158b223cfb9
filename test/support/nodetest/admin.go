package nodetest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Admin is a test node that is operated through the admin API.
type Admin struct {
	T     *testing.T
	Base  string
	Token string
	MQTT  string // address of the node's MQTT listener
}

func StartAdmin(t *testing.T, change func(*millrace.Config)) *Admin {
	t.Helper()
	cfg := NewAdminConfig(t)
	if change != nil {
		change(cfg)
	}
	node, err := millrace.Start(t.Context(), cfg, Discard(), millrace.InMemory())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		http.DefaultClient.CloseIdleConnections()
		if err := node.Stop(t.Context()); err != nil && t.Context().Err() == nil {
			t.Error(err)
		}
	})
	return &Admin{t, "http://" + node.AdminAddr().String(), string(cfg.Admin.Token), node.Addr("tcp").String()}
}

// Do sends a request and returns the status and the decoded response. A body that is not a string
// is encoded as JSON.
func (r *Admin) Do(method, path string, body any, change ...func(*http.Request)) (int, map[string]any) {
	r.T.Helper()
	var in []byte
	switch b := body.(type) {
	case nil:
	case string:
		in = []byte(b)
	default:
		var err error
		if in, err = json.Marshal(b); err != nil {
			r.T.Fatal(err)
		}
	}
	q, err := http.NewRequest(method, r.Base+path, bytes.NewReader(in))
	if err != nil {
		r.T.Fatal(err)
	}
	if r.Token != "" {
		q.Header.Set("Authorization", "Bearer "+r.Token)
	}
	for _, c := range change {
		c(q)
	}
	a, err := http.DefaultClient.Do(q)
	if err != nil {
		r.T.Fatal(err)
	}
	defer a.Body.Close()
	text, err := io.ReadAll(a.Body)
	if err != nil {
		r.T.Fatal(err)
	}
	var out map[string]any
	if len(text) > 0 {
		if err := json.Unmarshal(text, &out); err != nil || a.Header.Get("Content-Type") != "application/json" {
			r.T.Fatalf("%s %s: %d, not JSON: %s", method, path, a.StatusCode, text)
		}
	}
	return a.StatusCode, out
}

// Want sends a request and checks its status. Each element of want is a "key=value" pair that the
// response must contain, with the value formatted by fmt.
func (r *Admin) Want(status int, method, path string, body any, want ...string) map[string]any {
	r.T.Helper()
	got, out := r.Do(method, path, body)
	if got != status {
		r.T.Fatalf("%s %s: %d %v, want %d", method, path, got, out, status)
	}
	for _, w := range want {
		key, value, _ := strings.Cut(w, "=")
		if text := fmt.Sprint(out[key]); text != value {
			r.T.Errorf("%s %s: %s is %s, want %s, in %v", method, path, key, text, value, out)
		}
	}
	return out
}

func (r *Admin) JoinAs(id, user string) *wire.Conn {
	c := wire.Dial(r.T, wire.TCP, r.MQTT, wire.V5, "client")
	c.Join(wire.Connect{ClientID: id, Clean: true, Username: &user, Password: new("p")})
	return c
}

// Alarms returns the node's active alarms as code:subject.
func (r *Admin) Alarms() (all []string) {
	r.T.Helper()
	for _, a := range r.Want(200, "GET", "/api/v1/overview", nil)["alarms"].([]any) {
		a := a.(map[string]any)
		all = append(all, fmt.Sprint(a["code"], ":", a["subject"]))
	}
	return all
}

// WithRunningNode starts a node on the data directory of cfg and calls do while it runs.
func WithRunningNode(t *testing.T, cfg *millrace.Config, do func(r *Admin, n *millrace.Node)) {
	t.Helper()
	n, err := millrace.Start(t.Context(), cfg, Discard())
	if err != nil {
		t.Fatal(err)
	}
	do(&Admin{t, "http://" + n.AdminAddr().String(), string(cfg.Admin.Token), n.Addr("tcp").String()}, n)
	http.DefaultClient.CloseIdleConnections()
	if err := n.Stop(t.Context()); err != nil {
		t.Error(err)
	}
}

// LoginOutcome describes the result of logging in and publishing to topic b, when the ACL rules
// allow only topic a.
func LoginOutcome(r *Admin, user, password string) string {
	r.T.Helper()
	o := client.Options{URL: process.URL(r.MQTT), Username: user}
	if password != "" {
		o.Password = []byte(password)
	}
	c, err := client.Dial(r.T.Context(), o)
	if err != nil {
		return "refused"
	}
	defer c.Close()
	if c.Publish(r.T.Context(), &mqtt.Publish{Topic: []byte("b"), QoS: 1}) != nil {
		return "obeys"
	}
	return "may all"
}

func WriteRulesFile(t *testing.T, cfg *millrace.Config, text string) {
	t.Helper()
	cfg.Access.Rules = filepath.Join(filepath.Dir(cfg.Node.DataDir), "rules.yaml")
	if err := os.WriteFile(cfg.Access.Rules, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}
