package sim

import (
	"slices"
	"testing"
	"time"
)

// This test validates the checker. Each case plants one violation in a fault-free run, and the
// checker must report exactly that one.
func TestRulesFindPlantedFaults(t *testing.T) {
	visitOf := func(w *World, name string) *subscriberConnection {
		return w.connections[slices.IndexFunc(w.connections, func(v *subscriberConnection) bool { return v.client.Name == name })]
	}
	forget := func(name string) func(*World) {
		return func(w *World) { v := visitOf(w, name); v.received = without(v.received, len(v.received)/2) }
	}
	// resend records a second attempt of the messages, on the publisher's next connection.
	resend := func(list ...*publishedMessage) {
		for _, m := range list {
			m.attempts = append(m.attempts, publishAttempt{connection: 2, sent: m.sent, ended: m.ended})
		}
	}
	for name, c := range map[string]struct {
		rule  string
		plant func(*World)
	}{
		"nothing":                      {"", nil},
		"a message is lost":            {ruleLost, forget("subscriber")},
		"a message is lost while away": {ruleLost, forget("kept")},
		"no member gets a message":     {ruleGroup, forget("member")},
		"a message comes twice": {ruleTwice, func(w *World) {
			v := visitOf(w, "subscriber")
			v.received = append(v.received, v.received[len(v.received)-1])
		}},
		"two messages change places": {ruleOrder, func(w *World) {
			v := visitOf(w, "subscriber")
			v.received[5], v.received[6] = v.received[6], v.received[5]
		}},
		"two resent messages change places": {ruleOrder, func(w *World) {
			v := visitOf(w, "kept")
			v.received[5], v.received[6] = v.received[6], v.received[5]
			resend(v.received[5], v.received[6])
		}},
		"a rejected message is delivered": {ruleRejected, func(w *World) { m := w.messages["publisher 9"]; m.acked, m.rejected = false, true }},
		"a rejected value is retained": {ruleRejected, func(w *World) {
			w.writes = append(w.writes, &retainedWrite{by: w.writes[0].by, topic: "kept/writer/9", value: "off", rejected: true})
			w.retained[0]["kept/writer/9"] = "off"
		}},
		"a low disk repeats a message": {ruleRepeated, func(w *World) {
			v := visitOf(w, "kept")
			m := v.received[len(v.received)-1]
			resend(m)
			v.received = append(v.received, m)
			w.injected = append(w.injected, &injectedFault{fault: &Fault{Kind: lowDisk}, from: w.epoch, until: time.Now()})
		}},
		"a bystander is disconnected":   {ruleStay, func(w *World) { w.recordLostConnection(&w.plan.Clients[3], 1, nil) }},
		"a queue loses a message":       {ruleLost, func(w *World) { delete(visitOf(w, "consumer").offsets, 9) }},
		"a queue swaps two messages":    {ruleOrder, func(w *World) { o := visitOf(w, "consumer").offsets; o[5], o[6] = o[6], o[5] }},
		"a node has an old value":       {ruleRetained, func(w *World) { w.retained[1]["kept/writer/1"] = "writer says 1" }},
		"a value that was cleared":      {ruleRetained, func(w *World) { w.retained[1]["kept/writer/2"] = "" }},
		"the living are mourned":        {ruleWill, func(w *World) { v := visitOf(w, "watcher"); v.status = append(v.status, "friend is gone 1") }},
		"the living are said to be off": {ruleWill, func(w *World) { w.retained[0]["is/friend"] = "friend is gone 1" }},
	} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			s := run(t, &Plan{Seed: 1, Nodes: 2, Length: time.Second, plant: c.plant, Queues: []PlannedQueue{{Name: "audit", Capture: []string{"t/#"}}}, Clients: []PlannedClient{
				{Name: "consumer", Role: consumer, QoS: 1, Topic: "$queue/audit"},
				{Name: "publisher", Role: publisher, QoS: 2, Topic: "t/0", Interval: 20 * time.Millisecond},
				{Name: "subscriber", Role: subscriber, QoS: 2, Topic: "t/#", Node: 1},
				{Name: "kept", Role: subscriber, QoS: 1, Topic: "t/#", Node: 1, Persistent: true},
				{Name: "member", Role: member, QoS: 1, Topic: "$share/group/t/#", Node: 1, Persistent: true},
				{Name: "writer", Role: retainedWriter, QoS: 1, Topic: "kept/writer", Interval: 100 * time.Millisecond},
				{Name: "friend", Role: presenceClient, QoS: 1, Topic: "is/friend"},
				{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#", Node: 1},
			}})
			if rules := s.Rules(); c.rule == "" && len(rules) > 0 || c.rule != "" && !slices.Equal(rules, []string{c.rule}) {
				t.Errorf("want %q, have %v", c.rule, s)
			}
		})
	}
}

// The checker detects disks that skip their syncs when all nodes lose power.
func TestSkippedSyncsAreDetected(t *testing.T) {
	if delegate(t) {
		return
	}
	p := &Plan{Seed: 1, Nodes: 3, Length: 3 * time.Second, fakeSync: true, Clients: []PlannedClient{
		{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Interval: 10 * time.Millisecond},
		{Name: "kept", Role: subscriber, QoS: 1, Topic: "t/#", Persistent: true, OnlineFor: time.Second, OfflineFor: 3 * time.Second},
	}, Faults: []Fault{{Kind: killAll, At: 3 * time.Second, For: time.Second}}}
	if s := run(t, p); !s.Violates(ruleLost) && !s.Violates(ruleSession) && !s.Violates(ruleStart) {
		t.Errorf("not found: %v", s)
	}
	p.fakeSync = false
	if s := run(t, p); len(s.Violations) > 0 {
		t.Errorf("honest disks: %v", s)
	}
}

// The will message of a client that is lost with its node must be delivered, even to a session that
// moves meanwhile. The checker detects a missing one.
func TestMissingWillIsDetected(t *testing.T) {
	if delegate(t) {
		return
	}
	p := &Plan{Seed: 1, Nodes: 3, Length: 5 * time.Second, Clients: []PlannedClient{
		{Name: "friend", Role: presenceClient, QoS: 1, Topic: "is/friend", OfflineFor: willTimeout},
		{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#", Persistent: true},
	}, Faults: []Fault{{Kind: kill, At: 3 * time.Second, For: time.Second}}}
	if s := run(t, p); len(s.Violations) > 0 {
		t.Errorf("as it is: %v", s)
	}
	p.plant = func(w *World) {
		for _, v := range w.connections {
			v.status = nil
		}
	}
	if s := run(t, p); !s.Violates(ruleWill) {
		t.Errorf("not found: %v", s)
	}
}
