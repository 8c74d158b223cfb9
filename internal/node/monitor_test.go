package node_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// alarms returns the node's active alarms as code:subject.
func (r *adminRig) alarms() (all []string) {
	r.t.Helper()
	for _, a := range r.want(200, "GET", "/api/v1/overview", nil)["alarms"].([]any) {
		a := a.(map[string]any)
		all = append(all, fmt.Sprint(a["code"], ":", a["subject"]))
	}
	return all
}

func TestFullDeadLetterQueueRaisesAnAlarm(t *testing.T) {
	r := adminNode(t, nil)
	r.want(201, "POST", "/api/v1/queues", `{"name":"orders.dlq","settings":{"max_bytes":"1000"}}`)
	if err := r.dial("c").Publish(t.Context(), &mqtt.Publish{Topic: []byte("$queue/orders.dlq"), QoS: 1, Payload: make([]byte, 950)}); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(20 * time.Second); strings.Join(r.alarms(), " ") != "dead_letters_full:orders.dlq"; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("alarms: %v", r.alarms())
		}
	}
}

// The overview reports the node's activity and alarms.
func TestOverviewOverTheAdminAPI(t *testing.T) {
	r := adminNode(t, nil)
	r.want(201, "POST", "/api/v1/queues", `{"name":"orders","settings":{"max_depth":10,"partitions":1}}`)
	if a := r.alarms(); len(a) != 0 {
		t.Errorf("alarms of a node that is well: %v", a)
	}
	worker := r.dial("worker")
	if err := worker.SubscribeTo(t.Context(), 1, "$share/g/$queue/orders"); err != nil {
		t.Fatal(err)
	}
	worker.Disconnect(nil)
	r.want(204, "DELETE", "/api/v1/sessions/worker", nil)
	c := r.dial("c")
	for range 9 {
		if err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("$queue/orders"), QoS: 1}); err != nil {
			t.Fatal(err)
		}
	}
	for range 6 { // each connection takes over the previous one
		r.dial("twin")
	}
	want := "queue_full:orders contested_client:twin no_members:orders"
	got := ""
	// Poll, because the monitor caches its result for a while.
	for end := time.Now().Add(20 * time.Second); got != want && time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		got = strings.Join(r.alarms(), " ")
	}
	if got != want {
		t.Errorf("alarms: %s, want %s", got, want)
	}
	o := r.want(200, "GET", "/api/v1/overview", nil, "ready=true", "clients=2", "node="+fmt.Sprint(r.want(200, "GET", "/api/v1/overview", nil)["node"]))
	totals, queues := o["totals"].(map[string]any), o["queues"].(map[string]any)
	if totals["messages_in"] != 9.0 || queues["messages"] != 9.0 || len(o["listeners"].([]any)) != 1 {
		t.Errorf("%v", o)
	}
	h := r.want(200, "GET", "/api/v1/history?last=10m", nil, "step=10")
	if _, ok := h["series"].(map[string]any)["queue_messages"]; !ok {
		t.Errorf("history: %v", h)
	}
	r.want(400, "GET", "/api/v1/history?last=2h", nil)
}
