package cluster

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// awaitTolerance waits until the first node reports the given fault tolerance, with or without Raft
// groups that lack a quorum.
func (no *nodes) awaitTolerance(nodes, zones int, available bool) {
	no.t.Helper()
	for ctx := within(no.t); ; time.Sleep(50 * time.Millisecond) {
		var s adminapi.Cluster
		err := get(ctx, "http://"+no.admin[0]+"/api/v1/cluster?fault_tolerance=true", &s)
		if got := s.Tolerance; got != nil && got.Nodes == nodes && got.Zones == zones && available == (s.WithoutQuorum == 0) {
			return
		}
		if ctx.Err() != nil {
			no.t.Fatalf("want a tolerance of %d nodes and %d zones; got %+v, %+v, %v", nodes, zones, s.Tolerance, s, err)
		}
	}
}

// A cluster grows from one zone to three, and then changes its replication factor under load.
func TestZonesAndReplicationFactor(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 2, "queues.defaults.partitions=6", "node.zone=a")
	setFactor := func(n int) {
		c.callAPI(within(t), 0, http.MethodPost, "/api/v1/config", fmt.Sprintf(`{"set": {"cluster.replication_factor": "%d"}, "confirm": true}`, n))
		c.settle("orders", n)
	}
	addNode := func(zone string) {
		c.settings[1] = "node.zone=" + zone
		c.add(1)
	}
	addNode("b")
	c.awaitTolerance(1, 0, true)
	addNode("c") // a voter of the catalog moves here from zone a
	c.awaitTolerance(1, 1, true)
	addNode("b")
	c.moved(0)

	l := startLoad(c, "orders", 3)
	l.more(100)
	setFactor(5)
	c.awaitTolerance(2, 1, true)
	c.kill(1, 3)
	l.more(100)
	c.awaitTolerance(0, 0, true)
	c.up(1, 3)
	setFactor(3)
	c.awaitTolerance(1, 1, true)
	l.more(100)
	l.end()
	l.consume(within(t), "all")

	c.kill(1, 3)
	c.awaitTolerance(0, 0, false)
	for ctx := within(t); ; time.Sleep(100 * time.Millisecond) {
		_, body, err := request(ctx, http.MethodGet, "http://"+c.admin[0]+"/api/v1/overview", "")
		if err != nil {
			t.Fatalf("waiting for the alarm no_quorum: %v", err)
		}
		if strings.Contains(string(body), "no_quorum") {
			break
		}
	}
}
