package admin_test

import (
	"fmt"
	"net/url"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// The tree of retained messages can be browsed level by level, and messages can be listed and
// cleared by filter.
func TestRetainedOverTheAdminAPI(t *testing.T) {
	r := nodetest.StartAdmin(t, nil)
	c := dial(r, "c")
	for i := range 25 {
		for _, name := range []string{fmt.Sprintf("home/%02d/lamp", i), fmt.Sprint("/x/", i)} {
			if err := c.Publish(t.Context(), &mqtt.Publish{Topic: []byte(name), Payload: []byte("on"), QoS: 1, Retain: true}); err != nil {
				t.Fatal(err)
			}
		}
	}
	for query, want := range map[string]int{
		"?under=home/": 25, "?under=home/&limit=7": 25, "?under=/": 1, "?under=/x/": 25, "?under=none/": 0,
		"/messages?filter=" + url.QueryEscape("home/#"): 25, "/messages?limit=4&filter=" + url.QueryEscape("+/+/lamp"): 25,
	} {
		if got := len(items(r, "/api/v1/retained"+query)); got != want {
			t.Errorf("%s: %d items, want %d", query, got, want)
		}
	}
	r.Want(200, "GET", "/api/v1/retained/message?topic=home/07/lamp", nil, "payload=on", "qos=1", "topic=home/07/lamp")
	r.Want(200, "DELETE", "/api/v1/retained?filter="+url.QueryEscape("home/+/lamp"), nil, "cleared=25", "left=false")
	r.Want(404, "GET", "/api/v1/retained/message?topic=home/07/lamp", nil, "code=not_found")
	r.Want(200, "GET", "/api/v1/retained/message?topic=/x/7", nil)
	for _, bad := range []string{"?under=home", "?after=x", "/messages", "/messages?filter=a%23", "/messages?filter=a&after=x", "/message"} {
		r.Want(400, "GET", "/api/v1/retained"+bad, nil, "code=invalid")
	}
}
