package catalog

import "slices"

// DefaultReplicationFactor is the replication factor of a cluster in which no node sets one.
const DefaultReplicationFactor = 3

// NodeSettings holds the part of a node's configuration that affects replica placement.
type NodeSettings struct {
	// Zone is the node's failure domain. If it is empty, the node shares a zone with no other node.
	Zone string `json:"zone,omitempty"`
	// ReplicationFactor is the replication factor that this node's configuration requests for the
	// cluster; 0 means the default. Table.ReplicationFactor combines the values of all nodes.
	ReplicationFactor int `json:"replication_factor,omitempty"`
	// NoSessionShards is true if sessions.durable is off, so that the node opens no session shard.
	NoSessionShards bool `json:"no_session_shards,omitempty"`
}

// ConfigureNode is the change that replaces the settings of a node, and moves replicas accordingly.
type ConfigureNode struct {
	Node     uint64       `json:"node"`
	Settings NodeSettings `json:"settings"`
}

func (t *Table) configureNode(c *ConfigureNode) (uint64, error) {
	if !slices.ContainsFunc(t.Nodes, func(n Node) bool { return n.Number == c.Node }) {
		return 0, ErrNoNode
	}
	zone, factor := t.NodeSettings[c.Node].Zone, t.ReplicationFactor()
	t.storeNodeSettings(c.Node, c.Settings)
	if zone != c.Settings.Zone || factor != t.ReplicationFactor() {
		t.assignVoters()
		t.adjustReplicas(0)
		t.rebalance()
	}
	return c.Node, nil
}

func (t *Table) storeNodeSettings(node uint64, s NodeSettings) {
	switch {
	case s == NodeSettings{}:
		delete(t.NodeSettings, node)
	case t.NodeSettings == nil:
		t.NodeSettings = map[uint64]NodeSettings{node: s}
	default:
		t.NodeSettings[node] = s
	}
}

// ReplicationFactor returns the cluster's replication factor, which is the highest value that any
// node requests. Using the highest value has two effects. The factor changes only once while a new
// configuration is rolled out node by node. And a node with an outdated configuration cannot cause
// replicas to be deleted.
func (t *Table) ReplicationFactor() int {
	factor := DefaultReplicationFactor
	for _, s := range t.NodeSettings {
		factor = max(factor, s.ReplicationFactor)
	}
	return factor
}

// HasSessionShards reports whether any node stores durable sessions.
func (t *Table) HasSessionShards() bool {
	return slices.ContainsFunc(t.Nodes, func(n Node) bool { return !t.NodeSettings[n.Number].NoSessionShards })
}

// countZoneReplicas returns how many replicas in list are in the same zone as the given node. A
// replica on that node itself is not counted.
func (t *Table) countZoneReplicas(list []Replica, node uint64) (n int) {
	zone := t.NodeSettings[node].Zone
	if zone == "" {
		return 0
	}
	for _, r := range list {
		if r.Node != node && t.NodeSettings[r.Node].Zone == zone {
			n++
		}
	}
	return n
}
