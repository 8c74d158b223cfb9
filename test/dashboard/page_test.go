package dashboard

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
)

// Queue actions in the dashboard take effect, and destructive actions require typing the queue's
// name.
func TestQueue(t *testing.T) {
	s := start(t)
	s.createQueue("orders", 3)
	p := open(t, s.url, "/queues")
	p.presses("orders")
	p.sees("No consumer groups", "B, oldest")
	p.presses("Pause")
	p.sees("Queue orders paused", "messages stay queued")
	if q := s.callAPI("GET", "queues/orders", ""); q["paused"] != true {
		t.Errorf("the queue is not paused: %v", q)
	}
	p.presses("Messages")
	p.sees("message 0", "message 2")
	p.presses("Purge…")
	p.types("typed", "order")
	if !p.until(`document.querySelector('dialog button.danger').disabled`) {
		t.Error("a purge does not want the whole name")
	}
	p.types("typed", "orders")
	p.presses("Purge queue")
	p.sees("3 messages purged", "No messages found")
	if q := s.callAPI("GET", "queues/orders", ""); q["messages"] != 0.0 {
		t.Errorf("the queue has messages: %v", q)
	}
}

// On a phone, the navigation is behind a button.
func TestMenuOnPhone(t *testing.T) {
	p := open(t, start(t).url, "/queues")
	p.do(chromedp.EmulateViewport(390, 800))
	p.misses("Diagnostics")
	p.presses("Menu")
	p.sees("Diagnostics")
	p.presses("Tenants")
	p.sees("No tenants")
	p.misses("Diagnostics")
}

// An API error is shown together with its fix.
func TestError(t *testing.T) {
	s := start(t)
	s.createQueue("orders", 0)
	p := open(t, s.url, "/queues")
	p.presses("New queue")
	p.types("name", "orders")
	p.presses("Create")
	p.sees("A queue with this name already exists")
	p.do(chromedp.KeyEvent(kb.Escape))
	p.presses("Keep editing")
	p.presses("Cancel")
	p.presses("Discard changes")
	p.goes("/queues/nothing")
	p.sees("No such queue")
}

// A connector with an unreachable remote broker shows the reason and its backlog.
func TestConnector(t *testing.T) {
	s := start(t, "connectors.cloud.url=mqtt://127.0.0.1:1", "connectors.cloud.out=#")
	c, err := client.Dial(t.Context(), client.Options{URL: process.URL(s.node.Addr("mqtt").String())})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for range 3 {
		if err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("a"), QoS: 1}); err != nil {
			t.Fatal(err)
		}
	}
	p := open(t, s.url, "/connectors")
	p.sees("mqtt://127.0.0.1:1", "waiting")
	p.presses("cloud")
	p.sees("connection refused", "Time until full")
	if !p.until(`[...document.querySelectorAll('.figures div')].some((f) => f.textContent.startsWith('Backlog3'))`) {
		t.Errorf("not 3 wait: %s", p.text())
	}
	p.presses("Pause")
	p.sees("Connector cloud paused", "Resume")
}

// The routes of a connector can be edited and previewed.
func TestConnectorPreview(t *testing.T) {
	s := start(t, "connectors.db.url=postgres://127.0.0.1:1/iot", "connectors.db.out={from: rooms/+, to: climate, columns: {room: 'levels[1]', celsius: payload.t * 1}}")
	c, err := client.Dial(t.Context(), client.Options{URL: process.URL(s.node.Addr("mqtt").String())})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, payload := range []string{`{"t":21.5}`, `{"t":"unavailable"}`} {
		if err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("rooms/hall"), Payload: []byte(payload), QoS: 1}); err != nil {
			t.Fatal(err)
		}
	}
	p := open(t, s.url, "/connectors/db")
	p.presses("Run preview")
	p.sees("21.5", "column celsius: invalid operation", `"celsius" double precision`)
	edit := func(text string) {
		p.until(`!!(document.querySelector('textarea').value = %q)`, text)
		p.presses("Run preview")
	}
	edit("- {from: rooms/+, to: t, where: celsius > 5}")
	p.sees("unknown name celsius")
	edit("- {from: rooms/+, to: t, where: payload.t == 21.5, columns: {doubled: payload.t * 2}}")
	p.sees("2 examined, 1 filtered out, 0 failed", "doubled")
}

