package dashboard

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// fills sets a field of any kind, also one that takes no keystrokes.
func (t *tab) fills(field, value string) {
	t.t.Helper()
	if !t.acts(within+`.querySelector('[name=`+field+`]')`, fmt.Sprintf(`e.value = %q; for (const name of ['input', 'change']) e.dispatchEvent(new Event(name, {bubbles: true}))`, value)) {
		t.t.Fatalf("no field is named %q:\n%s", field, t.text())
	}
}

// saves submits the dialog, and waits until it has closed with the given announcement.
func (t *tab) saves(verb, announcement string) {
	t.t.Helper()
	t.presses(verb)
	t.sees(announcement)
	t.holds(`!document.querySelector('dialog[open]')`)
}

// confirms submits the dialog, checks its preview, and confirms it.
func (t *tab) confirms(verb, damage, announcement string) {
	t.t.Helper()
	t.presses(verb)
	t.sees(damage)
	t.types("typed", "apply")
	t.saves(verb, announcement)
}

// tries connects a client, and reports whether it may publish to the topic.
func (s *server) tries(id, user, topic string) bool {
	ctx, cancel := context.WithTimeout(s.t.Context(), testTimeout)
	defer cancel()
	o := client.Options{URL: s.node.Addr("mqtt").String(), ClientID: id}
	if user != "" {
		o.Username, o.Password = user, []byte(user)
	}
	c, err := client.Dial(ctx, o)
	if err != nil {
		return false
	}
	defer c.Close()
	return c.Publish(ctx, &mqtt.Publish{QoS: 1, Topic: []byte(topic), Payload: []byte("x")}) == nil
}

func TestFormsOnOneNode(t *testing.T) {
	s := start(t, "access.anonymous=true", "limits.refusal_delay=0")
	checkForms(open(t, s.url, "/"), s)
}

func TestFormsOnThreeNodes(t *testing.T) {
	tier.SkipInGate(t, "runs three nodes and a browser")
	nodes, url := startCluster(t)
	p := open(t, url, "/")
	p.signInWithToken(adminToken)
	checkForms(p, nodes[1])

	p.goes("/cluster")
	p.presses("Remove…")
	p.sees("tolerates no further node failure")
	p.saveScreenshots("remove-node")
	p.presses("Cancel")
	p.presses("Drain…")
	p.saves("Drain node", "Draining node")
}

// checkForms uses each form from an empty start, and checks its effect with a client.
func checkForms(p *tab, s *server) {
	checkQueueForms(p, s)
	checkSessionForms(p, s)
	checkAccessForms(p, s)
}

func checkQueueForms(p *tab, s *server) {
	p.goes("/queues")
	p.presses("New queue")
	p.types("name", "ghost:jobs")
	p.presses("Create")
	p.sees("also creates the tenant ghost")
	p.types("name", "jobs")
	p.saves("Create", "Queue jobs created")
	p.presses("Settings")
	p.presses("Edit…")
	p.saves("Save", "No changes to save")
	p.presses("Edit…")
	p.fills("capture", "plant/a\nplant/b")
	p.fills("record_publisher", "yes")
	p.types("max_bytes", "10MiB")
	p.types("lease", "45s")
	p.saves("Save", "Saved: ")
	p.sees("plant/a, plant/b", "record_publisher yes", "10485760", "45s")
	for range 10 {
		s.tries("sensor", "", "plant/b")
	}
	p.sees("Depth 10")
	p.presses("Edit…")
	p.types("max_depth", "4")
	p.fills("overflow", "drop_oldest")
	p.presses("Save")
	p.sees("drops 6 messages of jobs")
	p.fits()
	p.saveScreenshots("queue-settings")
	p.types("typed", "apply")
	p.saves("Save", "Saved: ")
	p.presses("Publish…")
	p.saves("Publish", "Stored in partition 0")
	p.sees("Depth 4")
}

