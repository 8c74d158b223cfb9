package admin_test

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// past queries the history and returns the payloads in order, along with the whole response.
func past(r *nodetest.Admin, query url.Values) (payloads string, answer map[string]any) {
	r.T.Helper()
	status, answer := r.Do(http.MethodGet, "/api/v1/history/messages?"+query.Encode(), nil)
	if status != http.StatusOK {
		r.T.Fatalf("%v: %d %v", query, status, answer)
	}
	var list []string
	for _, m := range answer["items"].([]any) {
		text, _ := m.(map[string]any)["payload"].(string)
		list = append(list, text)
	}
	return strings.Join(list, " "), answer
}

// Messages published to ordinary topics appear in the history shortly afterwards, with their
// publisher, and can be queried by topic, time and page. The internal history queue is hidden and
// cannot be used.
func TestHistory(t *testing.T) {
	r := nodetest.StartAdmin(t, func(c *millrace.Config) {
		c.History.Enabled, c.History.Exclude = true, []string{"secret/#"}
	})
	c, err := client.Dial(t.Context(), client.Options{URL: r.MQTT, ClientID: "sensor", CleanStart: true})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	publish := func(topic, payload string, qos byte, retain bool) {
		t.Helper()
		if err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte(topic), Payload: []byte(payload), QoS: qos, Retain: retain}); err != nil {
			t.Fatal(err)
		}
	}
	publish("a/1", "one", 0, false)
	publish("a/2", "two", 1, true)
	publish("secret/a", "x", 1, false)
	publish("$queue/q", "x", 1, false)
	publish("b", "three", 2, false)
	time.Sleep(5 * time.Millisecond)
	middle := time.Now().UTC()
	time.Sleep(5 * time.Millisecond)
	publish("a/1", "four", 1, false)
	for _, x := range []struct{ filter, key, value, want string }{
		{"#", "", "", "one two three four"},
		{"a/+", "", "", "one two four"},
		{"a/1", "order", "newest", "four one"},
		{"#", "until", middle.Format(time.RFC3339Nano), "one two three"},
		{"#", "since", middle.Format(time.RFC3339Nano), "four"},
		{"none", "", "", ""},
	} {
		query := url.Values{"filter": {x.filter}}
		if x.key != "" {
			query.Set(x.key, x.value)
		}
		if got, _ := past(r, query); got != x.want {
			t.Errorf("%v: %q, want %q", query, got, x.want)
		}
	}
	query := url.Values{"filter": {"#"}, "limit": {"3"}}
	got, answer := past(r, query)
	query.Set("after", answer["next"].(string))
	if rest, last := past(r, query); got+"|"+rest != "one two three|four" || last["next"] != nil {
		t.Errorf("in pages: %q %q", got, rest)
	}
	two := answer["items"].([]any)[1].(map[string]any)
	if two["client"] != "sensor" || two["retain"] != true || two["qos"] != 1.0 {
		t.Errorf("%v", two)
	}
	for _, bad := range []string{"filter=a%23", "filter=a&after=x", "filter=a&since=now"} {
		if status, answer := r.Do(http.MethodGet, "/api/v1/history/messages?"+bad, nil); status != http.StatusBadRequest {
			t.Errorf("%s: %d %v", bad, status, answer)
		}
	}
	if status, answer := r.Do(http.MethodDelete, "/api/v1/history/messages?filter=a/%2B", nil); status != http.StatusNoContent {
		t.Errorf("forgetting: %d %v", status, answer)
	}
	time.Sleep(5 * time.Millisecond)
	publish("a/1", "five", 1, false)
	if got, _ := past(r, url.Values{"filter": {"#"}}); got != "three five" {
		t.Errorf("what is left: %q", got)
	}
	const hidden = "/api/v1/queues/%2Ehistory"
	if status, _ := r.Do(http.MethodDelete, hidden, nil); status != http.StatusNotFound {
		t.Errorf("deleting the queue behind it: %d", status)
	}
	if status, _ := r.Do(http.MethodPost, "/api/v1/queues", map[string]any{"name": ".history"}); status != http.StatusBadRequest {
		t.Errorf("making it: %d", status)
	}
	if _, answer := r.Do(http.MethodGet, "/api/v1/queues", nil); len(answer["items"].([]any)) != 1 {
		t.Errorf("queues: %v", answer)
	}
	if err := c.SubscribeTo(t.Context(), 1, "$queue/.history"); err == nil {
		t.Error("a client subscribes to the queue behind it")
	}
}

// A query for retained messages at a past time returns the values of that time. It excludes topics
// published later, and includes topics cleared later. The value of an excluded topic is unknown.
func TestRetainedAt(t *testing.T) {
	r := nodetest.StartAdmin(t, func(c *millrace.Config) { c.History.Enabled, c.History.Exclude = true, []string{"old"} })
	c, err := client.Dial(t.Context(), client.Options{URL: r.MQTT, CleanStart: true})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	retain := func(pairs ...string) time.Time {
		t.Helper()
		for i := 0; i < len(pairs); i += 2 {
			if err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte(pairs[i]), Payload: []byte(pairs[i+1]), QoS: 1, Retain: true}); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(5 * time.Millisecond)
		defer time.Sleep(5 * time.Millisecond)
		return time.Now()
	}
	first := retain("old", "0", "a", "1", "b", "2", "gone", "3")
	second := retain("a", "4", "gone", "", "new", "5")
	if status, answer := r.Do(http.MethodDelete, "/api/v1/retained?filter=b", nil); status != http.StatusOK {
		t.Fatal(status, answer)
	}
	for _, x := range []struct {
		at   time.Time
		want string
	}{{first, "a=1 b=2 gone=3 old=excluded"}, {second, "a=4 b=2 new=5 old=excluded"}, {time.Time{}, "a=4 new=5 old=0"}} {
		query := url.Values{"filter": {"#"}}
		if !x.at.IsZero() {
			query.Set("at", x.at.UTC().Format(time.RFC3339Nano))
		}
		status, answer := r.Do(http.MethodGet, "/api/v1/history/retained?"+query.Encode(), nil)
		var got []string
		for _, m := range answer["items"].([]any) {
			m := m.(map[string]any)
			got = append(got, fmt.Sprint(m["topic"], "=", cmp.Or(m["payload"], m["unknown"])))
		}
		if status != http.StatusOK || strings.Join(got, " ") != x.want {
			t.Errorf("at %v: %d %v, want %s", x.at, status, got, x.want)
		}
	}
}
