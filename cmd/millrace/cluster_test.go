package main

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func TestClusterStatusStatesFaultTolerance(t *testing.T) {
	for want, s := range map[string]adminapi.Cluster{
		"Node failures tolerated now: 1\n":                {ReplicationFactor: 3, Tolerance: &replicas.FaultTolerance{Nodes: 1, LimitedBy: "catalog"}},
		"Node failures tolerated now: unknown (reason)\n": {ReplicationFactor: 3, ToleranceError: "reason"},
		"now: 1 (limited by the queue jobs)\nZone failures tolerated now: 0\n": {
			ReplicationFactor: 5, Nodes: []adminapi.ClusterNode{{Zone: "a"}}, Tolerance: &replicas.FaultTolerance{Nodes: 1, LimitedBy: "jobs/0"},
		},
	} {
		var out strings.Builder
		if err := printClusterStatus(&out, &s); err != nil || !strings.HasSuffix(out.String(), want) {
			t.Errorf("got %q, %v; want it to end with %q", out.String(), err, want)
		}
	}
}

func TestRemovalWarnsOfLostTolerance(t *testing.T) {
	for _, c := range []struct {
		nodes, replicationFactor int
		want                     string
	}{{2, 3, ""}, {3, 3, "falls to 0"}, {4, 3, ""}, {5, 3, ""}, {5, 5, "falls to 1"}, {3, 1, ""}} {
		if got := describeLostTolerance(c.nodes, c.replicationFactor); !strings.HasSuffix(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%d nodes with %d replicas: got %q, want %q", c.nodes, c.replicationFactor, got, c.want)
		}
	}
}
