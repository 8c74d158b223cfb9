package page

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/process"
)

// What is done to a queue on the page is done to the queue, and what loses data wants its name to
// be typed.
func TestQueue(t *testing.T) {
	s := start(t)
	s.has("orders", 3)
	p := open(t, s.url, "/queues")
	p.presses("orders")
	p.sees("Nobody consumes yet", "the oldest for")
	p.presses("Pause")
	p.sees("orders is paused", "messages wait")
	if q := s.asks("GET", "queues/orders", ""); q["paused"] != true {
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
	p.presses("Drop all messages")
	p.sees("3 messages dropped", "No messages here")
	if q := s.asks("GET", "queues/orders", ""); q["messages"] != 0.0 {
		t.Errorf("the queue has messages: %v", q)
	}
}

// An error of the API is shown with what to do.
func TestError(t *testing.T) {
	s := start(t)
	s.has("orders", 0)
	p := open(t, s.url, "/queues")
	p.presses("New queue")
	p.types("name", "orders")
	p.presses("Create")
	p.sees("There is a queue of that name")
	p.presses("Cancel")
	p.goes("/queues/nothing")
	p.sees("No such queue")
}

// A connector whose other side is away says why, and what waits.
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
	p.sees("connection refused", "Room at this rate")
	if !p.until(`[...document.querySelectorAll('.figures div')].some((f) => f.textContent.startsWith('Waiting3'))`) {
		t.Errorf("not 3 wait: %s", p.text())
	}
	p.presses("Pause")
	p.sees("cloud is paused", "Resume")
}

// While the node is away the page says so, and goes on by itself.
func TestNodeGoneAndBack(t *testing.T) {
	s := start(t)
	s.has("orders", 2)
	p := open(t, s.url, "/queues")
	p.sees("orders")
	s.restart(func() { p.sees("The node has not answered since", "orders") })
	p.misses("The node has not answered since")
	s.has("invoices", 0)
	p.sees("invoices")
}

// A client is found by what it subscribes to, whatever its name, and can be disconnected.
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
	p.types("topic", "lamps/2")
	p.presses("Search")
	p.misses("door")
	p.presses(id)
	p.sees("lamps/+", "None in the last hour")
	p.presses("Disconnect")
	p.sees("was disconnected", "There is no client of that name now")
	select {
	case <-lamp.Done():
	case <-time.After(patience):
		t.Error("the client is still connected")
	}
}

// A trace shows what becomes of a message while it happens.
func TestExplain(t *testing.T) {
	s := start(t)
	lamp := s.connects("lamp")
	p := open(t, s.url, "/explain?topic=lamps/%23")
	p.sees("None. Begin one")
	p.presses("Begin")
	p.sees("Trace of topic lamps/#", "Nothing yet")
	if err := lamp.SubscribeTo(context.Background(), 1, "lamps/+"); err != nil {
		t.Fatal(err)
	}
	if err := lamp.Publish(context.Background(), &mqtt.Publish{QoS: 1, Topic: []byte("lamps/2"), Payload: []byte("on")}); err != nil {
		t.Fatal(err)
	}
	p.sees("subscribed", "published", "lamps/2", "answered to the publisher")
	p.presses("End")
	p.sees("None. Begin one")
}

// Who was not let in is on the page, with the reason.
func TestRefused(t *testing.T) {
	s := start(t, "access.anonymous=false", "limits.refusal_delay=0")
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if _, err := client.Dial(ctx, client.Options{URL: s.node.Addr("mqtt").String(), ClientID: "stranger"}); err == nil {
		t.Fatal("a client without a name was let in")
	}
	open(t, s.url, "/explain").sees("stranger", "connect refused", "0x87")
}

// The overview has what the node does, and what somebody should look at, with a way there.
func TestOverview(t *testing.T) {
	s := start(t)
	s.has("orders", 3)
	s.connects("lamp")
	p := open(t, s.url, "/")
	p.sees("Messages in", "Latency", "Clients 1", "In queues 3", "Messages per second", "127.0.0.1:")
	const whole = `[...document.querySelectorAll('.chart')].every(c =>
		c.querySelector('.u-over').getBoundingClientRect().bottom + 5 < c.querySelector('.u-wrap').getBoundingClientRect().bottom)`
	if !p.until(`document.querySelectorAll('canvas').length === 6`) || !evaluate[bool](p, whole) {
		t.Error("the zero of a chart, which has no data yet, is cut")
	}
	p.presses("6 hours")
	if !p.until(`location.hash.includes('last=6h') && document.querySelectorAll('canvas').length === 6`) {
		t.Error("no charts of six hours")
	}
}

// Both versions of MQTT are spoken from the page, to the listener for WebSocket and back.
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
			p.sees("Subscribed to #: granted QoS " + qos)
			p.types("payload", "version "+version+" qos "+qos)
			p.presses("Publish")
			p.sees("greetings/page version " + version + " qos " + qos + " " + qos)
		}
		p.presses("Disconnect")
		p.sees("You ended the connection.")
		p.goes("/queues") // and back, to a page that has nothing of this one
		p.sees("New queue")
		p.goes("/try")
		p.misses("You ended the connection.")
	}
}

// Retained messages are found level by level, also below one without a name, and go when a filter
// is cleared.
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
	p.types("typed", "clear")
	p.presses("Clear")
	p.sees("1 retained messages cleared", "Nothing below this level any more")
	p.presses("all")
	p.misses("(empty) /")
	p.sees("garden /")
}

// Who the node does not know says who they are, and what their role may not do is not shown.
func TestViewer(t *testing.T) {
	s := start(t, "admin.viewer_token=look")
	s.has("orders", 1)
	s.asks("PUT", "users/anna", `{"password": "sesame", "groups": ["millrace-operator"]}`)
	s.stop()
	// from now on nobody is known by the machine that they are on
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
	// The page is loaded anew, so that nothing of anna is left. The old one may show a login too.
	evaluate[chromedp.Void](p, `document.body.dataset.old = ''`)
	p.presses("Sign out")
	p.do(chromedp.WaitVisible(chromedp.CSS("body:not([data-old]) [name=password]")))
	p.presses("With a token")
	p.types("token", "look")
	p.presses("Sign in")
	p.sees("viewer", "Nobody consumes yet")
	p.misses("Pause", "Purge…", "Publish…")
}

// The page says whether a client may do something, and which rule decides.
func TestAccess(t *testing.T) {
	rules := filepath.Join(t.TempDir(), "rules.yaml")
	if err := os.WriteFile(rules, []byte("rules:\n  - deny: publish\n    topics: plant/config\n  - allow: all\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := start(t, "access.rules="+rules)
	p := open(t, s.url, "/access")
	p.types("topic", "plant/config")
	p.presses("Ask the rules")
	p.sees("No.", "rules.yaml:2")
	p.presses("Rules")
	p.sees("topics: plant/config")
	p.presses("Users")
	p.sees("No users")
}