// The dashboard shows that the node is down, and recovers automatically when it is back.
func TestDashboardRecoversAfterNodeRestart(t *testing.T) {
	s := start(t)
	s.createQueue("orders", 2)
	p := open(t, s.url, "/queues")
	p.sees("orders")
	s.restart(func() { p.sees("The node has been unreachable since", "orders") })
	p.misses("The node has been unreachable since")
	s.createQueue("invoices", 0)
	p.sees("invoices")
}

// A client can be found by its subscriptions, whatever its ID, and can be disconnected.
func TestClient(t *testing.T) {
	s := start(t)
	const id = "hall 2/lamp?é"
	lamp := s.connects(id)
	if err := lamp.SubscribeTo(context.Background(), 1, "lamps/+"); err != nil {
		t.Fatal(err)
	}
	s.connects("door")
	p := open(t, s.url, "/clients")
	p.sees(id, "door")
	p.presses("More filters")
	p.types("topic", "lamps/2")
	p.presses("Search")
	p.misses("door")
	p.presses(id)
	p.sees("lamps/+", "No errors in the last hour")
	p.presses("Disconnect")
	p.sees("was disconnected", "No connected client or persistent session has this client ID")
	select {
	case <-lamp.Done():
	case <-time.After(testTimeout):
		t.Error("the client is still connected")
	}
}

// A trace shows the processing of a message in real time.
func TestTraceShowsMessageLive(t *testing.T) {
	s := start(t)
	lamp := s.connects("lamp")
	p := open(t, s.url, "/explain?topic=lamps/%23")
	p.sees("No traces. Start a trace")
	p.presses("Start trace")
	p.sees("Trace of topic lamps/#", "No events yet")
	if err := lamp.SubscribeTo(context.Background(), 1, "lamps/+"); err != nil {
		t.Fatal(err)
	}
	if err := lamp.Publish(context.Background(), &mqtt.Publish{QoS: 1, Topic: []byte("lamps/2"), Payload: []byte("on")}); err != nil {
		t.Fatal(err)
	}
	p.sees("subscribed", "publish received", "lamps/2", "response sent to the publisher")
	p.presses("Delete trace")
	p.sees("No traces. Start a trace")
}

// Refused connections are listed with the reason.
func TestRefusedConnectionsAreListed(t *testing.T) {
	s := start(t, "access.anonymous=false", "limits.refusal_delay=0")
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if _, err := client.Dial(ctx, client.Options{URL: s.node.Addr("mqtt").String(), ClientID: "stranger"}); err == nil {
		t.Fatal("a client without a name was let in")
	}
	open(t, s.url, "/explain").sees("stranger", "connect refused", "0x87")
}

// The overview shows the node's activity, and links to the problems that need attention.
func TestOverview(t *testing.T) {
	s := start(t)
	s.createQueue("orders", 3)
	s.connects("lamp")
	p := open(t, s.url, "/")
	p.sees("Messages in", "Delivery p99", "Clients 1", "Queue depth 3", "Messages per second", "127.0.0.1:")
	p.sees("Disk usage", "Queue orders", "millrace queue purge orders")
	const whole = `[...document.querySelectorAll('.chart')].every(c =>
		c.querySelector('.u-over').getBoundingClientRect().bottom + 5 < c.querySelector('.u-wrap').getBoundingClientRect().bottom)`
	if !p.until(`document.querySelectorAll('canvas').length === 8`) || !evaluate[bool](p, whole) {
		t.Error("the zero of a chart, which has no data yet, is cut")
	}
	p.presses("6 hours")
	if !p.until(`location.hash.includes('last=6h') && document.querySelectorAll('canvas').length === 8`) {
		t.Error("no charts of six hours")
	}
}