func checkSessionForms(p *tab, s *server) {
	c := s.connects("..", persistent)
	for _, filter := range []string{"commands/#", "$share/billing/invoices", "$queue/jobs"} {
		if err := c.SubscribeTo(s.t.Context(), 1, filter); err != nil {
			s.t.Fatal(err)
		}
	}
	_ = c.Close()
	p.goes("/clients/..")
	p.sees("Offline")
	for _, m := range []string{`"commands/a", "payload": "reboot"`, `"commands/b", "payload": "update", "retain": true`, `"invoices", "payload": "invoice 7"`} {
		s.callAPI("POST", "messages", `{"topic": `+m+`}`)
	}
	p.sees("commands/a queued 1 reboot", "update")
	p.saveScreenshots("client")
	p.presses("Delete…")
	p.saves("Delete message", "Message deleted")
	p.misses("reboot")
	p.presses("Purge…")
	p.types("typed", "..")
	p.saves("Purge session", "1 message purged")
	p.sees("commands/#", "Queued 0")

	p.presses("Ban…")
	p.types("duration", "\b")
	p.types("reason", "stolen")
	p.saves("Ban", "is banned")
	p.sees("Banned permanently", "Reason: stolen")
	if s.tries("..", "", "a") {
		s.t.Error("the banned client can publish")
	}
	p.presses("Ban…")
	p.confirms("Ban", "replaces the permanent ban", "is banned")
	p.goes("/access/bans")
	p.sees("stolen")
	p.fits()
	p.saveScreenshots("bans")
	p.presses("Unban")
	p.sees("no longer banned")

	p.goes("/groups")
	p.fits()
	p.saveScreenshots("groups")
	p.presses("$share/billing/invoices")
	p.sees("invoices invoice 7")
	p.saveScreenshots("group")
	p.goes("/topics/retained?topic=commands/b")
	p.presses("Delete…")
	p.saves("Delete message", "Retained message deleted")
	p.misses("commands /")
	s.callAPI("POST", "queues/jobs/messages", "{}")
	p.goes("/queues/jobs")
	p.presses("Reset offset…")
	p.clicks("dialog [value=time]")
	p.presses("Reset offset")
	p.sees("Enter the time")
	p.clicks("dialog [value=latest]")
	p.confirms("Reset offset", "unprocessed message", "The lag is now 0 messages")
}

func checkAccessForms(p *tab, s *server) {
	p.goes("/access/users")
	p.presses("New user")
	p.types("name", "anna")
	p.types("password", "anna")
	p.saves("Save", "User anna saved")
	p.presses("Edit…")
	p.saves("Save", "User anna saved")

	p.goes("/access/rules")
	p.presses("Add rules…")
	p.saveScreenshots("rules")
	p.saves("Validate and apply", "ACL rules applied")
	p.presses("Edit…")
	p.fills("text", "rules:\n  - {deny: publish, topics: locked}\n  - {allow: all}\n")
	p.saves("Validate and apply", "ACL rules applied")
	p.sees("topics: locked")
	if s.tries("a", "anna", "locked") || !s.tries("a", "anna", "open") {
		s.t.Error("the rules are not in effect")
	}
	p.goes("/access?user=ghost&publish=open")
	p.sees("Cannot log in. There is no user ghost", "from 127.0.0.1")
	p.saveScreenshots("permission-test")

	p.goes("/access/users")
	p.presses("Edit…")
	p.types("tenant", "acme")
	p.clicks("dialog [name=superuser]")
	p.saves("Save", "User anna saved")
	if !s.tries("a", "anna", "locked") {
		s.t.Error("the superuser cannot publish")
	}
	p.goes("/tenants/acme")
	p.presses("Edit quota…")
	p.types("max_message_size", "1KiB")
	p.types("max_connections", "50")
	p.fits()
	p.saveScreenshots("quota")
	p.applies()
	p.sees("max_connections", "in total", "50 per session node")
	if s.tries("a", "anna", strings.Repeat("x", 2000)) {
		s.t.Error("the quota is not in effect")
	}

	p.goes("/access/keys")
	for _, role := range []string{"viewer", "user"} {
		p.presses("New API key")
		p.types("name", "key-"+role)
		if p.fills("role", role); role == "user" {
			p.types("user", "anna")
		}
		p.saves("Create", "API key key-"+role+" created")
	}
	p.sees("key-user user anna")
	p.presses("Revoke…")
	p.types("typed", "key-user")
	p.saves("Revoke key", "revoked")
	p.sees("Copy the token of key-viewer")
	p.saveScreenshots("keys")
}

