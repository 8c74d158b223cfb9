package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/process"
)

// counters are a publisher on each node, who counts to count/<node>, and subscribers who join late.
type counters struct {
	*nodes
	ctx    context.Context
	victim int            // the node that dies; -1: none does
	acked  []atomic.Int64 // of each publisher
	ending atomic.Bool
	all    sync.WaitGroup
	old    atomic.Int64 // messages that came from the past
	live   atomic.Int64
}

// publish counts until the end, which it says, or until its node dies.
func (c *counters) publish(node int, conn *client.Client) {
	defer conn.Close()
	name := fmt.Append(nil, "count/", node)
	for n := int64(0); !c.ending.Load(); {
		var last *client.Token
		var err error
		for i := 0; i < 4 && err == nil; i++ {
			last, err = conn.Start(c.ctx, &mqtt.Publish{Topic: name, Payload: fmt.Append(nil, n), QoS: 1})
			n++
		}
		if err == nil {
			err = last.Wait(c.ctx)
		}
		if err != nil {
			if node != c.victim {
				c.t.Errorf("publisher %d: %v", node, err)
			}
			return
		}
		c.acked[node].Store(n)
		time.Sleep(5 * time.Millisecond)
	}
	if err := conn.Publish(c.ctx, &mqtt.Publish{Topic: name, Payload: []byte("end"), QoS: 1}); err != nil {
		c.t.Errorf("publisher %d: %v", node, err)
	}
}

// join subscribes from the past in one of the ways that there are.
func (c *counters) join(number, node int) (*client.Client, error) {
	o := client.Options{ClientID: fmt.Sprint("late-", number), CleanStart: true}
	s := &mqtt.Subscribe{Subscriptions: []mqtt.Subscription{{Filter: []byte("count/#"), QoS: 1}}}
	if number%2 == 0 {
		s.Properties.AddUser(history.SinceProperty, "1h")
	} else {
		o.Version, s.Subscriptions[0].Filter = mqtt.V311, []byte("$history/1h/count/#")
		o.CleanStart = number%10 != 1 || c.victim >= 0 // else it is durable, and may be on any node
	}
	conn, err := c.connect(c.ctx, node, o)
	if err != nil {
		return nil, err
	}
	return conn, conn.SubscribeAll(c.ctx, s)
}

// follow has every message once and in order. Of a node that died some may lack, if it was told so.
func (c *counters) follow(conn *client.Client) error {
	defer conn.Close()
	next, told, live := make([]int64, len(c.list)), false, false
	for open := len(c.list) - min(1, c.victim+1); open > 0; {
		p, err := conn.Receive(c.ctx)
		if err != nil {
			return fmt.Errorf("after %d: %w", next, err)
		}
		if string(p.Topic) == history.GapTopic {
			var gap history.GapNotice
			if told = true; json.Unmarshal(p.Payload, &gap) != nil || c.victim < 0 || gap.Cause != history.NodeLost {
				return fmt.Errorf("it is told %s", p.Payload)
			}
			continue
		}
		if p.Retain && live {
			return fmt.Errorf("%s %s is old, and comes after what was live", p.Topic, p.Payload)
		} else if live = !p.Retain; live {
			c.live.Add(1)
		} else {
			c.old.Add(1)
		}
		node, _ := strconv.Atoi(string(p.Topic[strings.LastIndex(string(p.Topic), "/")+1:]))
		n, end := strconv.ParseInt(string(p.Payload), 10, 64)
		if end != nil {
			n, open = c.acked[node].Load(), open-1
		}
		if n < next[node] || n > next[node] && !(told && node == c.victim) {
			return fmt.Errorf("%s %s (old: %t) comes in place of %d", p.Topic, p.Payload, p.Retain, next[node])
		}
		next[node] = n + 1
	}
	if c.victim >= 0 && !told && next[c.victim] < c.acked[c.victim].Load() {
		return fmt.Errorf("it has %d of %d messages of the node that died, and is not told", next[c.victim], c.acked[c.victim].Load())
	}
	return nil
}

func (c *nodes) joinUnderLoad(victim int) {
	x := &counters{nodes: c, ctx: within(c.t), victim: victim, acked: make([]atomic.Int64, len(c.list))}
	defer x.all.Wait()
	defer x.ending.Store(true)
	for node := range c.list {
		conn, err := c.connect(x.ctx, node, client.Options{CleanStart: true})
		if err != nil {
			c.t.Fatal(err)
		}
		x.all.Go(func() { x.publish(node, conn) })
	}
	for i := range 100 {
		time.Sleep(rand.N(20 * time.Millisecond))
		if i == 50 && victim >= 0 {
			c.kill(victim)
		}
		node := i % len(c.list)
		if node == victim {
			node = (node + 1) % len(c.list)
		}
		conn, err := x.join(i, node)
		if err != nil {
			c.t.Fatalf("subscriber %d: %v", i, err)
		}
		x.all.Go(func() {
			if err := x.follow(conn); err != nil {
				c.t.Errorf("subscriber %d: %v", i, err)
			}
		})
	}
	for (x.old.Load() == 0 || x.live.Load() == 0) && x.ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	x.ending.Store(true)
	x.all.Wait()
	c.t.Logf("%d messages came from the past, %d live", x.old.Load(), x.live.Load())
}

// A hundred subscribers join at random moments under load, and each has every message once and in
// order: on a node alone, on three, and while one of them dies.
func TestFromThePastToLive(t *testing.T) {
	if testing.Short() {
		t.Skip("runs nodes in processes of their own")
	}
	// no subscriber is too slow, however busy the machine is
	settings := []string{"history.enabled=true", "limits.max_queued_messages=1000000"}
	t.Run("alone", func(t *testing.T) {
		c := &nodes{t: t, addrs: make([]string, 1), list: []*process.Node{process.New(t, "", settings...)}}
		c.up(0)
		c.joinUnderLoad(-1)
	})
	t.Run("three", func(t *testing.T) { start(t, 3, settings...).joinUnderLoad(-1) })
	t.Run("one dies", func(t *testing.T) {
		victim := rand.N(3) // one of them leads the log of the history
		t.Logf("node %d dies", victim+1)
		start(t, 3, settings...).joinUnderLoad(victim)
	})
}
