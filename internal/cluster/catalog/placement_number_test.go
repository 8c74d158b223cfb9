package catalog

import (
	"slices"
	"testing"
)

// Two nodes stay, while a third is replaced until the numbers have passed 256.
func TestNodeNumbersDifferInTheirLowByte(t *testing.T) {
	table := Table{NextNode: 255, Nodes: []Node{{Number: 1, Folder: "a"}, {Number: 2, Folder: "b"}}}
	got := []uint64{table.join(&JoinNode{Folder: "c"}), table.join(&JoinNode{Folder: "d"}), table.join(&JoinNode{Folder: "a"})}
	if want := []uint64{255, 259, 1}; !slices.Equal(got, want) {
		t.Errorf("the nodes get the numbers %v, want %v", got, want)
	}
}
