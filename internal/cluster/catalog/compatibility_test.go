package catalog

import (
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"testing"
)

// During a rolling upgrade, old and new versions apply the same changes and must compute the same
// placement. If this test fails, gate the new
// behavior by Table.Level.
func TestBaseLevelPlacementIsUnchanged(t *testing.T) {
	r, sum := rand.New(rand.NewPCG(1, 2)), crc32.NewIEEE()
	for range 40 {
		s := Empty()
		s.join(&JoinNode{Folder: "first"})
		for range 60 {
			q, name := DefaultSettings(), fmt.Sprint("q", r.IntN(8))
			q.Partitions, q.ReplicationFactor, q.MinISR = 5, r.IntN(2)*r.IntN(8), r.IntN(2)*r.IntN(6)
			node := s.Nodes[r.IntN(len(s.Nodes))].Number
			changes := []Change{
				{Join: &JoinNode{Folder: name}}, {Join: &JoinNode{Folder: name + "'"}}, {Rebalance: &Rebalance{}},
				{Create: &CreateQueue{Name: name, Settings: q}}, {Alter: &AlterQueue{Name: name, Settings: q}},
				{Leave: &LeaveNode{Node: node, Done: !s.isActiveNode(node)}}, {Drain: &DrainNode{Node: node, Undrain: r.IntN(2) == 0}},
			}
			_, err := s.Apply(changes[r.IntN(len(changes))].Encode())
			fmt.Fprint(sum, err == nil, s.Voters, s.Sessions.Placements)
			for _, q := range s.Queues {
				fmt.Fprint(sum, q.Placements)
			}
		}
	}
	if got, want := sum.Sum32(), uint32(0x0c89e9eb); got != want {
		t.Errorf("checksum of all placements is %#x, want %#x", got, want)
	}
}
