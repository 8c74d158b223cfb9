package adminapi

import (
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
)

// Cluster describes the cluster as seen by the responding node.
type Cluster struct {
	ID string `json:"id"`
	// Node is the number of the responding node.
	Node uint64 `json:"node"`
	// Leaderless is the number of partitions with no known leader. Publishes to these partitions
	// block.
	Leaderless int              `json:"leaderless"`
	Nodes      []ClusterNode    `json:"nodes"`
	Standbys   []ClusterStandby `json:"standbys,omitempty"`
	// FeatureLevel is the feature level of the cluster. It rises when all nodes support a higher
	// level.
	FeatureLevel      int                      `json:"feature_level"`
	ReplicationFactor int                      `json:"replication_factor" doc:"Replication factor in effect: the highest cluster.replication_factor of any node."`
	WithoutQuorum     int                      `json:"groups_without_quorum" doc:"Number of Raft groups that have had no leader or no quorum for about three seconds."`
	Tolerance         *replicas.FaultTolerance `json:"fault_tolerance,omitempty" doc:"Additional failures that the cluster can tolerate in its current state. Computed only if the request sets the 'fault_tolerance' parameter."`
	ToleranceError    string                   `json:"fault_tolerance_error,omitempty" doc:"Reason why the 'fault_tolerance' field could not be computed."`
	Moves             replicas.PendingMoves    `json:"pending_moves,omitzero" doc:"Moves that have not finished. Computed together with the 'fault_tolerance' field."`
}

// ClusterNode is a node of a cluster.
type ClusterNode struct {
	Number  uint64 `json:"number"`
	Name    string `json:"name"`
	Address string `json:"address"`
	Zone    string `json:"zone,omitempty"`
	// Up reports whether the responding node has a link to the node described here.
	Up bool `json:"up"`
	// Replicas is the number of partition replicas on the node, and Leads is the number of
	// partitions that the node leads.
	Replicas int `json:"replicas"`
	Leads    int `json:"leads"`
	// Drained reports whether the node is excluded from leadership.
	Drained bool `json:"drained,omitempty"`
	// DiskLow reports whether the node's free disk space is below storage.min_free. Lagging reports
	// whether the node's replicas have fallen behind their leaders.
	DiskLow bool `json:"disk_low,omitempty"`
	Lagging bool `json:"lagging,omitempty"`
	// DiskSlow reports whether the node avoids leading partitions because its disk is very slow.
	DiskSlow   bool `json:"disk_slow,omitempty"`
	NotServing bool `json:"not_serving,omitempty" doc:"Whether the node is starting or stopping, and is therefore handed no sessions."`
	// OutOfSync is the number of the node's replicas that are out of sync, and Lag is the lag of
	// the slowest one in milliseconds. Both cover only partitions that the responding node leads.
	OutOfSync int   `json:"out_of_sync"`
	Lag       int64 `json:"lag_ms"`
	// RoundTrip is the round-trip time to the node in milliseconds. It is 0 for the responding
	// node.
	RoundTrip float64 `json:"round_trip_ms"`
	// LinkSlow reports whether the round trip to the node exceeds cluster.failure_timeout.
	LinkSlow bool `json:"link_slow,omitempty"`
	// SupportedLevel is the highest feature level that the node is known to support.
	SupportedLevel int `json:"supported_feature_level"`
}

// RepairRequest is the body of a quorum repair request.
type RepairRequest struct {
	Nodes []uint64 `json:"nodes,omitempty" doc:"Numbers of the nodes that are lost permanently."`
	Apply bool     `json:"apply,omitempty" doc:"Carry out the repair. By default, nothing is changed."`
}

// RepairResult is the plan or the result of a quorum repair.
type RepairResult struct {
	Applied bool                   `json:"applied" doc:"Whether the repair was carried out."`
	Groups  []replicas.GroupRepair `json:"groups" doc:"Raft groups that the repair rebuilt, or would rebuild if 'apply' were set."`
}

// MaxComparedBuckets limits how many buckets of retained messages are compared topic by topic.
// Topics are divided into buckets, and only the buckets that differ between nodes need this
// comparison.
const MaxComparedBuckets = 16

// RetainedCheck is the result of comparing retained messages across nodes.
type RetainedCheck struct {
	// Topics are divided into 256 buckets. DifferingBuckets is the number of buckets whose retained
	// messages differ between nodes. Differ lists the differing topics from at most
	// MaxComparedBuckets of those buckets.
	DifferingBuckets int                  `json:"parts"`
	Differ           []RetainedDifference `json:"differ"`
	Problems         []string             `json:"problems" doc:"Error messages for the nodes whose retained messages could not be compared."`
}

// RetainedDifference is a topic whose retained message differs between nodes.
type RetainedDifference struct {
	Topic string   `json:"topic"`
	Nodes []uint64 `json:"nodes" doc:"Numbers of the nodes that do not have the newest retained message for this topic."`
}

// ClusterStandby describes a standby as seen by the responding node.
type ClusterStandby struct {
	Name string `json:"name"`
	Up   bool   `json:"up" doc:"Whether the standby has contacted the responding node in the last ten seconds."`
	// Lag is nil while the responding node knows no recovery point.
	Lag      *float64 `json:"lag_seconds,omitempty" doc:"Age of the recovery point, before which the standby has everything that was acknowledged. Omitted while the responding node knows none."`
	DiskFull bool     `json:"disk_full,omitempty"`
	// SupportedLevel is the highest feature level that the standby's version supports.
	SupportedLevel int `json:"supported_feature_level"`
}
