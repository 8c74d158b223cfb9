package admin_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/tier"
)

func TestQueuesOverTheAdminAPI(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	const q = "/api/v1/queues"
	r.Want(200, "GET", q, nil, "items=[]")
	r.Want(201, "POST", q, `{"name":"orders","settings":{"partitions":3,"max_depth":9,"lease":"45s","capture":["a/#"]}}`, "name=orders", "partitions=3")
	r.Want(409, "POST", q, `{"name":"orders"}`, "code=exists")
	// Settings that the request omits keep their values.
	out := r.Want(200, "PATCH", q+"/orders", `{"max_deliveries":7}`)
	s := out["settings"].(map[string]any)
	if s["max_deliveries"] != 7.0 || s["lease"] != "45s" || s["max_depth"] != 9.0 || fmt.Sprint(s["capture"]) != "[a/#]" {
		t.Errorf("settings after a change: %v", s)
	}
	r.Want(409, "PATCH", q+"/orders", `{"partitions":4}`, "code=conflict")
	r.Want(200, "POST", q+"/orders/pause", nil, "paused=true")
	r.Want(200, "GET", q+"/orders", nil, "paused=true")
	r.Want(200, "POST", q+"/orders/resume", nil, "paused=false")

	first := r.Want(201, "POST", q+"/orders/messages", `{"payload":"m","levels":"eu/paris","dedup_id":"1","properties":{"content_type":"text/plain"}}`)
	again := r.Want(201, "POST", q+"/orders/messages", `{"payload":"m","levels":"eu/paris","dedup_id":"1"}`, "duplicate=true")
	if first["partition"] != again["partition"] || first["offset"] != again["offset"] {
		t.Errorf("stored at %v, the repeat at %v", first, again)
	}
	page := r.Want(200, "GET", fmt.Sprintf("%s/orders/messages?partition=%v", q, first["partition"]), nil)
	m := page["items"].([]any)[0].(map[string]any)
	if m["payload"] != "m" || m["levels"] != "eu/paris" || !strings.Contains(fmt.Sprint(m["properties"]), "text/plain") {
		t.Errorf("peeked %v", m)
	}
	r.Want(200, "GET", q+"/orders", nil, "messages=1", "depth=1")
	r.Want(200, "POST", q+"/orders/purge", nil, "dropped=1")
	r.Want(200, "GET", q+"/orders", nil, "messages=0")
	r.Want(204, "DELETE", q+"/orders", nil)
	r.Want(404, "GET", q+"/orders", nil, "code=not_found")
	r.Want(404, "DELETE", q+"/orders", nil, "code=not_found")
}

// The pages of a list have no gaps or duplicates, for any page size.
func TestAdminAPIPagination(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	const q = "/api/v1/queues"
	for i := range 5 {
		r.Want(201, "POST", q, map[string]any{"name": fmt.Sprint("q", i), "settings": map[string]any{"partitions": 5}})
	}
	for range 5 {
		r.Want(201, "POST", q+"/q0/messages", `{"payload":"x","partition_key":"k"}`)
	}
	partition := ""
	for _, p := range r.Want(200, "GET", q+"/q0/partitions", nil)["items"].([]any) {
		if p := p.(map[string]any); p["end"] == 5.0 {
			partition = fmt.Sprint(p["partition"])
		}
	}
	for path, c := range map[string]struct{ parameter, member string }{
		q:                    {"after", "name"},
		q + "/q0/partitions": {"after", "partition"},
		q + "/q0/messages?partition=" + partition: {"offset", "offset"},
	} {
		for _, limit := range []int{1, 2, 5, 1000} {
			var all []string
			next, sep := "", "?"
			if strings.Contains(path, "?") {
				sep = "&"
			}
			for more := true; more; more = next != "" {
				at := ""
				if next != "" {
					at = "&" + c.parameter + "=" + next
				}
				page := r.Want(200, "GET", fmt.Sprintf("%s%slimit=%d%s", path, sep, limit, at), nil)
				items := page["items"].([]any)
				if len(items) == 0 || len(items) > limit {
					t.Fatalf("%s: a page of %d items at limit %d", path, len(items), limit)
				}
				for _, i := range items {
					all = append(all, fmt.Sprint(i.(map[string]any)[c.member]))
				}
				next, _ = page["next"].(string)
			}
			want := "[0 1 2 3 4]"
			if c.member == "name" {
				want = "[q0 q1 q2 q3 q4]"
			}
			if fmt.Sprint(all) != want {
				t.Errorf("%s in pages of %d: %v", path, limit, all)
			}
		}
	}
}

