package monitor

import (
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/queues"
)

// Transition is the start or end of an alarm, or a change of a node of the cluster.
type Transition struct {
	// Code is that of the alarm, or "" for a change of the node Subject.
	Code     string
	Severity string // "critical", "warning", or "" if the change is no problem
	Subject  string
	Text     string
	Outage   *Outage // set if the change begins one
}

// alarmKey identifies an alarm by its code, severity and subject.
type alarmKey [3]string

// reportChanges passes the differences between the previous and the active alarms to
// Sources.Record.
func (a *alarms) reportChanges(s *Sources, before []Alarm) {
	key := func(x Alarm) alarmKey { return alarmKey{x.Code, x.Severity, x.Subject} }
	visitMissing := func(list, from []Alarm, visit func(Alarm)) {
		known := map[alarmKey]bool{}
		for _, x := range from {
			known[key(x)] = true
		}
		for _, x := range list {
			// Skip node_down, because nodeWatcher reports the same event sooner.
			if !known[key(x)] && x.Code != "node_down" {
				known[key(x)] = true
				visit(x)
			}
		}
	}
	if a.outages == nil {
		a.outages, a.led = map[alarmKey]*Outage{}, map[alarmKey]bool{}
	}
	visitMissing(before, a.active, func(x Alarm) {
		a.outages[key(x)].end()
		delete(a.outages, key(x))
		text := "cleared"
		if q := s.findQueueOf(x); a.led[key(x)] && q != nil && !leadsAny(q) {
			text = "no longer watched by this node; the new leader raises the alarm if it still applies"
		}
		delete(a.led, key(x))
		s.Record(Transition{Code: x.Code, Subject: x.Subject, Text: text})
	})
	for _, x := range a.active {
		if q := s.findQueueOf(x); q != nil && leadsAny(q) {
			a.led[key(x)] = true
		}
	}
	visitMissing(a.active, before, func(x Alarm) {
		a.outages[key(x)] = s.beginOutage(&x)
		s.Record(Transition{x.Code, x.Severity, x.Subject, x.Text, a.outages[key(x)]})
	})
}

// leadsAny reports whether this node leads a partition of q.
func leadsAny(q *queues.Queue) bool {
	return slices.ContainsFunc(q.Partitions(), (*queues.Partition).Leads)
}

// nodeState is what a nodeWatcher compares.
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

// StoppedText is the text of a node's orderly stop.
const StoppedText = "stopped"

// A nodeWatcher reports the changes of the cluster's nodes. Monitor.Run owns it.
type nodeWatcher struct {
	m       *Monitor
	nodes   map[uint64]nodeState
	dropped uint64             // this node's drops when nodes was read
	outages map[uint64]*Outage // of the nodes that are down
}

func (m *Monitor) newNodeWatcher() *nodeWatcher {
	return &nodeWatcher{m, m.sources.readNodes(), m.sources.Broker.Drops().Unintended(), map[uint64]*Outage{}}
}

// check passes the changes since the previous call to Sources.Record.
func (w *nodeWatcher) check() {
	s := &w.m.sources
	before, droppedBefore := w.nodes, w.dropped
	w.dropped, w.nodes = s.Broker.Drops().Unintended(), s.readNodes()
	record := func(n nodeState, text string) { s.Record(Transition{Subject: n.name, Text: text}) }
	for _, number := range slices.Sorted(maps.Keys(before)) {
		if _, remains := w.nodes[number]; !remains {
			w.endOutage(number)
			record(before[number], "was removed from the cluster")
		}
	}
	for _, number := range slices.Sorted(maps.Keys(w.nodes)) {
		n := w.nodes[number]
		old, isKnown := before[number]
		switch {
		case !isKnown:
			record(n, "joined the cluster with a new data directory")
		case old.isUp && !n.isUp:
			w.outages[number] = &Outage{began: time.Now(), countDrops: s.Broker.Drops().Unintended, droppedBefore: droppedBefore}
			down := Transition{Severity: "critical", Subject: n.name, Text: "became unreachable", Outage: w.outages[number]}
			if s.Store.Replicas.HasStopped(number) {
				down.Severity, down.Text = "", StoppedText
			}
			s.Record(down)
		case !old.isUp && n.isUp:
			w.endOutage(number)
			record(n, "became reachable")
		}
		// A lost link disconnects no clients, unless the cluster declares the node dead.
		if o := w.outages[number]; o != nil && !s.Store.Replicas.IsAlive(number) {
			if count, isKnown := w.m.collected.takeConnections(n.name); isKnown {
				o.setClients(count)
			}
		}
		if n.isDrained && !old.isDrained {
			record(n, "was drained")
		} else if old.isDrained && !n.isDrained {
			record(n, "was undrained")
		}
	}
}

func (w *nodeWatcher) endOutage(node uint64) {
	w.outages[node].end()
	delete(w.outages, node)
}
