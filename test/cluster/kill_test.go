package cluster

import "testing"

// A message that was acknowledged outlives the node that acknowledged it, whichever is killed, is
// in the log of every node, the same byte by byte, and is consumed through any.
func TestKill(t *testing.T) {
	c := start(t, 3, "queues.defaults.partitions=3")
	l := startLoad(c, "orders", 6)
	l.more(300)
	for round := range 6 {
		i := round % len(c.list)
		c.kill(i)
		l.more(300) // the others go on
		c.up(i)
		l.more(300)
	}
	t.Logf("%d messages, in %d entries", l.end(), c.equal("orders"))
	l.consume(within(t), "all")
}

// What was acknowledged is there after all nodes were killed at once. A declared queue gets its
// replicas although the first node begins alone.
func TestKillAll(t *testing.T) {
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

// After all nodes were killed at once any two of them are the cluster again, without the third. One
// that led the catalog before it had read it once took the vote of the other away.
func TestTwoComeBack(t *testing.T) {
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
