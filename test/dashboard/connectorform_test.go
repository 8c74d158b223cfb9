package dashboard

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// fits fails the test if the page or its dialog scrolls sideways at phone width.
func (t *tab) fits() {
	t.t.Helper()
	t.resizes(390)
	defer t.resizes(1280)
	if !t.until(`[document.documentElement, ...document.querySelectorAll('dialog[open]')].every((e) => e.scrollWidth <= e.clientWidth)`) {
		t.t.Error("the view is wider than a phone")
	}
}

func (t *tab) applies() {
	t.t.Helper()
	t.presses("Preview")
	t.presses("Apply")
	t.misses("Cancel") // the dialog has closed
	t.sees("applied.")
}

func TestWebhookIsAddedThroughTheForm(t *testing.T) {
	tier.SkipInGate(t, "takes as long as the test of the bridge form")
	s, posts := start(t), make(chan string, 10)
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); r.Method == http.MethodPost {
			posts <- fmt.Sprintf("%s %s %s %s", r.URL.Path, r.Header.Get("X-Key"), r.Header.Get("X-Sites"), body)
		}
	}))
	defer hook.Close()
	expectPost := func(want string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		select {
		case got := <-posts:
			if got != want {
				t.Errorf("the webhook received %q, want %q", got, want)
			}
		case <-ctx.Done():
			t.Fatal("the webhook received nothing")
		}
	}
	p := open(t, s.url, "/connectors")
	p.presses("New connector")
	p.sees("MQTT bridge", "Webhook", "InfluxDB", "Kafka", "PostgreSQL")
	p.saveScreenshots("form-kinds")
	p.clicks("button[value=webhook]")
	p.sees("Signing secret file", "Advanced")
	p.misses("Inbound routes", "Batch size")
	p.types("connector", "hook")
	p.types("url", "http://127.0.0.1:1/events")
	p.types("out-0-0", "sensors/#")
	p.presses("Add header")
	p.types("headers-0-0", "X-Key")
	p.types("headers-0-1", "s3cret")
	p.types("secret_file", "/etc/hook.secret")
	p.presses("Test connection")
	p.sees("Signing secret file: the node does not allow", "configuration file of every node", `allowed_files: ["/etc/hook.secret"]`)
	p.saveScreenshots("form-refused")
	p.types("secret_file", "\b")
	p.presses("Test connection")
	p.sees("Connection test failed", "that the endpoint is running")
	p.types("url", hook.URL+"/events")
	p.misses("Connection test failed")
	p.presses("Test connection")
	p.sees("Connection test succeeded", "no message was sent")
	p.applies()
	s.publishAndWait("sensors/1", "first")
	expectPost("/events s3cret  first")

	// An edit keeps the secrets that the form shows masked.
	p.presses("hook")
	p.presses("Edit…")
	p.sees("The secret part is hidden")
	p.presses("Add header")
	p.types("headers-1-0", "X-Sites")
	p.types("headers-1-1", "north, south")
	p.presses("Test connection")
	p.sees("Connection test succeeded")
	p.presses("Preview")
	p.sees("Note for the history")
	p.saveScreenshots("form-edit")
	p.presses("Apply")
	p.misses("Edit connector")
	s.publishAndWait("sensors/1", "second")
	expectPost("/events s3cret north, south second")
}

func TestBridgeIsAddedThroughTheForm(t *testing.T) {
	s := start(t)
	remote := &server{t: t, settings: []string{"node.data_dir=" + t.TempDir(), "listeners.mqtt.address=127.0.0.1:0", "admin.address=127.0.0.1:0"}}
	remote.start()
	t.Cleanup(remote.stop)
	ctx, cancel := context.WithTimeout(t.Context(), 4*testTimeout)
	defer cancel()
	subscriber := remote.connects("subscriber")
	if err := subscriber.SubscribeTo(ctx, 1, "site7/#"); err != nil {
		t.Fatal(err)
	}
	p := open(t, s.url, "/connectors")
	p.presses("New connector")
	p.clicks("button[value=kafka]")
	p.presses("Change kind")
	p.clicks("button[value=bridge]")
	p.types("connector", "cloud")
	p.types("url", "mqtt://127.0.0.1:1")
	p.types("out-0-0", "unwanted/#")
	p.presses("Add route")
	p.types("out-1-0", "sensors/#")
	p.types("out-1-1", "site7/sensors")
	p.clicks("[aria-label='Remove route 1']")
	p.presses("Test connection")
	p.sees("Outbound routes: ", "the same wildcards")
	p.types("out-0-1", "site7/sensors/#")
	p.presses("Add route with a transformation")
	p.types("out-1-0", "{from: alarms/+, where: payload.on}")
	p.presses("Test connection")
	p.sees("Connection test failed", "connection refused")
	p.saveScreenshots("form-failed")
	p.types("url", process.URL(remote.node.Addr("mqtt").String()))
	p.presses("Test connection")
	p.sees("Connection test succeeded", "MQTT 5.0")
	p.saveScreenshots("form-bridge")
	p.clicks("summary")
	p.sees("Client ID", "Clean session")
	p.misses("Batch size", "SASL")
	p.clicks("[name=clean_session]")
	p.types("client_id", "site7")
	p.sees("2 changed")
	p.fits()
	p.saveScreenshots("form-advanced")
	p.applies()
	s.publishAndWait("sensors/1", "hello")
	if m, err := subscriber.Receive(ctx); err != nil || string(m.Topic) != "site7/sensors/1" || string(m.Payload) != "hello" {
		t.Fatalf("the remote broker received %v, %v", m, err)
	}
	remote.callAPI("GET", "clients/site7", "")

	p.presses("New connector")
	p.clicks("button[value=local]")
	p.types("connector", "cloud")
	p.presses("Preview")
	p.sees("A connector named cloud already exists")
}

func TestCommonSettingIsEdited(t *testing.T) {
	s := start(t)
	p := open(t, s.url, "/settings")
	p.sees("Maximum packet size limits.max_packet_size", "Example: 4MiB")
	p.misses("node.data_dir", "limits.max_filter_forms")
	p.fits()
	p.saveScreenshots("settings-common")
	p.presses("Advanced")
	p.clicks("details:nth-of-type(4) summary")
	p.sees("limits.max_filter_forms")
	p.fits()
	p.saveScreenshots("settings-advanced")
	p.presses("Common")
	p.misses("limits.max_filter_forms")
	p.types("search", "max_packet_size")
	p.misses("limits.max_connections", "limits.max_connect_size")
	p.presses("Edit…")
	p.types("value", "4MiB")
	p.saveScreenshots("settings-edit")
	p.applies()
	p.goes("/settings?changed=true")
	p.sees("limits.max_packet_size changed", "4MiB default 16MiB")
}
