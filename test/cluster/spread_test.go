package cluster

import "testing"

// A queue with fewer replicas than nodes can be used through every node, including nodes without a
// replica.
func TestFewerReplicasThanNodes(t *testing.T) {
	c := start(t, 3, "queues.defaults.partitions=3", "queues.defaults.replication_factor=1")
	l := startLoad(c, "orders", 6)
	l.more(300)
	l.end()
	c.settle("orders", 1)
	l.consume(within(t), "all")
}
