package connectors

import (
	"net/http"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestClientEventsReachAWebhookInOrder(t *testing.T) {
	e := &endpoint{received: map[string][]string{}}
	s := startSite(t, "out=$events/clients/#", "partitions=4", "url=http://"+startScriptedWebhook(t, e, func(topic, _ string) int {
		if strings.HasSuffix(topic, "/connected") {
			time.Sleep(400 * time.Millisecond) // longer than the sink waits with its next request
		}
		e.record(path.Base(path.Dir(topic)), path.Base(topic))
		return http.StatusOK
	}))
	s.join("pump").Close()
	s.published["pump"] = []string{"connected", "disconnected"}
	s.expectDelivery(e, 0)
}

// The source queue has applied these properties, or has captured the message without applying them.
func TestQueuePropertiesTakeEffectOnce(t *testing.T) {
	far := process.New(t, "")
	far.Start()
	s := startSite(t)
	s.reload("queues.declared.orders.capture=billing/#", "connectors.far.url="+process.URL(far.Addr), "connectors.far.out=$queue/orders")
	for _, payload := range []string{"1", "2"} {
		s.publisher.Publish(wire.Publish{Topic: "billing/a", Payload: payload, QoS: 1, Props: []wire.Prop{wire.User("dedup-id", "7"), wire.User("delay", "1h"), wire.User("unit", "EUR")}})
	}
	reader := joined(t, far.Addr, "reader")
	reader.Subscribe("$queue/orders", 1)
	for _, want := range []string{"1", "2"} {
		if m := reader.Message(); string(m.Payload) != want || findUserProperty(m, "unit") != "EUR" {
			t.Errorf("got %v, want the payload %s with its unit", m, want)
		}
	}
}
