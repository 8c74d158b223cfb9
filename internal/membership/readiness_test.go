package membership

import (
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/catalog"
)

// A node waits for links with nodes that live, and for no dead one.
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
		{among(1, 2, 3), among(1, 2), ""}, // it is back, and they have yet to agree on that
	} {
		if got := unlinked(nodes, c.up, c.lives); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("it waits for %q, want %q", got, c.want)
		}
	}
}
