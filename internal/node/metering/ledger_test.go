package metering

import (
	"maps"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

// testNode is a node's traffic since its start, and its disk.
type testNode struct {
	*Ledger
	traffic    map[tenant.ID]Counters
	disk       *faultydisk.Disk
	isDiskFull bool
}

// restart starts the node, after a power cut if it was running.
func (n *testNode) restart(t *testing.T, number uint64) *testNode {
	if n.disk == nil {
		n.disk = faultydisk.New(number)
	} else {
		n.disk = n.disk.Crash()
	}
	dir, err := datadir.Open(n.disk, "data")
	if err != nil {
		t.Fatal(err)
	}
	n.traffic = map[tenant.ID]Counters{}
	n.Ledger, err = Open(dir, number, func() map[tenant.ID]Counters { return maps.Clone(n.traffic) })
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func (n *testNode) expect(t *testing.T, learned Traffic, messages int64) Traffic {
	t.Helper()
	n.disk.Exhaust(n.isDiskFull)
	table, err := n.Save(learned)
	if got := table["acme"].Total()[MessagesIn]; got != messages || (err != nil) != n.isDiskFull {
		t.Errorf("got %d messages and the error %v, want %d", got, err, messages)
	}
	return table
}

func TestCountersAddUpAcrossNodesAndRestarts(t *testing.T) {
	a, b := new(testNode).restart(t, 1), new(testNode).restart(t, 2)
	a.traffic["acme"], b.traffic["acme"] = Counters{5}, Counters{7}
	old := a.expect(t, nil, 5)
	a.restart(t, 1).traffic["acme"] = Counters{1}
	b.expect(t, a.expect(t, nil, 6), 13)
	b.restart(t, 2).expect(t, old, 13)
}

func TestDeletionDiscardsOlderCopies(t *testing.T) {
	a, b := new(testNode).restart(t, 1), new(testNode).restart(t, 2)
	a.traffic["acme"], b.traffic["acme"] = Counters{5}, Counters{7}
	old := b.expect(t, nil, 7)
	a.Reset("acme", 3)
	a.traffic["acme"] = Counters{6}
	current := a.expect(t, old, 1)
	a.Reset("acme", 3)
	a.expect(t, nil, 1)
	b.restart(t, 2).expect(t, current, 1)
}

func TestFailedWriteIsRepeated(t *testing.T) {
	n := new(testNode).restart(t, 1)
	n.traffic["acme"], n.isDiskFull = Counters{5}, true
	n.expect(t, nil, 5)
	n.isDiskFull = false
	n.expect(t, nil, 5)
	n.restart(t, 1).expect(t, nil, 5)
}
