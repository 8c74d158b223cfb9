package monitor

import (
	"maps"
	"slices"
)

// Transition is the start or end of an alarm, or a change of a node of the cluster.
type Transition struct {
	// Code is that of the alarm, or "" for a change of the node Subject.
	Code     string
	Severity string // "critical", "warning", or "" if the change is no problem
	Subject  string
	Text     string
}

// reportAlarmChanges passes the differences between two lists of alarms to Sources.Record.
func (s *Sources) reportAlarmChanges(before, after []Alarm) {
	key := func(a Alarm) [3]string { return [3]string{a.Code, a.Severity, a.Subject} }
	visitMissing := func(list, from []Alarm, visit func(Alarm)) {
		known := map[[3]string]bool{}
		for _, a := range from {
			known[key(a)] = true
		}
		for _, a := range list {
			// Skip node_down, because reportNodeChanges reports the same event sooner.
			if !known[key(a)] && a.Code != "node_down" {
				known[key(a)] = true
				visit(a)
			}
		}
	}
	visitMissing(before, after, func(a Alarm) { s.Record(Transition{Code: a.Code, Subject: a.Subject, Text: "cleared"}) })
	visitMissing(after, before, func(a Alarm) { s.Record(Transition{a.Code, a.Severity, a.Subject, a.Text}) })
}

// nodeState is what reportNodeChanges compares.
type nodeState struct {
	name            string
	isUp, isDrained bool
}

// readNodes returns the state of each member by its number, or nil on a standalone node.
func (s *Sources) readNodes() map[uint64]nodeState {
	m := s.Store.Member
	if m.Mesh() == nil {
		return nil
	}
	nodes, drained := map[uint64]nodeState{}, s.Store.Replicas.Drained()
	for _, n := range m.Nodes() {
		nodes[n.Number] = nodeState{n.Name, m.Mesh().Up(n.Number), slices.Contains(drained, n.Number)}
	}
	return nodes
}

// reportNodeChanges passes the differences between two results of readNodes to Sources.Record.
func (s *Sources) reportNodeChanges(before, after map[uint64]nodeState) {
	record := func(n nodeState, severity, text string) {
		s.Record(Transition{Severity: severity, Subject: n.name, Text: text})
	}
	for _, number := range slices.Sorted(maps.Keys(before)) {
		if _, remains := after[number]; !remains {
			record(before[number], "", "was removed from the cluster")
		}
	}
	for _, number := range slices.Sorted(maps.Keys(after)) {
		n := after[number]
		old, isKnown := before[number]
		switch {
		case !isKnown:
			record(n, "", "joined the cluster with a new data directory")
		case old.isUp && !n.isUp:
			record(n, "critical", "became unreachable")
		case !old.isUp && n.isUp:
			record(n, "", "became reachable")
		}
		if n.isDrained && !old.isDrained {
			record(n, "", "was drained")
		} else if old.isDrained && !n.isDrained {
			record(n, "", "was undrained")
		}
	}
}
