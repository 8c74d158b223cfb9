package admin

import (
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/broker/routing"
)

// The comparison lists the nodes that lack the newest message or still have a cleared one.
func TestRetainedDifferencesAreNamed(t *testing.T) {
	kept := func(list ...routing.RetainedVersion) *retainedRPCResponse { return &retainedRPCResponse{Kept: list} }
	got := map[string][]uint64{}
	for topic, of := range retainedDifferences(map[uint64]*retainedRPCResponse{
		1: kept(routing.RetainedVersion{Topic: "same", Version: 5, Sum: 1}, routing.RetainedVersion{Topic: "changed", Version: 9, Sum: 2}, routing.RetainedVersion{Topic: "cleared", Version: 9}),
		2: kept(routing.RetainedVersion{Topic: "same", Version: 6, Sum: 1}, routing.RetainedVersion{Topic: "changed", Version: 7, Sum: 1}, routing.RetainedVersion{Topic: "cleared", Version: 7, Sum: 3}),
		3: kept(routing.RetainedVersion{Topic: "same", Version: 5, Sum: 1}, routing.RetainedVersion{Topic: "equal", Version: 1}),
	}) {
		got[topic] = describeDifference(topic, of).Nodes
	}
	if want := "map[changed:[2 3] cleared:[2]]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}
