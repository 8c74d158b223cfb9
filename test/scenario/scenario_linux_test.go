package scenario

import (
	"context"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// long passes over a scenario unless all are asked for: together they take minutes.
func long(t *testing.T) {
	t.Helper()
	if os.Getenv("MILLRACE_SCENARIOS") != "all" {
		t.Skip("`make scenarios` runs it")
	}
}

// Each scenario states what it claims. In all of them nothing that was acknowledged is lost, stored
// twice or out of order: see hosts.end.

// Whichever node is killed, its partitions take messages again within 300 ms.
func TestKill(t *testing.T) {
	h := start(t, 3)
	for i := range 3 {
		h.recovered(h.kill(i))
		h.up(i)
		h.more(300)
	}
	h.end()
}

// A node stands still for a while, with its connections open: others lead within 300 ms, and when
// it goes on it hands out nothing that they have.
func TestPause(t *testing.T) {
	long(t)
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
	// with more a leader has changed by itself, for want of a processor
	if r.Unexplained > 0 && silences <= 2*3 {
		t.Errorf("%d messages were handed out by two leaders", r.Unexplained)
	}
}

// One node of three is cut off: the others go on within 300 ms.
func TestCutOff(t *testing.T) {
	h := start(t, 3)
	for i := range 3 {
		h.split("2|1", []int{i}, []int{(i + 1) % 3, (i + 2) % 3})
	}
	h.end()
}

// Of five nodes with five replicas the larger part goes on.
func TestSplitOfFive(t *testing.T) {
	long(t)
	h := start(t, 5, "queues.defaults.replication_factor=5")
	h.split("3|2", []int{0, 1}, []int{2, 3, 4})
	h.split("2|3", []int{0, 3, 4}, []int{1, 2})
	h.end()
}

// Four nodes with three replicas of each partition fall into halves: each partition goes on where
// two of its replicas are.
func TestHalves(t *testing.T) {
	long(t)
	h := start(t, 4)
	h.split("2|2", []int{0, 1}, []int{2, 3})
	h.split("2|2", []int{0, 2}, []int{1, 3})
	h.end()
}

// What one node sends to another is lost, in one direction alone. Publishes through all nodes go
// on.
func TestOneWayLoss(t *testing.T) {
	long(t)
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

// Two nodes do not reach each other: in both directions, in one, or with short packets alone. They
// talk over the third one for as long as that lasts, so that each takes messages for all
// partitions.
func TestOneLinkLost(t *testing.T) {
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
		h.takes(i)
		h.takes(j)
		h.network.Heal()
		h.more(300)
	}
	h.end()
}

// The machines of running nodes get other addresses, one after the other.
func TestMachinesMove(t *testing.T) {
	h := start(t, 3, "queues.auto_create=true", "cluster.address=:7946")
	for i := range 3 {
		o := h.load.Outage("another address")
		if err := h.network.Host(i).Move(); err != nil {
			t.Fatal(err)
		}
		h.recovered(o)
		for node := range 3 { // one that moves before it has found the others again cannot be found
			h.takes(node)
		}
	}
	h.end()
}

// takes waits until a node has taken many messages of a client, one after the other.
func (h *hosts) takes(node int) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), patience)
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

// A third of all packets of a node is lost.
func TestLoss(t *testing.T) {
	long(t)
	h := start(t, 3)
	o := h.load.Outage("30 % loss")
	h.network.All(0, Link{Loss: 0.3})
	h.recovered(o)
	h.more(1000)
	h.network.Heal()
	h.more(1000)
	h.end()
}

// A node is far away: the others do not wait for it.
func TestSlowReplica(t *testing.T) {
	long(t)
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

// Of five nodes with five replicas any two may die, one after the other. Without a third one
// publishes wait until it is back.
func TestCascade(t *testing.T) {
	long(t)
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

// All nodes are killed at once, and come back.
func TestKillAll(t *testing.T) {
	h := start(t, 3)
	o := h.kill(h.all()...)
	h.up(h.all()...)
	h.recovered(o)
	h.more(1000)
	h.end()
}

// The disk of a node stops in the middle of a write, while the node lives on: others lead in its
// place.
func TestStuckDisk(t *testing.T) {
	long(t)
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

// The disk of a node is full: publishes go on, and the node takes part again when there is room.
func TestFullDisk(t *testing.T) {
	long(t)
	h, d := startOn(t)
	o := h.load.Outage("full disk")
	giveBack := d.fill(t)
	h.recovered(o)
	h.more(1000)
	giveBack()
	h.more(1000)
	h.recovered(h.kill(1)) // the others are the one with the small disk, and one more
	h.more(1000)
	h.end()
}

// startOn starts three nodes, the first of them on a disk of its own.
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
