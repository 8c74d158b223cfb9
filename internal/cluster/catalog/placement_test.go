package catalog

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// show formats a partition's replicas as node numbers, with learners in brackets.
func show(list []Replica) string {
	var b strings.Builder
	for _, r := range list {
		if r.Learner {
			fmt.Fprintf(&b, "(%d)", r.Node)
		} else {
			fmt.Fprint(&b, r.Node)
		}
	}
	return b.String()
}

// As nodes join and leave, each partition gets an odd number of evenly spread replicas if there are
// enough nodes. Losing one replica never causes another to be dropped.
func TestPlacement(t *testing.T) {
	s := Empty()
	auto := DefaultSettings()
	auto.Partitions = 2
	// This queue is created before the cluster exists.
	if _, err := s.create(&CreateQueue{Name: "old", Settings: auto}); err != nil {
		t.Fatal(err)
	}
	two := auto
	two.ReplicationFactor = 2
	join := func(folder string) func() { return func() { s.join(&JoinNode{Folder: folder}) } }
	leave := func(n uint64, done bool) func() {
		return func() {
			if _, err := s.leave(&LeaveNode{Node: n, Done: done}); err != nil {
				t.Fatal(err)
			}
		}
	}
	create := func(name string, q QueueSettings) func() {
		return func() {
			if _, err := s.create(&CreateQueue{Name: name, Settings: q}); err != nil {
				t.Fatal(err)
			}
		}
	}
	// Track the node of each replica ID, to check that IDs are never reused.
	was := map[[2]uint64]uint64{}
	drain := func(n uint64, end bool) func() {
		return func() {
			if _, err := s.drain(&DrainNode{Node: n, Undrain: end}); err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, step := range []struct {
		what string
		do   func()
		want string // the catalog's replicas, then each partition as REPLICAS>PREFERRED_LEADER
	}{
		{"the first node", join("a"), "1: 1>1 1>1"},
		{"a second one", join("b"), "1(2): 1>1 1>1"},
		{"a queue with two replicas", create("two", two), "1(2): 1>1 1>1 21>2 21>1"},
		{"a third node", join("c"), "123: 132>3 132>1 31>3 21>2"},
		{"the same again", join("c"), "123: 132>3 132>1 31>3 21>2"},
		{"a fourth one", join("d"), "123(4): 432>4 432>3 31>1 21>2"},
		{"a queue with three", create("wide", auto), "123(4): 432>4 432>3 31>1 21>2 241>1 314>3"},
		{"the second leaves", leave(2, false), "1(2)34: 431>4 431>3 31>1 13>3 413>1 314>4"},
		{"and has left", leave(2, true), "134: 431>4 431>3 31>1 13>3 413>1 314>4"},
		{"the third has too", func() { leave(3, false)(); leave(3, true)() }, "14: 41>4 41>1 14>1 14>4 41>1 14>4"},
		{"another one", join("e"), "145: 415>5 415>1 54>5 14>4 415>1 145>4"},
		{"it is drained", drain(5, false), "145: 415>4 415>1 54>4 14>4 415>1 145>4"},
		{"a queue meanwhile", create("late", auto), "145: 415>4 415>1 54>4 14>4 415>1 145>4 415>1 154>4"},
		{"and back", drain(5, true), "145: 415>5 415>1 54>5 14>4 415>1 145>4 415>5 154>1"},
		{"it leads one more", func() {
			if _, err := s.transfer(&TransferLeader{Queue: "old", Partition: 1, Node: 5}); err != nil {
				t.Fatal(err)
			}
		}, "145: 415>5 415>5 54>5 14>4 415>1 145>4 415>5 154>1"},
		{"one in place of the first", func() {
			join("f")()
			if _, err := s.leave(&LeaveNode{Node: 1, Successor: 6}); err != nil {
				t.Fatal(err)
			}
		}, "(1)456: 654>6 465>4 64>6 46>4 456>5 456>6 654>5 654>4"},
	} {
		step.do()
		for _, r := range s.Queues {
			for i := range r.Groups {
				for _, c := range r.Place(i).Replicas() {
					if key := [2]uint64{r.Groups[i], c.ID}; was[key] == 0 {
						was[key] = c.Node
					} else if was[key] != c.Node {
						t.Errorf("%s: replica %d of %s was on node %d, and is on %d", step.what, c.ID, r.Name, was[key], c.Node)
					}
				}
			}
		}
		got := show(s.Members()) + ":"
		for _, name := range []string{"old", "two", "wide", "late"} {
			if i, ok := s.find(name); ok {
				for n := range s.Queues[i].Groups {
					p := s.Queues[i].Place(n)
					got += fmt.Sprint(" ", show(p.Replicas()), ">", p.PreferredLeader)
				}
			}
		}
		if got != step.want {
			t.Errorf("%s: %s, want %s", step.what, got, step.want)
		}
	}
	if _, err := s.leave(&LeaveNode{Node: 9}); err != ErrNoNode {
		t.Errorf("a node that is not there: %v", err)
	}
}

// After any sequence of joins and removals followed by a rebalance, no node has more than its
// share, each partition's replicas are on distinct nodes, and one of them is the preferred leader.
func TestEvenPlacement(t *testing.T) {
	tier.CheckProperty(t, func(t *rapid.T) {
		s := Empty()
		queues, folders := 0, 0
		node := func() uint64 { return rapid.SampledFrom(s.Nodes).Draw(t, "node").Number }
		s.join(&JoinNode{Folder: "0"})
		for range rapid.IntRange(1, 25).Draw(t, "steps") {
			switch rapid.IntRange(0, 5).Draw(t, "step") {
			case 0, 1:
				folders++
				s.join(&JoinNode{Folder: fmt.Sprint(folders)})
			case 2:
				queues++
				q := DefaultSettings()
				q.Partitions = rapid.IntRange(1, 7).Draw(t, "partitions")
				if _, err := s.create(&CreateQueue{Name: fmt.Sprint(queues), Settings: q}); err != nil {
					t.Fatal(err)
				}
			case 3:
				n := node()
				if _, err := s.leave(&LeaveNode{Node: n}); err == nil {
					_, _ = s.leave(&LeaveNode{Node: n, Done: true})
				}
			default:
				_, _ = s.drain(&DrainNode{Node: node(), Undrain: rapid.Bool().Draw(t, "end")})
			}
		}
		s.rebalance()
		drained := func(n uint64) bool { return slices.Contains(s.Drained, n) }
		for _, r := range s.Queues {
			for i := range r.Groups {
				p := r.Place(i)
				on, free := map[uint64]bool{}, false
				for _, c := range p.Replicas() {
					on[c.Node], free = true, free || !drained(c.Node)
				}
				if len(on) != len(p.Replicas()) || !on[p.PreferredLeader] || free && drained(p.PreferredLeader) {
					t.Fatalf("%s/%d is on %+v, to be led by %d; drained: %v", r.Name, i, p.Replicas(), p.PreferredLeader, s.Drained)
				}
			}
		}
		l := s.countReplicas()
		var in []int
		for _, n := range s.Nodes {
			if !drained(n.Number) {
				in = append(in, l[n.Number])
			}
		}
		if len(in) >= 3 && slices.Max(in)-slices.Min(in) > 1 {
			t.Fatalf("replicas: %v", l)
		}
	})
}

// A rebuilt node takes exactly the replicas of its predecessor.
func TestJoinReplacesPredecessor(t *testing.T) {
	before := Empty()
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		before = applyChange(t, before, Change{Join: &JoinNode{Folder: name}})
	}
	stored, err := decodeChange([]byte("\x01" + `{"join":{"folder":"f","replaces":[3]}}`))
	if err != nil {
		t.Fatal(err)
	}
	after := applyChange(t, before, *stored)
	for i := range SessionShards {
		_, had := before.Sessions.Place(i).ReplicaOn(3)
		_, keeps := after.Sessions.Place(i).ReplicaOn(3)
		if _, has := after.Sessions.Place(i).ReplicaOn(6); has != had || keeps {
			t.Fatalf("shard %d moves from %v to %v", i, before.Sessions.Place(i), after.Sessions.Place(i))
		}
	}
}

func TestNewQueueAvoidsUnreachableNodes(t *testing.T) {
	s := Empty()
	for _, folder := range []string{"a", "b", "c"} {
		s.join(&JoinNode{Folder: folder})
	}
	single := DefaultSettings()
	single.Partitions, single.ReplicationFactor, single.MinISR = 6, 1, 1
	if _, err := s.create(&CreateQueue{Name: "q", Settings: single, Unreachable: []uint64{3}}); err != nil {
		t.Fatal(err)
	}
	if got := s.countReplicas(); got[1] != 3 || got[2] != 3 {
		t.Errorf("replicas by node: %v", got)
	}
}
