package routing

import (
	"fmt"
	"slices"
	"testing"
)

// A node that has missed one change of a large bucket receives only a few topics.
func TestOnlyDifferingSlicesAreSent(t *testing.T) {
	var here, there, empty retainedVersionBucket
	for i := range 5000 {
		topic := fmt.Append(nil, "status/", i)
		here.setVersion(hashOf(topic), topic, 2, false)
		there.setVersion(hashOf(topic), topic, 2, false)
	}
	changed := []byte("status/7")
	here.setVersion(hashOf(changed), changed, 3, true)
	if got := here.listDiffering(there.encodeSliceDigests()); !slices.Contains(got, string(changed)) || len(got) > 3*topicsPerSlice {
		t.Errorf("sent %v", got)
	}
	if got := here.listDiffering(empty.encodeSliceDigests()); len(got) != 5000 {
		t.Errorf("a new node gets %d topics, want all", len(got))
	}
}