// Another admin makes a change while an editor is open.
func TestEditorsKeepTheChangesOfOthers(t *testing.T) {
	tier.SkipInGate(t, "drives six editors in a browser")
	s := start(t, "access.anonymous=true")
	s.createQueue("jobs", 0)
	s.callAPI("PUT", "users/anna", `{"password": "anna", "tenant": "acme", "superuser": true}`)
	s.callAPI("POST", "config", `{"set": {"connectors.hook.url": "http://127.0.0.1:1", "connectors.hook.out": "a"}, "confirm": true}`)
	config := func(key, value string) [3]string {
		return [3]string{"POST", "config", fmt.Sprintf(`{"set": {%q: %q}, "confirm": true}`, key, value)}
	}
	p := open(t, s.url, "/")
	for _, e := range []struct {
		route, button, field, value, verb string
		other                             [3]string
		shown                             string
	}{
		{"/access/rules", "Add rules…", "text", "rules: []", "Validate and apply", [3]string{"PUT", "access/rules", `{"text": "rules: [{allow: all}]", "version": "", "confirm": true}`}, "+ rules: [{allow: all}]"},
		{"/access/users", "Edit…", "password", "new", "Save", [3]string{"PUT", "users/anna", "{}"}, "+ superuser: no"},
		{"/queues/jobs/settings", "Edit…", "max_deliveries", "2", "Save", [3]string{"PATCH", "queues/jobs", `{"max_deliveries": 9}`}, "+ max_deliveries: 9"},
		{"/connectors/hook", "Edit…", "out-0-0", "c", "Preview", config("connectors.hook.out", "a,b"), "+ connectors.hook.out"},
		{"/settings?search=limits.max_filter_forms", "Edit…", "value", "70", "Preview", config("limits.max_filter_forms", "77"), "+ limits.max_filter_forms: 77"},
		{"/tenants/acme", "Edit quota…", "max_sessions", "5", "Preview", config("quotas.all.tenants", "*"), "+ quotas.all.tenants"},
	} {
		p.goes(e.route)
		p.holds(`!document.querySelector('.waiting') && !document.querySelector('dialog')`)
		p.presses(e.button)
		p.fills(e.field, e.value)
		s.callAPI(e.other[0], e.other[1], e.other[2])
		for range 2 { // polling must not make the second attempt succeed
			p.presses(e.verb)
			p.sees(e.shown)
		}
		p.saveScreenshots("conflict-" + e.field)
		p.presses("Start over from the current version")
		p.misses(e.shown)
		p.presses("Cancel")
		p.goes("/timeline")
		p.sees("started with version")
	}
}

func TestFrozenNodeIsMarked(t *testing.T) {
	tier.SkipInGate(t, "waits until the data is out of date")
	s := start(t, "admin.token="+adminToken)
	target, _ := url.Parse(s.url)
	var isFrozen atomic.Bool
	forward := httputil.NewSingleHostReverseProxy(target)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isFrozen.Load() {
			<-r.Context().Done()
			return
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	p := open(t, proxy.URL, "/")
	p.signInWithToken(adminToken)
	p.sees("Messages in")
	isFrozen.Store(true)
	p.sees("The data shown is out of date")
	p.saveScreenshots("frozen")
}

// A real click runs the page's update before the button's default action.
func TestClientStaysDisconnected(t *testing.T) {
	s := start(t)
	p := open(t, s.url, "/try")
	p.presses("Connect")
	p.sees("Subscribe")
	s.callAPI("GET", "clients/"+evaluate[string](p, `document.querySelector('[name=id]').value`), "")
	p.do(chromedp.Click(chromedp.CSS("main form button[type=button]")))
	p.sees("Disconnected by user.")
	p.holds(`!document.querySelector('[name=id]').disabled`)
}

func TestLoginOutlastsItsNode(t *testing.T) {
	tier.SkipInGate(t, "runs three nodes")
	nodes, _ := startCluster(t)
	nodes[0].callAPI("PUT", "users/anna", `{"password": "anna", "groups": ["millrace-viewer"]}`)
	token := nodes[0].callAPI("POST", "login", `{"user": "anna", "password": "anna"}`)["token"].(string)
	nodes[0].stop()
	p := open(t, nodes[1].url, "/")
	p.signInWithToken(token)
	p.sees("anna, viewer")
}

func TestQuotaFormShowsTheLimitsInEffect(t *testing.T) {
	s := start(t)
	s.callAPI("PUT", "users/anna", `{"password": "anna", "tenant": "delta"}`)
	s.callAPI("POST", "config", `{"confirm": true, "set": {"quotas.all.tenants": "*", "quotas.all.tenant.max_connections": "2",
		"quotas.gold.tenants": "gamma,delta", "quotas.gold.tenant.max_connections": "50"}}`)
	p := open(t, s.url, "/tenants/delta")
	p.presses("Edit quota…")
	p.sees("applies to all of its tenants: gamma, delta")
	p.types("max_queues", "3")
	p.applies()
	p.sees("max_queues gold", "50 per session node")
}
