package admin_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

func TestFullDeadLetterQueueRaisesAnAlarm(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	r.Want(201, "POST", "/api/v1/queues", `{"name":"orders.dlq","settings":{"max_bytes":"1000"}}`)
	if err := dial(r, "c").Publish(t.Context(), &mqtt.Publish{Topic: []byte("$queue/orders.dlq"), QoS: 1, Payload: make([]byte, 950)}); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(20 * time.Second); strings.Join(r.Alarms(), " ") != "dead_letters_full:orders.dlq"; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("alarms: %v", r.Alarms())
		}
	}
}

// The overview reports the node's activity and alarms.
func TestOverviewOverTheAdminAPI(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	r.Want(201, "POST", "/api/v1/queues", `{"name":"orders","settings":{"max_depth":10,"partitions":1}}`)
	if a := r.Alarms(); len(a) != 0 {
		t.Errorf("alarms of a node that is well: %v", a)
	}
	worker := dial(r, "worker")
	if err := worker.SubscribeTo(t.Context(), 1, "$share/g/$queue/orders"); err != nil {
		t.Fatal(err)
	}
	worker.Disconnect(nil)
	r.Want(204, "DELETE", "/api/v1/sessions/worker", nil)
	c := dial(r, "c")
	for range 9 {
		if err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("$queue/orders"), QoS: 1}); err != nil {
			t.Fatal(err)
		}
	}
	for range 6 { // each connection takes over the previous one
		dial(r, "twin")
	}
	want := "queue_full:orders contested_client:twin no_members:orders"
	got := ""
	// Poll, because the monitor caches its result for a while.
	for end := time.Now().Add(20 * time.Second); got != want && time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		got = strings.Join(r.Alarms(), " ")
	}
	if got != want {
		t.Errorf("alarms: %s, want %s", got, want)
	}
	o := r.Want(200, "GET", "/api/v1/overview", nil, "ready=true", "clients=2", "node="+fmt.Sprint(r.Want(200, "GET", "/api/v1/overview", nil)["node"]))
	totals, queues := o["totals"].(map[string]any), o["queues"].(map[string]any)
	if totals["messages_in"] != 9.0 || queues["messages"] != 9.0 || len(o["listeners"].([]any)) != 1 {
		t.Errorf("%v", o)
	}
	h := r.Want(200, "GET", "/api/v1/history?last=10m", nil, "step=10")
	if _, ok := h["series"].(map[string]any)["queue_messages"]; !ok {
		t.Errorf("history: %v", h)
	}
	r.Want(400, "GET", "/api/v1/history?last=2h", nil)
}

// An alarm is a metric while it lasts, and stays in the timeline. Only an admin sees admin actions.
func TestAlarmIsAMetricAndAnEvent(t *testing.T) {
	r := nodetest.StartAdmin(t, func(c *millrace.Config) {
		c.Admin.Token, c.Admin.ViewerToken, c.Admin.PublicMetrics = "a", "v", true
	})
	awaitMetric := func(isActive bool) {
		t.Helper()
		const series = `millrace_alarms{code="queue_full",severity="critical",subject="jobs"} 1`
		for end := time.Now().Add(20 * time.Second); ; time.Sleep(50 * time.Millisecond) {
			response, err := http.Get(r.Base + "/metrics")
			if err != nil {
				t.Fatal(err)
			}
			text, err := io.ReadAll(response.Body)
			if err = errors.Join(err, response.Body.Close()); err != nil || time.Now().After(end) {
				t.Fatalf("the alarm's metric did not become %v: %v", isActive, err)
			}
			if strings.Contains(string(text), series) == isActive {
				return
			}
		}
	}
	timeline := func() (text string) {
		for _, e := range items(r, "/api/v1/timeline?limit=1") {
			text += fmt.Sprintln(e["kind"], e["subject"], e["text"], e["impact"])
		}
		return text
	}
	r.Token = "a"
	r.Want(201, "POST", "/api/v1/queues", `{"name":"jobs","settings":{"max_depth":1}}`)
	r.Want(201, "POST", "/api/v1/queues/jobs/messages", `{"payload":"x"}`)
	awaitMetric(true)
	expectIn(t, timeline(), "lasted at least", "no dropped messages counted")
	r.Want(200, "POST", "/api/v1/queues/jobs/purge", nil)
	awaitMetric(false)
	r.Want(200, "POST", "/api/v1/user-import?generate=true", "username\nanna\n")
	all := timeline()
	for _, want := range []string{"alarm jobs cleared", "alarm jobs the queue has reached max_depth (1)", "lasted about", "about 1 message dropped", "POST queues queue=jobs", "mode=create users=anna", "started with version"} {
		if !strings.Contains(all, want) {
			t.Errorf("no %q in the timeline:\n%s", want, all)
		}
	}
	if r.Token = "v"; strings.Contains(timeline(), "admin") || !strings.Contains(timeline(), "cleared") {
		t.Errorf("a viewer sees:\n%s", timeline())
	}
	if got := fmt.Sprint(r.Want(200, "GET", "/api/v1/explain?client=lamp", nil)); !strings.Contains(got, "lamp is not connected") {
		t.Error(got)
	}
	r.Want(400, "GET", "/api/v1/explain", nil)
}
