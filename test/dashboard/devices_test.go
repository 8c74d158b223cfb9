package dashboard

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

func persistent(o *client.Options) {
	o.Properties.SessionExpiry, o.Properties.Has = 3600, o.Properties.Has.With(mqtt.PropSessionExpiry)
}

// responds makes the dashboard's requests for an API path return the given JSON.
func (t *tab) responds(path, body string) {
	t.t.Helper()
	evaluate[bool](t, `((real) => !!(window.fetch = (url, o) => url === %q ? Promise.resolve(new Response(%q)) : real(url, o)))(window.fetch)`, "api/v1/"+path, body)
}

// A client's page shows its presence, its connections and only its own messages.
func TestDevicePage(t *testing.T) {
	s := start(t)
	pump := s.connects("pump", persistent)
	if err := pump.Publish(t.Context(), &mqtt.Publish{QoS: 1, Topic: []byte("plant/pump"), Payload: []byte("1450 rpm")}); err != nil {
		t.Fatal(err)
	}
	s.publishAndWait("plant/tank", "40 litres")
	p := open(t, s.url, "/clients/pump")
	p.sees("Online for", "Connected anonymously from 127.0.0.1:", "Messages per minute", "plant/pump", "1450 rpm")
	p.misses("40 litres")
	if !evaluate[bool](p, `[...document.querySelectorAll('.destructive')].map((b) => b.innerText).join() === 'Disconnect,Ban…,Delete session…'`) {
		t.Error("the destructive buttons are not marked")
	}
	p.presses("Disconnect")
	p.sees("Offline for", "Reason: kicked", "Last connected anonymously from 127.0.0.1:", "Session ends", "1450 rpm")
	p.goes("/clients?offline_within=1h")
	p.sees("pump", "offline since", "kicked")
	p.goes("/clients?offline_for=1h")
	p.sees("No clients match")

	p.responds("clients/gone", `{"id": "gone", "connected": false, "since": "2020-01-01T00:00:00Z", "reason": "node down", "user": "anna", "session_expiry": 0}`)
	p.goes("/clients/gone")
	p.sees("Reason: node down", "Last connected as anna", "It has no session")
	p.misses("Delete session", "In flight")
}

// The page of a connector needs only the fields that every kind has.
func TestConnectorOfUnknownKind(t *testing.T) {
	s := start(t)
	s.createQueue("connector.new", 0)
	p := open(t, s.url, "/queues")
	p.responds("connectors/new", `{"name": "new", "to": "", "state": "routing", "nodes": [], "waiting": 0, "set_aside": 0, "sent": 7, "received": 0, "out": ["a/#"], "connections": []}`)
	p.goes("/connectors/new")
	p.sees("routing", "Sent 7", "a/#", "No connections")
}

func TestDeadLettersShowTheirTopic(t *testing.T) {
	s := start(t, "connectors.db.url=exec:///bin/cat", "connectors.db.out={from: devices/+/up, columns: {celsius: payload.temp}}")
	if err := s.connects("pump").Publish(t.Context(), &mqtt.Publish{QoS: 1, Topic: []byte("devices/pump-8/up"), Payload: []byte(`{"temp":`)}); err != nil {
		t.Fatal(err)
	}
	s.createQueue("orders", 0)
	s.callAPI("POST", "queues/orders/messages", `{"payload": "order", "levels": "eu/paris"}`)
	s.refuses("till", "$share/billing/$queue/orders/#")
	p := open(t, s.url, "/queues/connector.db/letters")
	p.sees(" devices/pump-8/up ", "not valid JSON")
	p.goes("/queues/orders/letters")
	p.sees("$queue/orders/eu/paris")
}

func TestConfigurationSearch(t *testing.T) {
	s := start(t, "limits.max_inflight=7")
	p := open(t, s.url, "/settings")
	p.sees("limits.max_inflight changed", "7 default 1024", "limits.max_packet_size")
	p.types("search", "data_dir")
	p.sees("node.data_dir")
	if n := evaluate[int](p, `document.querySelectorAll('h1').length`); n != 1 {
		t.Errorf("the page has %d headings", n)
	}
	p.types("search", "LIMITS max")
	p.misses("node.data_dir")
	p.sees("limits.max_packet_size")
	p.presses("Changed")
	p.misses("limits.max_packet_size", "node.data_dir")
	p.sees("limits.max_inflight")
}

// An operator finds the consumer that failed a message, discards the message, and sees both events.
func TestPoisonMessageIsDiscarded(t *testing.T) {
	s := start(t)
	s.createQueue("orders", 1)
	s.refuses("till", "$share/billing/$queue/orders/#")
	p := open(t, s.url, "/queues/orders/letters")
	p.sees("rejected by a consumer", "till returned 0x", "0:0")
	p.saveScreenshots("letters")
	p.goes("/queues")
	p.sees("Consumers", "orders.dlq")
	p.saveScreenshots("queues")
	p.goes("/queues/orders/letters")
	p.clicks("input[type=checkbox]")
	p.presses("Discard selected…")
	p.presses("Discard")
	p.sees("1 dead letter discarded", "No dead letters")
	p.goes("/timeline")
	p.sees("POST queues/orders.dlq/discard messages=1", "started with version")
	p.saveScreenshots("timeline")
}

func TestExplainForm(t *testing.T) {
	s := start(t)
	s.connects("lamp")
	s.publishAndWait("plant/tank", "overflow")
	p := open(t, s.url, "/explain")
	p.types("about", "lamp")
	p.types("on", "plant/tank")
	p.presses("Explain")
	p.sees("lamp has been connected", "no subscription matches")
	p.saveScreenshots("explain")
	p.goes("/explain?containing=overflow")
	p.sees("published to plant/tank", "no subscription matched")
}