// The dashboard's MQTT client sends and receives with both protocol versions through the WebSocket
// listener.
func TestTryIt(t *testing.T) {
	s := start(t)
	p := open(t, s.url, "/try")
	for _, version := range []string{"5", "4"} {
		p.holds(`document.querySelector('[name=version]')`)
		evaluate[chromedp.Void](p, `document.querySelector('[name=version]').value = %q`, version)
		p.presses("Connect")
		p.sees("Connected")
		for _, qos := range []string{"0", "1", "2"} {
			evaluate[chromedp.Void](p, `document.querySelectorAll('[name=qos]').forEach((q) => q.value = %q)`, qos)
			p.presses("Subscribe")
			p.sees("Subscribe to #: granted QoS " + qos)
			p.types("payload", "version "+version+" qos "+qos)
			p.presses("Publish")
			p.sees("greetings/page version " + version + " qos " + qos + " " + qos)
		}
		p.presses("Disconnect")
		p.sees("Disconnected by user.")
		p.goes("/queues") // go back to a page that shares no text with this one
		p.sees("New queue")
		p.goes("/try")
		p.misses("Disconnected by user.")
	}
}

// Retained messages can be browsed level by level, including under an empty level, and are removed
// when a filter is cleared.
func TestTopics(t *testing.T) {
	s := start(t)
	lamp := s.connects("lamp")
	for _, name := range []string{"/hall/lamp", "garden/lamp"} {
		if err := lamp.Publish(context.Background(), &mqtt.Publish{QoS: 1, Retain: true, Topic: []byte(name), Payload: []byte("is on")}); err != nil {
			t.Fatal(err)
		}
	}
	p := open(t, s.url, "/topics/retained")
	p.sees("garden /")
	p.presses("(empty) /")
	p.presses("hall /")
	p.presses("Show")
	p.sees("/hall/lamp", "is on")
	p.presses("Clear…")
	p.presses("Clear")
	p.sees("deletes 1 retained message")
	p.types("typed", "apply")
	p.presses("Clear")
	p.sees("1 retained message cleared", "No retained messages under this topic level")
	p.presses("all")
	p.misses("(empty) /")
	p.sees("garden /")
}

// An unauthenticated user must log in, and actions that the user's role does not allow are hidden.
func TestViewer(t *testing.T) {
	s := start(t, "admin.viewer_token=look")
	s.createQueue("orders", 1)
	s.callAPI("PUT", "users/anna", `{"password": "sesame", "groups": ["millrace-operator"]}`)
	s.stop()
	// With a token set, local requests must authenticate too.
	s.settings = append(s.settings, "admin.token=all")
	s.start()
	p := open(t, s.url, "/queues/orders")
	p.types("user", "anna")
	p.types("password", "barley")
	p.presses("Sign in")
	p.sees("wrong password")
	p.types("password", "sesame")
	p.presses("Sign in")
	p.sees("anna, operator", "Pause", "Purge…")
	p.misses("Delete…")
	// Signing out reloads the page to clear anna's data. Mark the old document, because it may also
	// show a login form.
	evaluate[chromedp.Void](p, `document.body.dataset.old = ''`)
	p.presses("Sign out")
	p.do(chromedp.WaitVisible(chromedp.CSS("body:not([data-old]) [name=password]")))
	p.presses("Use a token")
	p.types("token", "look")
	p.presses("Sign in")
	p.sees("viewer", "No consumer groups")
	p.misses("Pause", "Purge…", "Publish…")
}

// The dashboard shows whether a client is authorized for an action, and which ACL rule decides.
func TestAccess(t *testing.T) {
	rules := filepath.Join(t.TempDir(), "rules.yaml")
	if err := os.WriteFile(rules, []byte("rules:\n  - deny: publish\n    topics: plant/config\n  - allow: all\n  - {allow: all, queues: '*'}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := start(t, "access.rules="+rules)
	p := open(t, s.url, "/access")
	p.types("topic", "plant/config")
	p.presses("Run test")
	p.sees("Denied.", "rules.yaml:2")
	p.presses("ACL rules")
	p.sees("topics: plant/config")
	p.presses("Users")
	p.sees("No users")
}
