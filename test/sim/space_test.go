package sim

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// Space returns after each way of filling and emptying a disk.
func TestSpaceReturns(t *testing.T) {
	const size = 100 << 10
	outage := Fault{Kind: kill, From: 1, At: time.Second, For: 5 * time.Second}
	for name, c := range map[string]struct {
		nodes  int
		isSlow bool
		Fill
	}{
		"a queue is purged":                   {1, false, Fill{Store: inQueue, Release: isPurged, QoS: 1}},
		"a queue is consumed":                 {1, true, Fill{Store: inQueue, Release: isConsumed, QoS: 2}},
		"the messages of a queue expire":      {1, false, Fill{Store: inQueue, Release: isExpired, QoS: 1}},
		"a backlog is purged":                 {3, true, Fill{Store: inBacklog, Release: isPurged, QoS: 1}},
		"a backlog is consumed at QoS 2":      {1, false, Fill{Store: inBacklog, Release: isConsumed, QoS: 2}},
		"a member keeps one message":          {1, false, Fill{Store: inBacklog, Release: isConsumed, QoS: 1, KeepEvery: 1 << 20, Flows: true}},
		"a full queue keeps every tenth":      {1, true, Fill{Store: inQueue, Release: isConsumed, QoS: 1, KeepEvery: 10}},
		"a replica misses the relocations":    {3, true, Fill{Store: inQueue, Release: isConsumed, QoS: 1, KeepEvery: 100, Flows: true, Fault: outage}},
		"a session is consumed":               {1, false, Fill{Store: inSession, Release: isConsumed, QoS: 1}},
		"a replicated session is deleted":     {3, false, Fill{Store: inSession, Release: isDeleted, QoS: 1}},
		"retained messages are cleared":       {1, false, Fill{Store: inRetained, Release: isConsumed, QoS: 1}},
		"another program fills the disk, too": {1, true, Fill{Store: inSession, Release: isConsumed, QoS: 2, Fault: Fault{Kind: fullDisk, For: 8 * time.Second}}},
	} {
		t.Run(name, func(t *testing.T) {
			if c.isSlow {
				tier.SkipInGate(t, "another case covers the same store")
			}
			if delegate(t) {
				return
			}
			c.Size = size
			if s := run(t, &Plan{Seed: 1, Nodes: c.nodes, Standalone: c.nodes == 1, Fills: []Fill{c.Fill}}); len(s.Violations) > 0 {
				t.Error(s)
			}
		})
	}
}

// A node loses power while a compaction has filled its disk. It must start without further space,
// and with the tables that it had.
func TestNodeStartsAfterUnfinishedCompaction(t *testing.T) {
	if delegate(t) {
		return
	}
	p := &Plan{Seed: 1, Nodes: 1, Standalone: true, Length: 20 * time.Second,
		Faults: []Fault{{Kind: restart, At: 2 * time.Second}, {Kind: lowDisk, At: 5 * time.Second, For: 15 * time.Second}},
		Clients: []PlannedClient{
			{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Interval: 200 * time.Millisecond, Size: 10},
			{Name: "offline", Role: subscriber, QoS: 1, Topic: "t/0", Persistent: true, OnlineFor: time.Second, OfflineFor: time.Hour},
		},
	}
	p.script = func(w *World) {
		w.sleep(6 * time.Second)
		ends := w.recordFault(&Fault{Kind: kill})
		defer ends()
		w.restartNode(w.nodes[0], 0, func(m *Machine) {
			m.Kill()
			_ = m.logs.Remove("/data/" + datadir.BallastFile) // a full disk has released it
			m.growForeignFile(4 << 20)
			space, _ := m.logs.Space("")
			table, err := sharedDisk{MemFS: m.state, logs: m.logs, sharedDiskState: new(sharedDiskState)}.Create(stateDir+"/000999.sst", "")
			if err == nil {
				_, err = table.Write(make([]byte, space.Free))
			}
			if err != nil || table.Close() != nil {
				t.Errorf("cannot write the table: %v", err)
			}
		})
		if time.Since(w.epoch) > 15*time.Second {
			t.Error("the node starts only when the disk has grown")
		}
		w.nodes[0].removeForeignFile()
	}
	checkPlan(t, p)
}

// A hard link needs no space. If it failed on a full disk, Pebble would copy an imported table
// instead, and leave the partial copy behind.
func TestLinkTakesNoSpace(t *testing.T) {
	m := newMachine(nil, 1, 0, slog.Default())
	m.diskState = new(sharedDiskState)
	m.logs.SetCapacity(1500)
	disk := m.tables()
	f, err := disk.Create("first", "")
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.Write(make([]byte, 1000))
	if err := errors.Join(err, f.Close(), disk.Link("first", "second"), disk.Remove("first")); err != nil || m.logs.Used() != 1000 {
		t.Errorf("%d bytes are used with one name left: %v", m.logs.Used(), err)
	}
	if err := disk.Remove("second"); err != nil || m.logs.Used() != 0 {
		t.Errorf("%d bytes are used without a name: %v", m.logs.Used(), err)
	}
}
