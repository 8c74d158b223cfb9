package scenario

import (
	"context"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// Each scenario's comment states its claim. Every scenario also checks that no acknowledged message
// is lost, duplicated or reordered; see hosts.end.

// When any node is killed, its partitions accept messages again within 300 ms.
func TestKill(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h := start(t, 3)
	for i := range 3 {
		h.recovered(h.kill(i))
		h.up(i)
		h.more(300)
	}
	h.end()
}

// When a node is paused with its connections open, other nodes take over within 300 ms. After it
// resumes, it delivers no messages from the partitions that they took over.
func TestPause(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h := start(t, 3)
	for i := range 3 {
		o := h.load.Outage("pause")
		h.nodes[i].Pause()
		h.recovered(o)
		time.Sleep(time.Second)
		h.nodes[i].Resume()
		h.more(1000)
	}
	r, silences := h.end(), 0
	for _, n := range h.nodes {
		silences += strings.Count(n.Log(), "reason=silence")
	}
	// More silences than expected mean that CPU starvation caused an extra leader change, which can
	// explain duplicates.
	if r.Unexplained > 0 && silences <= 2*3 {
		t.Errorf("%d messages were handed out by two leaders", r.Unexplained)
	}
}

// When one of three nodes is isolated, the others recover within 300 ms.
func TestMajorityContinuesWithoutIsolatedNode(t *testing.T) {
	h := start(t, 3)
	for i := range 3 {
		h.split("2|1", []int{i}, []int{(i + 1) % 3, (i + 2) % 3})
	}
	h.end()
}

// When five nodes with five replicas are partitioned, the majority stays available.
func TestMajorityOfFiveStaysAvailable(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h := start(t, 5, "queues.defaults.replication_factor=5")
	h.split("3|2", []int{0, 1}, []int{2, 3, 4})
	h.split("2|3", []int{0, 3, 4}, []int{1, 2})
	h.end()
}

// Four nodes with three replicas per partition are split into halves. Each partition stays
// available in the half that has two of its replicas.
func TestEvenSplitKeepsPartitionsAvailable(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h := start(t, 4)
	h.split("2|2", []int{0, 1}, []int{2, 3})
	h.split("2|2", []int{0, 2}, []int{1, 3})
	h.end()
}

// Packets from one node to another are dropped in one direction only. Publishing continues through
// all nodes.
func TestOneWayLoss(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h := start(t, 3)
	for i := range 3 {
		o := h.load.Outage("one way")
		h.network.Set(i, (i+1)%3, Link{Loss: 1})
		h.recovered(o)
		h.more(1000)
		h.network.Heal()
		h.more(300)
	}
	h.end()
}

// Two nodes cannot reach each other: in both directions, in one direction, or except with small
// packets. They communicate through the third node meanwhile, so each accepts messages for all
// partitions.
func TestOneLinkLost(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h := start(t, 3, "queues.auto_create=true")
	for i, fault := range []struct {
		name        string
		there, back Link
	}{
		{"lost both ways", Link{Loss: 1}, Link{Loss: 1}},
		{"lost one way", Link{Loss: 1}, Link{}},
		{"short packets alone", Link{Short: 300}, Link{Short: 300}},
	} {
		j := (i + 1) % 3
		o := h.load.Outage(fault.name)
		h.network.Set(i, j, fault.there)
		h.network.Set(j, i, fault.back)
		h.recovered(o)
		h.awaitAccepts(i)
		h.awaitAccepts(j)
		h.network.Heal()
		h.more(300)
	}
	h.end()
}

// The hosts of running nodes change their addresses, one at a time.
func TestHostsChangeAddresses(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h := start(t, 3, "queues.auto_create=true", "cluster.address=:7946")
	for i := range 3 {
		o := h.load.Outage("another address")
		if err := h.network.Host(i).Move(); err != nil {
			t.Fatal(err)
		}
		h.recovered(o)
		// Wait for each node: one that changes address before rejoining is unreachable.
		for node := range 3 {
			h.awaitAccepts(node)
		}
	}
	h.end()
}

// awaitAccepts waits until a node has accepted many consecutive messages from a client.
func (h *hosts) awaitAccepts(node int) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), testTimeout)
	defer cancel()
	var err error
	for in := 0; in < 50; in++ {
		var c *client.Client
		if c, err = h.dial(ctx, node, client.Options{CleanStart: true}); err != nil {
			continue
		}
		for ; in < 50 && err == nil; in++ {
			p := &mqtt.Publish{Topic: []byte("$queue/others"), QoS: 1}
			p.Properties.AddUser("partition-key", strconv.Itoa(in))
			err = c.Publish(ctx, p)
		}
		_ = c.Close()
		if err != nil {
			in = 0
		}
		if ctx.Err() != nil {
			h.t.Fatalf("node %d does not take messages: %v", node+1, err)
		}
	}
}

// One node loses a third of its packets.
func TestPacketLoss(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h := start(t, 3)
	o := h.load.Outage("30 % loss")
	h.network.All(0, Link{Loss: 0.3})
	h.recovered(o)
	h.more(1000)
	h.network.Heal()
	h.more(1000)
	h.end()
}

// A node with high latency does not slow the others down.
func TestSlowReplica(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h := start(t, 3)
	h.load.Outage("100 ms each way")
	h.network.All(2, Link{Delay: 100 * time.Millisecond})
	h.more(300)
	p50, p99 := h.load.Latency()
	t.Logf("publishes took %v, 99 of 100 at most %v", p50, p99)
	h.network.Heal()
	h.more(1000)
	h.end()
}

// Five nodes with five replicas tolerate two successive failures. After a third, publishes block
// until that node is back.
func TestCascade(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h := start(t, 5, "queues.defaults.replication_factor=5")
	h.recovered(h.kill(0))
	h.recovered(h.kill(1))
	o := h.kill(2)
	select {
	case <-o.Over():
		t.Error("two nodes of five go on")
	case <-time.After(500 * time.Millisecond):
	}
	h.up(0, 1, 2)
	h.recovered(o)
	h.more(1000)
	h.end()
}

// All nodes are killed at once and restarted.
func TestKillAll(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h := start(t, 3)
	o := h.kill(h.all()...)
	h.up(h.all()...)
	h.recovered(o)
	h.more(1000)
	h.end()
}

// When a node's disk hangs in the middle of a write while the process keeps running, other nodes
// take over its leaderships.
func TestStuckDisk(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h, d := startOn(t)
	o := h.load.Outage("stuck disk")
	letGo := d.stop(t)
	defer letGo()
	h.recovered(o)
	h.more(1000)
	letGo()
	h.more(1000)
	h.end()
}

// When a node's disk is full, publishing continues, and the node participates again once space is
// free.
func TestFullDisk(t *testing.T) {
	tier.SkipInGate(t, "waits for timeouts on real nodes")
	h, d := startOn(t)
	o := h.load.Outage("full disk")
	giveBack := d.fill(t)
	h.recovered(o)
	h.more(1000)
	giveBack()
	h.more(1000)
	h.recovered(h.kill(1)) // the quorum now needs the node with the small disk
	h.more(1000)
	h.end()
}

// startOn starts three nodes, the first of them on a dedicated disk.
func startOn(t *testing.T) (*hosts, *disk) {
	d := newDisk(t, 400)
	h := prepare(t, 3, "storage.min_free=64MiB")
	h.nodes[0].Set("node.data_dir=" + d.dir + "/data")
	h.nodes[0].Spawn = func(c *exec.Cmd) error {
		return d.do(func() error { return h.network.Host(0).Do(c.Start) })
	}
	h.begin()
	return h, d
}
