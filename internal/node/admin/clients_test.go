package admin_test

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// items returns the items from all pages of a list.
func items(r *nodetest.Admin, path string) (all []map[string]any) {
	r.T.Helper()
	sep := "?"
	if strings.Contains(path, "?") {
		sep = "&"
	}
	for at := ""; ; {
		page := r.Want(200, "GET", path+at, nil)
		for _, i := range page["items"].([]any) {
			all = append(all, i.(map[string]any))
		}
		next, more := page["next"].(string)
		if !more {
			return all
		}
		at = sep + "after=" + url.QueryEscape(next)
	}
}

// dial connects a client with a session expiry interval of one minute.
func dial(r *nodetest.Admin, id string) *client.Client {
	r.T.Helper()
	o := client.Options{URL: "mqtt://" + r.MQTT, ClientID: id, KeepAlive: time.Minute}
	o.Properties.SessionExpiry, o.Properties.Has = 60, o.Properties.Has.With(mqtt.PropSessionExpiry)
	c, err := client.Dial(r.T.Context(), o)
	if err != nil {
		r.T.Fatal(err)
	}
	r.T.Cleanup(func() { c.Close() })
	return c
}

// An operator can search for clients, inspect their state and refusals, disconnect them and delete
// their sessions.
func TestClientsOverTheAdminAPI(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	const odd = "a/b?#ü"
	for i := range 30 {
		dial(r, fmt.Sprint("c", i))
	}
	c, path := dial(r, odd), "/api/v1/clients/"+url.PathEscape(odd)
	if err := c.SubscribeTo(t.Context(), 1, "rooms/+/lamp", "$share/g/rooms/#"); err != nil {
		t.Fatal(err)
	}
	if err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte("$SYS/x"), QoS: 1}); err == nil {
		t.Fatal("published below $SYS")
	}
	for query, want := range map[string]int{
		"clients?limit=7": 31, "clients?id=c1": 11, "clients?topic=rooms/1/lamp": 1, "clients?address=127.0.0.0/8&connected=true": 31,
		"clients?address=10.0.0.1": 0, "clients?connected=false": 0, "sessions": 31, "subscriptions": 2, "subscriptions?limit=1": 2,
		"subscriptions?client=" + url.QueryEscape(odd): 2, "subscriptions?topic=rooms/1/x": 1, "refusals?client=c1": 0, "refusals": 1,
	} {
		if got := len(items(r, "/api/v1/"+query)); got != want {
			t.Errorf("%s: %d items, want %d", query, got, want)
		}
	}
	out := r.Want(200, "GET", path, nil, "id="+odd, "connected=true", "listener=tcp", "protocol=5.0", "keep_alive=60", "session_expiry=60", "subscriptions=2")
	if f := out["refusals"].([]any); len(f) != 1 || f[0].(map[string]any)["about"] != "$SYS/x" {
		t.Errorf("refusals: %v", f)
	}
	if f := fmt.Sprint(out["filters"]); !strings.Contains(f, "group:g") {
		t.Errorf("filters: %s", f)
	}
	r.Want(204, "DELETE", path, nil)
	if <-c.Done(); !strings.Contains(fmt.Sprint(c.Err()), "Administrative") {
		t.Errorf("the client was told: %v", c.Err())
	}
	r.Want(404, "DELETE", path, nil, "code=not_found")
	dial(r, "c1").Publish(t.Context(), &mqtt.Publish{Topic: []byte("rooms/1/lamp"), QoS: 1, Payload: []byte("on")})
	out = r.Want(200, "GET", path, nil, "connected=false", "waiting=1")
	if groups := r.Want(200, "GET", "/api/v1/shared-groups", nil); !strings.Contains(fmt.Sprint(groups), "depth:1") {
		t.Errorf("the backlog of its group: %v", groups)
	}
	if m := out["messages"].([]any); len(m) != 1 || m[0].(map[string]any)["topic"] != "rooms/1/lamp" || out["ends"] == nil {
		t.Errorf("a client that is away: %v", out)
	}
	r.Want(204, "DELETE", strings.Replace(path, "clients", "sessions", 1), nil)
	r.Want(404, "GET", path, nil, "code=not_found")
	for _, invalid := range []string{"clients?address=here", "subscriptions?after=x", "clients?connected=yes", "refusals?address=10.0.0.0/8"} {
		r.Want(400, "GET", "/api/v1/"+invalid, nil, "code=invalid")
	}
}
