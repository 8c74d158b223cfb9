package catalog

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// applyChange applies c to the table that results from a snapshot of s, and returns the result.
func applyChange(t rapid.TB, s *Table, c Change) *Table {
	t.Helper()
	data, err := s.Snapshot(nil)
	if err == nil {
		s, err = Restore(data)
	}
	if err == nil {
		_, err = s.Apply(c.Encode())
	}
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func setFactor(s *Table, factor int) Change {
	return Change{Apply: &ApplyConfiguration{Previous: s.Configuration.Current().Number, ReplicationFactor: factor, Version: &ConfigVersion{Number: s.Configuration.Current().Number + 1}}}
}

func TestReplicationFactorApplies(t *testing.T) {
	s := Empty()
	for i := range 7 {
		s = applyChange(t, s, Change{Join: &JoinNode{Folder: fmt.Sprint(i), Supports: s.Level}})
	}
	explicit, strict := DefaultSettings(), DefaultSettings()
	explicit.ReplicationFactor, strict.MinISR = 2, 4
	for name, q := range map[string]QueueSettings{"default": DefaultSettings(), "explicit": explicit, "strict": strict} {
		s = applyChange(t, s, Change{Create: &CreateQueue{Name: name, Settings: q}})
	}
	for _, step := range []struct {
		factor int
		want   []int // catalog voters, then the replicas of the three queues and of a session shard
	}{
		{5, []int{5, 5, 2, 5, 5}},
		{7, []int{7, 7, 2, 7, 7}},
		{5, []int{7, 5, 2, 5, 5}},
		{0, []int{7, 3, 2, 4, 3}},
	} {
		s = applyChange(t, s, setFactor(s, step.factor))
		got := []int{len(s.Voters)}
		for _, q := range append(slices.Clone(s.Queues), s.Sessions) {
			got = append(got, len(q.Place(0).Replicas()))
		}
		if !slices.Equal(got, step.want) {
			t.Errorf("factor %d: got %v, want %v", step.factor, got, step.want)
		}
	}
}

// After any change, no Raft group could be spread more evenly over the zones by moving a voter.
func TestReplicasAreSpreadOverZones(t *testing.T) {
	tier.CheckProperty(t, func(t *rapid.T) {
		s := Empty()
		for step := range rapid.IntRange(3, 20).Draw(t, "steps") {
			settings := NodeSettings{Zone: rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "zone")}
			changes := []Change{{Join: &JoinNode{Folder: fmt.Sprint(step), Supports: s.Level, Settings: settings}}}
			if len(s.Nodes) > 3 {
				node := rapid.SampledFrom(s.Nodes).Draw(t, "node").Number
				changes = append(changes, changes[0], setFactor(s, rapid.SampledFrom([]int{0, 5}).Draw(t, "factor")),
					Change{Configure: &ConfigureNode{Node: node, Settings: settings}},
					Change{Leave: &LeaveNode{Node: node, Done: true}}, Change{Create: &CreateQueue{Name: fmt.Sprint(step), Settings: DefaultSettings()}})
			}
			s = applyChange(t, s, rapid.SampledFrom(changes).Draw(t, "change"))
			checkSpread(t, s, slices.DeleteFunc(s.Members(), func(r Replica) bool { return r.Learner }))
			for _, q := range append(slices.Clone(s.Queues), s.Sessions) {
				for i := range q.Groups {
					checkSpread(t, s, q.Place(i).Replicas())
				}
			}
		}
	})
}

func checkSpread(t rapid.TB, s *Table, voters []Replica) {
	perZone, used, limit := map[string]int{}, map[uint64]bool{}, 0
	for _, r := range voters {
		zone := s.NodeSettings[r.Node].Zone
		perZone[zone]++
		used[r.Node], limit = true, max(limit, perZone[zone])
	}
	for node, settings := range s.NodeSettings {
		if len(used) < len(voters) || !used[node] && perZone[settings.Zone] < limit-1 {
			t.Fatalf("voters %v with nodes %v", voters, s.NodeSettings)
		}
	}
}