// Malformed, out-of-range and misdirected requests are rejected with a reason and change nothing.
func TestAdminAPIRejectsInvalidRequests(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	const q = "/api/v1/queues"
	r.Want(201, "POST", q, `{"name":"orders","settings":{"max_message_size":1000,"max_depth":2}}`)
	long := strings.Repeat("x", 70<<10)
	for _, c := range []struct {
		method, path, body string
		status             int
		text               string
	}{
		{"POST", q, `{"name":"a","setings":{}}`, 400, `unknown field "setings"`},
		{"POST", q, `{"name":"a","settings":{"partition":1}}`, 400, "partition: unknown setting; closest match: partitions"},
		{"POST", q, `{"name":"a","settings":{"partitions":"1"}}`, 400, "partitions: invalid value \"1\""},
		{"POST", q, `{"name":"a","settings":{"partitions":99999999999999999999}}`, 400, "partitions: invalid value 99999999999999999999"},
		{"POST", q, `{"name":"a","settings":{"partitions":10001}}`, 400, "partitions: 10001 is out of range (accepted: 1 to 10000)"},
		{"POST", q, `{"name":"a","settings":{"lease":"soon"}}`, 400, "duration"},
		{"POST", q, `{"name":"a","settings":{"lease":"-1s"}}`, 400, "lease"},
		{"POST", q, `{"name":"a","settings":{"max_bytes":-1}}`, 400, "max_bytes"},
		{"POST", q, `{"name":"a"} x`, 400, "body"},
		{"POST", q, `{"name":"a","name":"b"}`, 400, "duplicate"},
		{"POST", "/api/v1/messages", "{\"topic\":\"t\",\"payload\":\"20 \xb0C\"}", 400, "UTF-8"},
		{"POST", q, ``, 400, "empty"},
		{"POST", q, `{"name":"a","settings":{"capture":["` + long + `"]}}`, 413, "65536"},
		{"POST", q, `{"name":"../x"}`, 400, "name"},
		{"POST", q, `{"name":"a\u0000"}`, 400, "name"},
		{"POST", q, `{"name":"` + strings.Repeat("n", 129) + `"}`, 400, "name"},
		{"GET", q + "/..%2Fx", ``, 400, "name"},
		{"GET", q + "/a%00b", ``, 400, "name"},
		{"GET", q + "?limit=0", ``, 400, "limit"},
		{"GET", q + "?limit=1001", ``, 400, "limit"},
		{"GET", q + "?limit=18446744073709551617", ``, 400, "limit"},
		{"GET", q + "?limit=-1", ``, 400, "limit"},
		{"GET", q + "?limit=", ``, 400, "limit"},
		{"GET", q + "?limit=1&limit=2", ``, 400, "limit"},
		{"GET", q + "?page=1", ``, 400, "page"},
		{"GET", q + "/orders/partitions?after=18446744073709551615", ``, 400, "after"},
		{"GET", q + "/orders/messages?offset=9223372036854775808", ``, 400, "offset"},
		{"GET", q + "/orders/messages?partition=1", ``, 400, "partition"},
		{"POST", q + "/orders/messages", `{"payload":"x","payload_base64":"eA=="}`, 400, "only one of payload and payload_base64"},
		{"POST", q + "/orders/messages", `{"payload":"` + long + `"}`, 413, "max_message_size"},
		{"POST", q + "/orders/messages", `{"levels":"a/#"}`, 400, "levels"},
		{"POST", q + "/orders/messages", `{"delay":"x"}`, 400, "delay"},
		{"POST", q + "/orders/messages", `{"properties":{"user":[{"key":"\u0000","value":""}]}}`, 400, "properties"},
		{"POST", q + "/orders/messages", `{"properties":{"user":[{"key":"k","value":"` + long + `"}]}}`, 400, "65535"},
		{"POST", q + "/orders/messages", `{"properties":{"response_topic":"a/+"}}`, 400, "properties"},
		{"POST", q + "/none/messages", `{"payload":"x"}`, 404, "no such queue"},
		{"POST", q + "/orders/groups/none/seek", `{"to":"earliest"}`, 404, "no such group"},
		{"POST", q + "/orders/groups/none/seek", `{"to":"offset:9223372036854775808"}`, 400, "offset:N"},
		{"DELETE", q + "/orders/groups/..%2F%00", ``, 404, "no such group"},
		{"POST", q + "/orders/redrive", ``, 400, ".dlq"},
		{"POST", q + "/orders.dlq/redrive", ``, 404, "no such queue"},
		{"PUT", q + "/orders", ``, 405, "method"},
		{"GET", "/api/v2/queues", ``, 404, "not found"},
	} {
		status, out := r.Do(c.method, c.path, c.body)
		if status != c.status || !strings.Contains(fmt.Sprint(out["error"]), c.text) {
			t.Errorf("%s %s %.60s: %d %.200v, want %d with %q", c.method, c.path, c.body, status, out, c.status, c.text)
		}
	}
	r.Want(200, "GET", q, nil)
	if n := len(r.Want(200, "GET", q, nil)["items"].([]any)); n != 1 {
		t.Errorf("%d queues after refusals", n)
	}
	for range 2 {
		r.Want(201, "POST", q+"/orders/messages", `{}`)
	}
	r.Want(409, "POST", q+"/orders/messages", `{}`, "code=full")
}

