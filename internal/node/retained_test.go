package node_test

import (
	"fmt"
	"net/url"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
)

// The tree of retained messages can be browsed level by level, and messages can be listed and
// cleared by filter.
func TestRetainedOverTheAdminAPI(t *testing.T) {
	r := adminNode(t, nil)
	c := r.dial("c")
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
		if got := len(r.items("/api/v1/retained" + query)); got != want {
			t.Errorf("%s: %d items, want %d", query, got, want)
		}
	}
	r.want(200, "GET", "/api/v1/retained/message?topic=home/07/lamp", nil, "payload=on", "qos=1", "topic=home/07/lamp")
	r.want(200, "DELETE", "/api/v1/retained?filter="+url.QueryEscape("home/+/lamp"), nil, "cleared=25", "left=false")
	r.want(404, "GET", "/api/v1/retained/message?topic=home/07/lamp", nil, "code=not_found")
	r.want(200, "GET", "/api/v1/retained/message?topic=/x/7", nil)
	for _, bad := range []string{"?under=home", "?after=x", "/messages", "/messages?filter=a%23", "/messages?filter=a&after=x", "/message"} {
		r.want(400, "GET", "/api/v1/retained"+bad, nil, "code=invalid")
	}
}
