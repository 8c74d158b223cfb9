package cluster

import (
	"context"
	"fmt"
	"net/http"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// A permanently lost node is replaced under load, and the cluster then survives the loss of another
// node.
func TestReplace(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=3")
	l := startLoad(c, "orders", 6)
	l.more(300)
	// Wait for replication. Until then, some logs have their only replica on the node that founded
	// the cluster and would be lost with it.
	c.moved(0)
	c.kill(2)
	fresh := freeAddresses(t, 2)
	c.admin[2] = fresh[1]
	c.list[2] = process.New(t, "", "cluster.address="+fresh[0], "cluster.join="+c.join, "node.name=n4", "admin.address="+fresh[1], "queues.defaults.partitions=3")
	c.up(2)
	l.more(100)
	c.remove(0, "n3")
	l.more(100)
	c.settle("orders", 3)
	c.kill(0)
	l.more(100)
	c.up(0)
	l.end()
	l.consume(within(t), "all")
}

// remove removes the named node from the cluster through node by.
func (no *nodes) remove(by int, name string) {
	no.t.Helper()
	ctx := within(no.t)
	url := "http://" + no.admin[by] + "/api/v1/cluster"
	var s adminapi.Cluster
	if err := get(ctx, url, &s); err != nil {
		no.t.Fatal(err)
	}
	for _, n := range s.Nodes {
		if n.Name == name {
			if err := remove(ctx, fmt.Sprint(url, "/nodes/", n.Number)); err != nil {
				no.t.Fatal(err)
			}
			return
		}
	}
	no.t.Fatalf("there is no node %s: %+v", name, s)
}

func remove(ctx context.Context, url string) error {
	status, answer, err := request(ctx, http.MethodDelete, url, "")
	if err == nil && status != http.StatusNoContent {
		err = fmt.Errorf("%d: %s", status, answer)
	}
	return err
}
