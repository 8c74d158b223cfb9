package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/mqtt"
)

// awaitHistory waits until a node's history returns the wanted payloads, oldest first, and its
// topic tree has the last one.
func (no *nodes) awaitHistory(ctx context.Context, node int, want string) {
	no.t.Helper()
	var last string // the most recent result that the deadline did not cut short
	for {
		var page adminapi.Page[adminapi.PastMessage]
		err := get(ctx, "http://"+no.admin[node]+"/api/v1/history/messages?filter=past/%23", &page)
		var got []string
		for _, m := range page.Items {
			got = append(got, *m.Payload)
		}
		var tree adminapi.TopicTree
		if err == nil && strings.Join(got, " ") == want {
			err = get(ctx, "http://"+no.admin[node]+"/api/v1/history/topics?under=past/", &tree)
		}
		if len(tree.Items) == 1 && tree.Items[0].Message != nil && *tree.Items[0].Message.Payload == got[len(got)-1] {
			return
		}
		if ctx.Err() != nil {
			no.t.Fatalf("the history of node %d never returned %q: %v; last result: %s", node, want, err, last)
		}
		items, _ := json.Marshal(page.Items)
		last = fmt.Sprintf("messages %s, tree %+v, error %v", items, tree, err)
		time.Sleep(50 * time.Millisecond)
	}
}

// Every node can query the history of messages published on any node, even after the node that
// stored them dies.
func TestHistoryIsAvailableOnAllNodes(t *testing.T) {
	c := start(t, 3, "history.enabled=true")
	ctx := within(t)
	for i := range c.all() {
		client, err := c.dial(ctx, i)
		if err != nil {
			t.Fatal(err)
		}
		if err := client.Publish(ctx, &mqtt.Publish{Topic: []byte("past/a"), Payload: fmt.Append(nil, i), QoS: 1}); err != nil {
			t.Fatal(err)
		}
		_ = client.Close()
		time.Sleep(10 * time.Millisecond) // longer than the clock skew between the nodes
	}
	for i := range c.all() {
		c.awaitHistory(ctx, i, "0 1 2")
	}
	c.kill(0)
	c.awaitHistory(within(t), 1, "0 1 2")
	c.awaitHistory(within(t), 2, "0 1 2")
}
