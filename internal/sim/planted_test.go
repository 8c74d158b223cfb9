package sim

import (
	"slices"
	"testing"
	"time"
)

// A checker that finds nothing proves nothing. Here nothing goes wrong but what is planted, and
// that alone is found.
func TestRulesFindPlantedFaults(t *testing.T) {
	visitOf := func(w *World, name string) *subscriberConnection {
		return w.visits[slices.IndexFunc(w.visits, func(v *subscriberConnection) bool { return v.who.Name == name })]
	}
	forget := func(name string) func(*World) {
		return func(w *World) { v := visitOf(w, name); v.got = without(v.got, len(v.got)/2) }
	}
	for name, c := range map[string]struct {
		rule  string
		plant func(*World)
	}{
		"nothing":                       {"", nil},
		"a message is lost":             {ruleLost, forget("subscriber")},
		"a message is lost while away":  {ruleLost, forget("kept")},
		"no member gets a message":      {ruleGroup, forget("member")},
		"a message comes twice":         {ruleTwice, func(w *World) { v := visitOf(w, "subscriber"); v.got = append(v.got, v.got[len(v.got)-1]) }},
		"two messages change places":    {ruleOrder, func(w *World) { v := visitOf(w, "subscriber"); v.got[5], v.got[6] = v.got[6], v.got[5] }},
		"a node has an old value":       {ruleRetained, func(w *World) { w.seen[1]["kept/writer/1"] = "writer says 1" }},
		"a value that was cleared":      {ruleRetained, func(w *World) { w.seen[1]["kept/writer/2"] = "" }},
		"the living are mourned":        {ruleWill, func(w *World) { v := visitOf(w, "watcher"); v.status = append(v.status, "friend is gone 1") }},
		"the living are said to be off": {ruleWill, func(w *World) { w.seen[0]["is/friend"] = "friend is gone 1" }},
	} {
		t.Run(name, func(t *testing.T) {
			s := run(t, &Plan{Seed: 1, Nodes: 2, Length: time.Second, plant: c.plant, People: []PlannedClient{
				{Name: "publisher", Role: publisher, QoS: 2, Topic: "t/0", Pace: 20 * time.Millisecond},
				{Name: "subscriber", Role: subscriber, QoS: 2, Topic: "t/#", Node: 1},
				{Name: "kept", Role: subscriber, QoS: 1, Topic: "t/#", Node: 1, Kept: true},
				{Name: "member", Role: member, QoS: 1, Topic: "$share/group/t/#", Node: 1, Kept: true},
				{Name: "writer", Role: writer, QoS: 1, Topic: "kept/writer", Pace: 100 * time.Millisecond},
				{Name: "friend", Role: friend, QoS: 1, Topic: "is/friend"},
				{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#", Node: 1},
			}})
			if rules := s.Rules(); c.rule == "" && len(rules) > 0 || c.rule != "" && !slices.Equal(rules, []string{c.rule}) {
				t.Errorf("want %q, have %v", c.rule, s)
			}
		})
	}
}

// Disks that say that they have what they have not are found out when all nodes lose power.
func TestLyingDisksAreFound(t *testing.T) {
	p := &Plan{Seed: 1, Nodes: 3, Length: 3 * time.Second, lies: true, People: []PlannedClient{
		{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Pace: 10 * time.Millisecond},
		{Name: "kept", Role: subscriber, QoS: 1, Topic: "t/#", Kept: true, Stay: time.Second, Away: 3 * time.Second},
	}, Faults: []Fault{{Kind: killAll, At: 3 * time.Second, For: time.Second}}}
	if s := run(t, p); !s.Broke(ruleLost) && !s.Broke(ruleSession) && !s.Broke(ruleStart) {
		t.Errorf("not found: %v", s)
	}
	p.lies = false
	if s := run(t, p); len(s.Wrongs) > 0 {
		t.Errorf("honest disks: %v", s)
	}
}

// The will of a client that is lost with its node is owed, also to a session that moves meanwhile.
func TestWillThatNeverComesIsFound(t *testing.T) {
	p := &Plan{Seed: 1, Nodes: 3, Length: 5 * time.Second, People: []PlannedClient{
		{Name: "friend", Role: friend, QoS: 1, Topic: "is/friend", Away: mournTime},
		{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#", Kept: true},
	}, Faults: []Fault{{Kind: kill, At: 3 * time.Second, For: time.Second}}}
	if s := run(t, p); len(s.Wrongs) > 0 {
		t.Errorf("as it is: %v", s)
	}
	p.plant = func(w *World) {
		for _, v := range w.visits {
			v.status = nil
		}
	}
	if s := run(t, p); !s.Broke(ruleWill) {
		t.Errorf("not found: %v", s)
	}
}
