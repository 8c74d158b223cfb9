package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// A paused node with open connections is replaced like a dead one. After it resumes, it
// acknowledges no message that its peers do not have.
func TestPausedNodeIsReplaced(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=3")
	l := startLoad(c, "orders", 6)
	l.more(300)
	for i := range c.list {
		addr := c.list[i].Addr
		c.set(i, "") // send new connections to other nodes; existing ones stay open
		c.list[i].Pause()
		l.more(300)
		time.Sleep(time.Second)
		c.list[i].Resume()
		c.set(i, addr)
		l.more(300)
	}
	l.end()
	l.consume(within(t), "all")
}

// When a node is paused, clients of other nodes whose sessions it owned stay connected, and the new
// owner responds to them.
func TestSessionsMoveOffPausedNode(t *testing.T) {
	c := start(t, 3)
	var list []*device
	for i := range 12 { // enough sessions to cover different shard owners
		d := &device{c: c, id: fmt.Sprint("there-", i), node: 1}
		d.persist(func() error { return nil })
		list = append(list, d)
	}
	c.set(0, "")
	c.list[0].Pause()
	defer c.list[0].Resume()
	for _, d := range list {
		err := d.send([]byte{byte(mqtt.PINGREQ) << 4, 0})
		if err == nil {
			_, _, err = mqtt.ReadPacket(d.r, 1<<20)
		}
		if err != nil {
			t.Errorf("%s received no response: %v", d.id, err)
		}
		d.close()
		if d.persist(func() error { return nil }); !d.present {
			t.Errorf("%s has lost its session", d.id)
		}
	}
}
