package cluster

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// A restarted node regains its leaderships after it has caught up, without affecting publishers or
// consumers.
func TestLeadershipsReturn(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=6", "queues.defaults.replication_factor=3")
	l := startLoad(c, "orders", 6)
	l.more(300)
	c.led("n1", "n2", "n3")
	c.kill(0)
	l.more(100)
	c.up(0)
	before := l.failures()
	c.led("n1", "n2", "n3")
	l.more(100)
	if n := l.failures() - before; n > 0 {
		t.Errorf("%d publishes failed while leaderships returned", n)
	}
	l.end()
	l.consume(within(t), "all")
}

// led waits until the named nodes lead all partitions, evenly distributed.
func (no *nodes) led(names ...string) {
	no.t.Helper()
	began := time.Now()
	ctx := within(no.t)
	for i := 0; ; i++ {
		var s adminapi.Cluster
		err := get(ctx, "http://"+no.admin[i%len(no.admin)]+"/api/v1/cluster", &s)
		leads, all := map[string]int{}, 0
		for _, n := range s.Nodes {
			leads[n.Name] = n.Leads
			all += n.Leads
		}
		even, left := err == nil && all > 0, all
		for _, name := range names {
			even = even && leads[name] >= all/len(names)
			left -= leads[name]
		}
		if even && left == 0 {
			no.t.Logf("%v lead all after %v", names, time.Since(began).Round(time.Millisecond))
			return
		}
		if ctx.Err() != nil {
			no.t.Fatalf("%v do not lead all evenly: %v, %+v", names, err, s.Nodes)
		}
		time.Sleep(20 * time.Millisecond)
	}
}
