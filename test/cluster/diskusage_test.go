package cluster

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// Any node reports the disk usage of all nodes, each with its replica of a queue.
func TestDiskUsageCoversAllNodes(t *testing.T) {
	const size = 20_000
	r := newAdminRig(t, 3, time.Millisecond)
	r.change("POST queues", `{"name": "orders"}`)
	r.change("POST queues/orders/messages", fmt.Sprintf(`{"payload": %q}`, strings.Repeat("x", size)))
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		usage, replicas := decodeAs[adminapi.DiskUsage](r, r.read("disk")), 0
		for _, n := range usage.Nodes {
			if n.Kinds["queue"] >= size {
				replicas++
			}
		}
		if replicas == 3 {
			break
		} else if time.Since(began) > 30*time.Second {
			t.Fatalf("got %+v, want the queue on 3 nodes", usage)
		}
	}
	if one := decodeAs[adminapi.DiskUsage](r, r.read("disk?node=n2&limit=1")); len(one.Nodes) != 1 || one.Nodes[0].Node != "n2" || len(one.Nodes[0].Items) != 1 {
		t.Errorf("got %+v, want one item of n2", one)
	}
}
