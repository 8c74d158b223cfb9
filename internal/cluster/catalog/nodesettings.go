package catalog

import "slices"

// DefaultReplicationFactor is the replication factor of a cluster that does not set one.
const DefaultReplicationFactor = 3

// NodeSettings holds the part of a node's configuration that affects replica placement.
type NodeSettings struct {
	// Zone is the node's failure domain. If it is empty, the node shares a zone with no other node.
	Zone string `json:"zone,omitempty"`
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
	zone := t.NodeSettings[c.Node].Zone
	t.storeNodeSettings(c.Node, c.Settings)
	if zone != c.Settings.Zone {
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

// ReplicationFactor returns the cluster's replication factor.
func (t *Table) ReplicationFactor() int {
	return max(DefaultReplicationFactor, t.Configuration.ReplicationFactor)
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
