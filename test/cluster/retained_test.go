package cluster

import (
	"fmt"
	"net/url"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/mqtt"
)

// Every node keeps the newest acknowledged retained message or deletion for a topic, regardless of
// which nodes were up at the time and the order in which they restart.
func TestNewestRetainedMessageOutlivesAllNodes(t *testing.T) {
	c := start(t, 3)
	set := func(node int, value string, topics ...string) {
		t.Helper()
		ctx := within(t)
		pub := c.client(t, ctx, node, "")
		for _, topic := range topics {
			if err := pub.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), QoS: 1, Retain: true, Payload: []byte(value)}); err != nil {
				t.Fatal(err)
			}
		}
	}
	set(0, "old", "s/changed", "s/cleared", "s/changed alone", "s/cleared alone", "s/back")
	c.kill(2)
	set(0, "new", "s/changed")
	set(1, "", "s/cleared", "s/back")
	set(1, "again", "s/back")
	c.kill(1)
	set(0, "new", "s/changed alone") // the two stopped nodes miss this change
	set(0, "", "s/cleared alone")
	c.kill(0)
	c.up(c.all()...)
	want := "map[s/back:again s/changed:new s/changed alone:new]"
	for i := range c.list {
		c.retains(i, "s/#", want)
	}
	c.kill(c.all()...)
	c.up(c.all()...)
	for i := range c.list {
		c.retains(i, "s/#", want)
	}
	var check adminapi.RetainedCheck
	if err := get(within(t), "http://"+c.admin[1]+"/api/v1/cluster/check/retained", &check); err != nil || check.DifferingBuckets+len(check.Problems) > 0 {
		t.Errorf("%+v, %v", check, err)
	}
}

// retains waits until a node's retained messages for filter equal want.
func (no *nodes) retains(node int, filter, want string) {
	no.t.Helper()
	for ctx := within(no.t); ; time.Sleep(20 * time.Millisecond) {
		got := map[string]string{}
		var page adminapi.Page[adminapi.RetainedTopic]
		api := "http://" + no.admin[node] + "/api/v1/retained/message"
		err := get(ctx, api+"s?filter="+url.QueryEscape(filter), &page)
		for _, r := range page.Items {
			var m adminapi.RetainedMessage
			if get(ctx, api+"?topic="+url.QueryEscape(r.Topic), &m) == nil && m.Payload != nil {
				got[r.Topic] = *m.Payload
			}
		}
		if fmt.Sprint(got) == want {
			return
		}
		if ctx.Err() != nil {
			no.t.Fatalf("node %d retains %v (%v), want %s", node+1, got, err, want)
		}
	}
}
