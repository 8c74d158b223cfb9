package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/mqtt"
)

// remembers waits until a node tells of payloads, the oldest first, and has the last in its tree.
func (c *nodes) remembers(ctx context.Context, node int, want string) {
	c.t.Helper()
	for {
		var page admin.Page[admin.PastMessage]
		err := get(ctx, "http://"+c.admin[node]+"/api/v1/history/messages?filter=past/%23", &page)
		var got []string
		for _, m := range page.Items {
			got = append(got, *m.Payload)
		}
		var tree admin.TopicTree
		if err == nil && strings.Join(got, " ") == want {
			err = get(ctx, "http://"+c.admin[node]+"/api/v1/history/topics?under=past/", &tree)
		}
		if len(tree.Items) == 1 && tree.Items[0].Message != nil && *tree.Items[0].Message.Payload == got[len(got)-1] {
			return
		}
		if ctx.Err() != nil {
			c.t.Fatalf("node %d remembers %q, want %q; its tree is %+v: %v", node, got, want, tree, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// What was published on any node is known on each, also when the one that kept it is dead.
func TestThePastOfAllNodes(t *testing.T) {
	if testing.Short() {
		t.Skip("runs nodes in processes of their own")
	}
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
		time.Sleep(10 * time.Millisecond) // the clocks of the nodes differ by less
	}
	for i := range c.all() {
		c.remembers(ctx, i, "0 1 2")
	}
	c.kill(0)
	c.remembers(within(t), 1, "0 1 2")
	c.remembers(within(t), 2, "0 1 2")
}