// A replication factor above the number of nodes is rejected, both by the API and in the
// configuration.
func TestAdminAPIRejectsMoreReplicasThanNodes(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	r.Want(400, "POST", "/api/v1/queues", `{"name":"orders","settings":{"replication_factor":3}}`, "code=invalid")
	r.Want(400, "POST", "/api/v1/queues", `{"name":"orders","settings":{"min_isr":2}}`, "code=invalid")
	r.Want(201, "POST", "/api/v1/queues", `{"name":"orders","settings":{"replication_factor":1,"min_isr":1}}`)
	r.Want(400, "PATCH", "/api/v1/queues/orders", `{"replication_factor":2}`, "code=invalid")
	r.Want(201, "POST", "/api/v1/queues/orders/messages", `{"payload":"x"}`)
	cfg := nodetest.NewAdminConfig(r.T)
	cfg.Queues.Defaults.ReplicationFactor = 3
	if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), "queues.defaults.replication_factor") {
		t.Errorf("three replicas in the configuration: %v", err)
	}
}

// A large message can be published and read back in base64.
func TestLargeMessagesOverTheAdminAPI(t *testing.T) {
	tier.SkipInGate(t, "sends very large messages")
	r := nodetest.StartAdmin(t, nil)
	const q = "/api/v1/queues"
	r.Want(201, "POST", q, `{"name":"big","settings":{"max_message_size":0}}`)
	payload := bytes.Repeat([]byte{0xff}, 14<<20)
	r.Want(201, "POST", q+"/big/messages", map[string]any{"payload_base64": payload})
	out := r.Want(200, "GET", q+"/big/messages", nil)["items"].([]any)[0].(map[string]any)
	if n := len(out["payload_base64"].(string)); n < 14<<20/3*4 {
		t.Errorf("%d characters came back", n)
	}
	r.Want(413, "POST", q+"/big/messages", map[string]any{"payload_base64": bytes.Repeat([]byte{0xff}, 17<<20)}, "code=too_large")
}

// The API rejects requests without the token. If no token is configured, it rejects cross-origin
// browser requests and foreign host names (DNS rebinding).
func TestAdminAPIRejectsUnauthenticatedRequests(t *testing.T) {
	r := nodetest.StartAdmin(t, func(c *millrace.Config) { c.Admin.Token = "t0ken" })
	r.Want(200, "GET", "/api/v1/queues", nil)
	r.Token = "t0ke"
	for _, path := range []string{"/api/v1/queues", "/api/v1/queues/a/messages", "/api/v1/queues/a/groups/b/seek"} {
		for _, method := range []string{"GET", "POST", "DELETE"} {
			if status, _ := r.Do(method, path, `{}`); status != 401 && status != 405 {
				t.Errorf("%s %s without the token: %d", method, path, status)
			}
		}
	}
	open := nodetest.StartAdmin(t, nil)
	for name, c := range map[string]func(*http.Request){
		"another origin": func(q *http.Request) { q.Header.Set("Origin", "http://example.com") },
		"another site":   func(q *http.Request) { q.Header.Set("Sec-Fetch-Site", "cross-site") },
		"another name":   func(q *http.Request) { q.Host = "rebound.example.com" },
	} {
		if status, out := open.Do("POST", "/api/v1/queues", `{"name":"a"}`, c); status != 403 && (status != 401 || name != "another name") {
			t.Errorf("%s: %d %v", name, status, out)
		}
	}
	open.Want(201, "POST", "/api/v1/queues", `{"name":"a"}`)
}

