package cluster

import (
	"testing"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// An acknowledged message survives when any one node is killed. It is identical in the log of every
// node, and can be consumed through any of them.
func TestAcknowledgedMessagesSurviveKill(t *testing.T) {
	c := start(t, 3, "queues.defaults.partitions=3")
	l := startLoad(c, "orders", 6)
	l.more(300)
	for round := range tier.Choose(3, 6) {
		i := round % len(c.list)
		c.kill(i)
		l.more(300) // the remaining nodes keep serving
		c.up(i)
		l.more(300)
	}
	t.Logf("%d messages, in %d entries", l.end(), c.equal("orders"))
	l.consume(within(t), "all")
}

// Acknowledged messages survive when all nodes are killed at once. A declared queue gets all of its
// replicas even though the first node starts alone.
func TestMessagesSurviveKillOfAllNodes(t *testing.T) {
	c := start(t, 3, "queues.declared.orders.partitions=3", "queues.declared.orders.replication_factor=3", "queues.declared.orders.min_isr=2")
	c.settle("orders", 3)
	l := startLoad(c, "orders", 6)
	l.more(1000)
	c.kill(c.all()...)
	c.up(c.all()...)
	l.more(100)
	l.end()
	c.equal("orders")
	l.consume(within(t), "all")
}

// If two of three nodes fail, the return of either one restores the cluster, with every
// acknowledged message.
func TestOneOfTwoFailedNodesReturns(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.declared.orders.partitions=3")
	c.settle("orders", 3)
	l := startLoad(c, "orders", 3)
	for survivor := range 3 {
		l.more(100)
		first, second := (survivor+1)%3, (survivor+2)%3
		c.kill(first, second)
		c.up(first)
		l.more(100)
		c.up(second)
		c.settle("orders", 3)
	}
	l.end()
	c.equal("orders")
	l.consume(within(t), "all")
}

// After all three nodes are killed at once, any two can restore the cluster. In particular, a node
// that leads the catalog before it has read it must not remove the other node's vote.
func TestMajorityRestartsWithoutThirdNode(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.declared.orders.partitions=3", "queues.declared.orders.replication_factor=3", "queues.declared.orders.min_isr=2")
	c.settle("orders", 3)
	l := startLoad(c, "orders", 3)
	for away := range 3 {
		l.more(100)
		c.kill(c.all()...)
		c.up((away+1)%3, (away+2)%3)
		l.more(100)
		c.up(away)
	}
	l.end()
	c.equal("orders")
	l.consume(within(t), "all")
}
