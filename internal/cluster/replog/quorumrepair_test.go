package replog

import (
	"errors"
	"fmt"
	"slices"
	"testing"
)

// planRepair returns the surviving node with the newest log, and the repair for it.
func (c *cluster) planRepair(survivors ...uint64) (source *node, r *QuorumRepair) {
	r = &QuorumRepair{Survivors: survivors}
	for _, id := range survivors {
		s, _ := c.nodes[id].host.Group(1).InspectReplica()
		if r.Term = max(r.Term, s.Term); source == nil || s.LastIndex > r.Source.LastIndex {
			source, r.Source = c.nodes[id], s
		}
	}
	return source, r
}

// The quorum is lost at each step of a membership change that removes one of the two survivors. The
// other survivor has missed a write. The source also loses power at each step of the repair.
func TestForceQuorumKeepsTheNewestLog(t *testing.T) {
	for step := range 48 {
		t.Run(fmt.Sprint(step), func(t *testing.T) {
			c := newMembers(t, uint64(step), 5, 5)
			leader := c.leader(1)
			others := slices.DeleteFunc(c.ids(), func(id uint64) bool { return id == leader.id })
			c.propose(1, []byte("first"))
			c.cut[[2]uint64{leader.id, others[0]}] = true
			c.propose(1, []byte("second"))
			if err := leader.host.Group(1).ChangeMembers(remove(others[1], others[2]), nil); err != nil {
				t.Fatal(err)
			}
			for range step / 4 {
				c.turn()
			}
			for _, id := range []uint64{leader.id, others[2], others[3]} {
				c.kill(c.nodes[id])
			}
			c.turn()
			source, repair := c.planRepair(others[:2]...)
			if err := source.host.Group(1).ForceQuorum(repair); err != nil {
				t.Fatal(err)
			}
			for range step % 4 {
				c.turn()
			}
			c.restart(source)
			for _, id := range others[:2] {
				c.nodes[id].host.NodeUp(source.id)
			}
			if _, repair = c.planRepair(others[:2]...); CountRepairs(repair.Term) == 0 {
				c.settle("a repeated repair", func() bool { return source.host.Group(1).ForceQuorum(repair) == nil })
			}
			c.settle("a leader", func() bool { return c.leader(1) == source })
			c.same(1)
			c.mustChange(add(others[0])...)
			c.propose(1, []byte("third"))
			if got := c.same(1); !slices.Equal(got, []string{"first", "second", "third"}) {
				t.Errorf("the log has %q", got)
			}
		})
	}
}

func TestForceQuorumRefusesGroupWithLeader(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	c.idle()
	for _, id := range c.ids() {
		source, repair := c.planRepair(id)
		if err := source.host.Group(1).ForceQuorum(repair); !errors.Is(err, ErrReplicaChanged) {
			t.Errorf("node %d: got %v", id, err)
		}
	}
}
