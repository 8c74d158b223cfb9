package membership

import (
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
)

// Readiness waits for links to live nodes, but not to dead ones.
func TestWaitsForLinks(t *testing.T) {
	nodes := []catalog.Node{{Number: 1, Name: "a"}, {Number: 2, Name: "b"}, {Number: 3, Name: "c"}}
	among := func(list ...uint64) func(uint64) bool {
		return func(node uint64) bool { return slices.Contains(list, node) }
	}
	for _, c := range []struct {
		up, lives func(uint64) bool
		want      string
	}{
		{among(1, 2, 3), among(1, 2, 3), ""},
		{among(1, 2), among(1, 2, 3), "node c"},
		{among(1, 2), among(1, 2), ""},
		// Node 3 is linked again, but the cluster has not yet marked it alive.
		{among(1, 2, 3), among(1, 2), ""},
	} {
		if got := missingLink(nodes, c.up, c.lives); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("it waits for %q, want %q", got, c.want)
		}
	}
}
