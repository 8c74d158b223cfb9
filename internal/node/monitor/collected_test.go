package monitor

import (
	"fmt"
	"testing"
	"time"
)

// A node keeps the series of a peer that fails. The series of a queue have a gap while a partition
// has no leader, and are not disturbed by the move of the leader.
func TestCollectedSeriesOutliveANode(t *testing.T) {
	var m Monitor
	node := func(value float64, jobs QueueCounters) *Measurement {
		jobs.Partitions = 2
		x := &Measurement{Values: make([]float64, len(seriesNames)), Queues: map[string]QueueCounters{"jobs": jobs}}
		x.Values[0] = value
		return x
	}
	now := int64(1e12)
	record := func(nodes map[string]*Measurement) {
		now += 10_000
		m.collected.record(now, "n1", nodes)
	}
	record(map[string]*Measurement{"n1": node(1, QueueCounters{Led: 1}), "n2": node(7, QueueCounters{Led: 1, Received: 500})})
	record(map[string]*Measurement{"n1": node(1, QueueCounters{Led: 1, Stored: 60, Depth: 10}), "n2": node(8, QueueCounters{Led: 1, Stored: 40, Depth: 20, Received: 520})})
	record(map[string]*Measurement{"n1": node(1, QueueCounters{Led: 1, Stored: 60}), "n2": nil})
	for range 2 {
		record(map[string]*Measurement{"n1": node(1, QueueCounters{Led: 2, Stored: 110}), "n2": nil})
	}
	if _, _, s := m.PeerSeries("n2", time.Hour, 100); fmt.Sprint(s["messages_in"]) != "[7 8 NaN NaN]" {
		t.Errorf("the failed node has %v", s["messages_in"])
	}
	const want = "map[depth:[NaN 30 NaN 0] messages_in:[NaN 10 NaN 0.5] messages_out:[NaN 7 NaN 2] received:[NaN 2 NaN 0]]"
	if _, _, s := m.QueueSeries("jobs", time.Hour, 100); fmt.Sprint(s) != want {
		t.Errorf("the queue has %v, want %s", s, want)
	}
	record(map[string]*Measurement{"n1": {}})
	if len(m.collected.peers)+len(m.collected.queues) != 0 {
		t.Error("a removed node or a deleted queue still has series")
	}
}
