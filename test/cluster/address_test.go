package cluster

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// Nodes restart with new addresses: first the node that dials no peer, then two nodes that swap
// addresses, then all nodes at once. Each rejoins the cluster with its data.
func TestNodesRejoinWithNewAddresses(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=3")
	l := startLoad(c, "orders", 6)
	l.more(300)
	addresses := strings.Split(c.join, ",")
	restart := func(which ...int) {
		t.Helper()
		c.kill(which...)
		for _, i := range which {
			c.list[i].Set("cluster.address=" + addresses[i])
			c.list[i].Set("cluster.join=" + strings.Join(addresses, ","))
		}
		c.up(which...)
		l.more(300)
	}
	for i := range addresses {
		addresses[i] = freeAddresses(t, 1)[0]
		restart(i)
	}
	for i := range addresses {
		j := (i + 1) % len(addresses)
		addresses[i], addresses[j] = addresses[j], addresses[i]
		restart(i, j)
	}
	copy(addresses, freeAddresses(t, len(addresses)))
	restart(c.all()...)
	l.end()
	l.consume(within(t), "all")
}
