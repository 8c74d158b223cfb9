package main

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
)

// The results for a log that spans several pages are merged, and a difference found on an earlier
// page is preserved.
func TestClusterCheckJoinsPages(t *testing.T) {
	var r clusterCheckResult
	for _, c := range []replicas.ReplicaComparison{
		{Log: "catalog", Entries: 1, Bytes: 10},
		{Log: "orders/0", Entries: 2, Bytes: 20, More: true, Replicas: []replicas.ComparedReplica{{Node: 1}, {Node: 2, Differs: 7}}},
		{Log: "orders/0", Entries: 3, Bytes: 30, Replicas: []replicas.ComparedReplica{{Node: 1}, {Node: 2}}},
	} {
		r.add(&c)
	}
	if len(r.Logs) != 2 || r.Entries != 6 || r.Bytes != 60 || r.Logs[1].Entries != 5 || r.Logs[1].Replicas[1].Differs != 7 || r.Logs[1].Same() {
		t.Errorf("%+v", r)
	}
}
