package dashboard

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// Five faults occur at once. Each can be found from the overview page, through its content and
// links.
func TestFaultsAreFound(t *testing.T) {
	rules := filepath.Join(t.TempDir(), "rules.yaml")
	if err := os.WriteFile(rules, []byte("rules:\n  - deny: publish\n    clients: [meter]\n    topics: plant/config\n  - allow: all\n  - {allow: all, queues: '*'}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := start(t, "access.rules="+rules, "limits.max_queued_messages=100", "limits.max_burst_messages=0")
	publisher := s.connects("gauge")
	publish := func(c *client.Client, topic string, times int) {
		t.Helper()
		for range times {
			// Ignore errors, because some publishes are meant to be rejected.
			_ = c.Publish(t.Context(), &mqtt.Publish{QoS: 1, Topic: []byte(topic), Payload: []byte("7")})
		}
	}

	s.createQueue("orders", 3)
	s.refuses("till", "$share/billing/$queue/orders")
	publish(s.connects("meter"), "plant/config", 6)
	s.callAPI("POST", "queues", `{"name": "alerts", "settings": {"max_depth": 5}}`)
	publish(publisher, "$queue/alerts", 7)
	slow := s.connects("archive", func(o *client.Options) {
		o.ManualAck = true
		o.Properties.ReceiveMaximum, o.Properties.Has = 1, o.Properties.Has.With(mqtt.PropReceiveMaximum)
	})
	if err := slow.SubscribeTo(t.Context(), 1, "plant/+"); err != nil {
		t.Fatal(err)
	}
	publish(publisher, "plant/heat", 110)
	for range 6 {
		s.connects("pump")
	}

	p := open(t, s.url, "/")
	for _, fault := range []struct {
		name    string
		presses []string
		sees    []string
	}{
		{"a client is denied", nil, []string{"meter: publish refused 6 times, most recently for plant/config", "rules.yaml:2 denies it"}},
		{"what the rule says", []string{rules + ":2"}, []string{"- deny: publish", "topics: plant/config"}},
		{"a queue is full", []string{"alerts"}, []string{"the queue has reached max_depth (5), so new messages are rejected; no consumers are connected", "No consumer groups"}},
		{"who is refused by it", nil, []string{"gauge", "$queue/alerts the queue is full"}},
		{"a consumer refuses everything", []string{"orders"}, []string{"rejected by a consumer till returned 0x99 billing"}},
		{"who that is", nil, []string{"client till rejected 3 messages with reason code 0x99"}},
		{"what it says itself", []string{"orders", "Consumers", "1", "till"}, []string{"messages rejected", "$queue/orders"}},
		{"a subscriber is slow", []string{"archive"}, []string{"9 messages for this client were dropped: 100 messages are queued, which is the limit", "In flight 1", "limit 1, no acknowledgment for", "Queued 100", "Dropped 9", "plant/heat in flight"}},
		{"two have one identifier", []string{"pump"}, []string{"two clients share this client ID", "took over from 127.0.0.1:"}},
	} {
		p.goes("/")
		p.sees("Recent errors")
		for _, name := range fault.presses {
			p.presses(name)
		}
		t.Log(fault.name)
		p.sees(fault.sees...)
	}
}

// refuses runs a consumer that rejects every message, until the test ends.
func (s *server) refuses(id, filter string) {
	s.t.Helper()
	c := s.connects(id, func(o *client.Options) { o.ManualAck = true })
	if err := c.SubscribeTo(s.t.Context(), 1, filter); err != nil {
		s.t.Fatal(err)
	}
	go func() { // ends with the connection
		for {
			m, err := c.Receive(context.Background())
			if err != nil || c.Ack(m, mqtt.PayloadFormatInvalid) != nil {
				return
			}
		}
	}()
}
