package cluster

import (
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// A consumer group expires when it has had no subscriber on any node for long enough. The metrics
// of each node report the cluster-wide state.
func TestGroupsExpire(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.group_expiry=2s", "queues.defaults.partitions=3")
	ctx := within(t)
	for i, group := range []string{"there", "ghost"} {
		conn, err := c.dial(ctx, i+1)
		if err == nil {
			err = conn.SubscribeTo(ctx, 1, "$share/"+group+"/$queue/orders")
		}
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if group == "ghost" {
			_ = conn.Close()
		}
	}
	for {
		var page adminapi.Page[adminapi.Group]
		err := get(ctx, "http://"+c.admin[0]+"/api/v1/queues/orders/groups", &page)
		has := func(name string) bool {
			return slices.ContainsFunc(page.Items, func(g adminapi.Group) bool { return g.Name == name })
		}
		if err == nil && len(page.Items) > 0 && !has("ghost") {
			if !has("there") {
				t.Error("a group with a member has ended")
			}
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("groups: %+v, %v", page.Items, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
	c.kill(2)
	for _, want := range []string{
		"millrace_cluster_nodes{state=\"down\"} 1", "millrace_cluster_nodes{state=\"up\"} 2", "millrace_cluster_bytes_total{direction=\"sent\",node=", "millrace_cluster_round_trip_seconds{node=",
		"millrace_cluster_clock_skew_seconds{node=", "millrace_cluster_replica_lag_entries{node=", "millrace_cluster_replicas_out_of_sync{node=", "millrace_cluster_partitions_without_leader 0",
	} {
		for !strings.Contains(scrape(t, c.admin[0])+scrape(t, c.admin[1]), want) {
			if ctx.Err() != nil {
				t.Fatalf("there is no %s in\n%s", want, scrape(t, c.admin[0]))
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
}

func scrape(t *testing.T, address string) string {
	t.Helper()
	answer, err := http.Get("http://" + address + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