// Consumer groups can be created, moved and deleted, and dead letters can be redriven.
func TestGroupsAndRedriveOverTheAdminAPI(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	node, err := millrace.Start(t.Context(), cfg, nodetest.Discard(), millrace.InMemory())
	if err != nil {
		t.Fatal(err)
	}
	defer node.Stop(t.Context())
	r := &nodetest.Admin{T: t, Base: "http://" + node.AdminAddr().String()}
	const q = "/api/v1/queues"
	r.Want(201, "POST", q, `{"name":"orders"}`)
	for i := range 3 {
		r.Want(201, "POST", q+"/orders/messages", fmt.Sprintf(`{"payload":"m%d"}`, i))
	}
	worker := consumer(t, node.Addr("tcp").String(), "$share/g/$queue/orders")
	for i := range 3 {
		p, err := worker.Receive(t.Context())
		if err != nil || string(p.Payload) != fmt.Sprint("m", i) {
			t.Fatalf("message %d: %v %v", i, p, err)
		}
		if err := worker.Ack(p, mqtt.PayloadFormatInvalid); err != nil {
			t.Fatal(err)
		}
	}
	group := func() map[string]any {
		for _, g := range r.Want(200, "GET", q+"/orders/groups", nil)["items"].([]any) {
			if g := g.(map[string]any); g["name"] == "g" {
				return g
			}
		}
		return nil
	}
	for g := group(); g["lag"] != 0.0; g = group() {
		time.Sleep(time.Millisecond)
	}
	if g := group(); g["members"] != 1.0 || g["dead_letters"] != 3.0 || g["in_flight"] != 0.0 {
		t.Errorf("the group: %v", g)
	}
	r.Want(200, "GET", q+"/orders", nil, "dead_letters=3", "messages=0")
	r.Want(400, "POST", q+"/orders.dlq/redrive", `{"limit":0}`)
	r.Want(400, "POST", q+"/orders.dlq/redrive", `{"limit":10001}`)
	r.Want(200, "POST", q+"/orders.dlq/redrive", `{"limit":1}`, "moved=1", "left=2")
	r.Want(200, "POST", q+"/orders.dlq/redrive", nil, "moved=2", "left=0")
	for range 3 {
		p, err := worker.Receive(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if _, ok := p.Properties.User.Get("dlq-reason"); ok {
			t.Errorf("%s came back as a letter", p.Payload)
		}
		if err := worker.Ack(p, mqtt.Success); err != nil {
			t.Fatal(err)
		}
	}
	// A queue with log retention can be replayed.
	r.Want(201, "POST", q, `{"name":"audit","settings":{"retention":"log"}}`)
	r.Want(201, "POST", q+"/audit/messages", `{"payload":"first"}`)
	r.Want(201, "POST", q+"/audit/messages", `{"payload":"second"}`)
	reader := consumer(t, node.Addr("tcp").String(), "$share/g/$queue/audit")
	lag := func() any {
		return r.Want(200, "GET", q+"/audit/groups", nil)["items"].([]any)[0].(map[string]any)["lag"]
	}
	for _, step := range []struct {
		to   string
		want []string
	}{{"", []string{"first", "second"}}, {"offset:1", []string{"second"}}, {"time:2020-01-01T00:00:00Z", []string{"first", "second"}}} {
		if step.to != "" {
			r.Want(200, "POST", q+"/audit/groups/g/seek", `{"to":"`+step.to+`"}`, "name=g")
		}
		for _, want := range step.want {
			p, err := reader.Receive(t.Context())
			if err != nil || string(p.Payload) != want {
				t.Fatalf("from %s: %v %v, want %s", step.to, p, err, want)
			}
			if err := reader.Ack(p, mqtt.Success); err != nil {
				t.Fatal(err)
			}
		}
		for lag() != 0.0 {
			time.Sleep(time.Millisecond)
		}
	}
	_ = reader.Disconnect(nil)
	r.Want(204, "DELETE", q+"/audit/groups/g", nil)
	r.Want(404, "DELETE", q+"/audit/groups/g", nil, "code=not_found")
}

// consumer connects and subscribes a client that acknowledges messages manually.
func consumer(t *testing.T, addr, filter string) *client.Client {
	t.Helper()
	c, err := client.Dial(t.Context(), client.Options{URL: "mqtt://" + addr, Version: mqtt.V5, CleanStart: true, ManualAck: true, Session: client.NewSession()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Disconnect(nil) })
	codes, err := c.Subscribe(t.Context(), &mqtt.Subscribe{Subscriptions: []mqtt.Subscription{{Filter: []byte(filter), QoS: 1}}})
	if err != nil || codes[0].IsError() {
		t.Fatal(codes, err)
	}
	return c
}

// Each queue and each consumer group has its own metrics.
func TestMetricsOfQueues(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	const q = "/api/v1/queues"
	r.Want(201, "POST", q, `{"name":"orders","settings":{"partitions":2}}`)
	for i := range 3 {
		r.Want(201, "POST", q+"/orders/messages", fmt.Sprintf(`{"payload":"x","partition_key":"%d"}`, i))
	}
	r.Want(201, "POST", q, `{"name":"orders.dlq"}`)
	r.Want(201, "POST", q+"/orders.dlq/messages", `{"payload":"x"}`)
	a, err := http.Get(r.Base + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer a.Body.Close()
	text, err := io.ReadAll(a.Body)
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		`millrace_one_queue_depth{queue="orders"} 3`, `millrace_one_queue_dead_letters{queue="orders"} 1`, `millrace_one_queue_oldest_seconds{queue="orders"} `,
	} {
		if !strings.Contains(string(text), "\n"+line) {
			t.Errorf("no %s", line)
		}
	}
}
