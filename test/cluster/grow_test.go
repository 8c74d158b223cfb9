package cluster

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// A single node with data grows into a three-node cluster under load, which then survives the loss
// of any node.
func TestGrow(t *testing.T) {
	addresses := freeAddresses(t, 6)
	c := &nodes{t: t, addrs: make([]string, 3), admin: addresses[3:]}
	for i, a := range addresses[:3] {
		settings := []string{"cluster.address=" + a, "admin.address=" + c.admin[i], "queues.defaults.partitions=3"}
		if i > 0 {
			settings = append(settings, "cluster.join="+addresses[0])
		}
		c.list = append(c.list, process.New(t, "", settings...))
	}
	alone := process.New(t, c.list[0].Dir, "queues.defaults.partitions=3")
	alone.Start()
	c.set(0, alone.Addr)
	l := startLoad(c, "orders", 4)
	l.more(500)
	alone.Stop()
	c.up(0)
	l.more(100)
	c.up(1)
	l.more(100)
	c.up(2)
	l.more(100)
	c.settle("orders", 3)
	c.kill(0) // the node that initially held all the data
	l.more(100)
	c.up(0)
	c.kill(1)
	l.more(100)
	c.up(1)
	l.end()
	l.consume(within(t), "all")
}

// A cluster grows and shrinks under load until none of its original nodes remains. No message is
// lost or duplicated.
func TestGrowAndShrink(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 1, "queues.defaults.partitions=5")
	l := startLoad(c, "orders", 6)
	l.more(200)
	c.add(2)
	c.settle("orders", 3)
	l.more(200)
	c.add(2)
	c.moved(4)
	l.more(200)
	c.leave(4, 0, 1)
	c.settle("orders", 3)
	l.more(200)
	c.leave(4, 2, 3)
	c.settle("orders", 1)
	l.more(200)
	l.end()
	l.consume(within(t), "all")
}

// A removed node that kept its clients would deliver nothing to them, and would acknowledge
// retained messages that never reach the cluster.
func TestRemovedNodeServesNoClients(t *testing.T) {
	c, ctx := start(t, 3), within(t)
	var clients [2][]*client.Client // of a remaining node, and of the removed one
	for i := range 16 {
		o := withSessionExpiry(client.Options{ClientID: fmt.Sprint("device-", i)}, uint32(i/2%2*3600))
		conn, err := c.connect(ctx, 1+i%2, o)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		clients[i%2] = append(clients[i%2], conn)
	}
	c.remove(0, "n3")
	if conn, err := net.Dial("tcp", c.addr(2)); err == nil {
		_ = conn.Close()
		t.Error("the removed node accepts connections")
	}
	for _, conn := range clients[1] {
		select {
		case <-conn.Done():
		case <-ctx.Done():
			t.Fatalf("%s is still connected to the removed node", conn.ClientID())
		}
	}
	for _, conn := range clients[0] {
		if err := conn.Publish(ctx, &mqtt.Publish{Topic: []byte("t"), QoS: 1}); err != nil {
			t.Errorf("%s: %v", conn.ClientID(), err)
		}
	}
}

// leave removes nodes from the cluster through the remaining node by, and stops them.
func (no *nodes) leave(by int, which ...int) {
	no.t.Helper()
	for _, i := range which {
		began := time.Now()
		no.remove(by, fmt.Sprint("n", i+1))
		no.t.Logf("node %d was out after %v", i+1, time.Since(began).Round(time.Millisecond))
		no.set(i, "")
		no.list[i].Stop()
	}
}

// A node that was down while its replicas moved elsewhere deletes them after it restarts.
func TestReplicasMovedWhileDownAreDeleted(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=8")
	l := startLoad(c, "orders", 3)
	l.more(100)
	c.kill(2)
	c.add(1)
	c.moved(0)
	c.up(2)
	const said = "deleted a replica that was moved to another node"
	// The node had 8 of the 24 replicas and now keeps 6, so it must delete 2.
	for ctx := within(t); strings.Count(c.list[2].Log(), said) < 2; time.Sleep(20 * time.Millisecond) {
		if ctx.Err() != nil {
			t.Fatal("it keeps what has moved")
		}
	}
	l.more(100)
	l.end()
	l.consume(within(t), "all")
}
