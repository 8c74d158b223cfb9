package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// counters is one publisher per node, which sends sequence numbers to count/<node>, and subscribers
// that join late.
type counters struct {
	*nodes
	ctx    context.Context
	victim int            // index of the node to kill, or -1 for none
	acked  []atomic.Int64 // number of acknowledged messages, by publisher
	ending atomic.Bool
	all    sync.WaitGroup
	old    atomic.Int64 // number of messages replayed from history
	live   atomic.Int64
}

// publish sends sequence numbers followed by an end marker. It stops early if its node dies.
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

// join subscribes with a history replay, using one of the supported methods.
func (c *counters) join(number, node int) (*client.Client, error) {
	o := client.Options{ClientID: fmt.Sprint("late-", number), CleanStart: true}
	s := &mqtt.Subscribe{Subscriptions: []mqtt.Subscription{{Filter: []byte("count/#"), QoS: 1}}}
	if number%2 == 0 {
		s.Properties.AddUser(history.SinceProperty, "1h")
	} else {
		o.Version, s.Subscriptions[0].Filter = mqtt.V311, []byte("$history/1h/count/#")
		o.CleanStart = number%10 != 1 || c.victim >= 0 // a durable session may be on any node
	}
	conn, err := c.connect(c.ctx, node, o)
	if err != nil {
		return nil, err
	}
	return conn, conn.SubscribeAll(c.ctx, s)
}

// follow checks that every message arrives once and in order. Messages from a node that died may be
// missing only after a gap notice.
func (c *counters) follow(conn *client.Client) error {
	defer conn.Close()
	next, notified, live := make([]int64, len(c.list)), false, false
	for open := len(c.list) - min(1, c.victim+1); open > 0; {
		p, err := conn.Receive(c.ctx)
		if err != nil {
			return fmt.Errorf("after %d: %w", next, err)
		}
		if string(p.Topic) == history.GapTopic {
			var gap history.GapNotice
			if notified = true; json.Unmarshal(p.Payload, &gap) != nil || c.victim < 0 || gap.Cause != history.NodeLost {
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
		if n < next[node] || n > next[node] && !(notified && node == c.victim) {
			return fmt.Errorf("%s %s (old: %t) comes in place of %d", p.Topic, p.Payload, p.Retain, next[node])
		}
		next[node] = n + 1
	}
	if c.victim >= 0 && !notified && next[c.victim] < c.acked[c.victim].Load() {
		return fmt.Errorf("it has %d of %d messages of the node that died, and is not told", next[c.victim], c.acked[c.victim].Load())
	}
	return nil
}

func (no *nodes) joinUnderLoad(victim int) {
	rng := tier.NewRand(no.t)
	x := &counters{nodes: no, ctx: within(no.t), victim: victim, acked: make([]atomic.Int64, len(no.list))}
	defer x.all.Wait()
	defer x.ending.Store(true)
	for node := range no.list {
		conn, err := no.connect(x.ctx, node, client.Options{CleanStart: true})
		if err != nil {
			no.t.Fatal(err)
		}
		x.all.Go(func() { x.publish(node, conn) })
	}
	for i := range 100 {
		time.Sleep(time.Duration(rng.IntN(20_000)) * time.Microsecond)
		if i == 50 && victim >= 0 {
			no.kill(victim)
		}
		node := i % len(no.list)
		if node == victim {
			node = (node + 1) % len(no.list)
		}
		conn, err := x.join(i, node)
		if err != nil {
			no.t.Fatalf("subscriber %d: %v", i, err)
		}
		x.all.Go(func() {
			if err := x.follow(conn); err != nil {
				no.t.Errorf("subscriber %d: %v", i, err)
			}
		})
	}
	for (x.old.Load() == 0 || x.live.Load() == 0) && x.ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	x.ending.Store(true)
	x.all.Wait()
	no.t.Logf("%d messages came from the past, %d live", x.old.Load(), x.live.Load())
}

// A hundred subscribers start a replay at random times under load, and each receives every message
// once and in order. The test runs on one node, on three nodes, and while one of three dies.
func TestReplaySwitchesToLiveWithoutGaps(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	rng := tier.NewRand(t)
	// Raise the queue limit so that no subscriber drops messages on a busy machine.
	settings := []string{"history.enabled=true", "limits.max_queued_messages=1000000"}
	t.Run("alone", func(t *testing.T) {
		c := &nodes{t: t, addrs: make([]string, 1), list: []*process.Node{process.New(t, "", settings...)}}
		c.up(0)
		c.joinUnderLoad(-1)
	})
	t.Run("three", func(t *testing.T) { start(t, 3, settings...).joinUnderLoad(-1) })
	t.Run("one dies", func(t *testing.T) {
		victim := rng.IntN(3) // sometimes the leader of the history log
		t.Logf("node %d dies", victim+1)
		start(t, 3, settings...).joinUnderLoad(victim)
	})
}

// Persistent sessions that are in the middle of a replay when their owner is killed receive the
// rest of the history, and then every live message once and in order. The live messages are not in
// the history.
func TestReplayOutlivesOwner(t *testing.T) {
	const old, live = 10, 10
	c := start(t, 3, "history.enabled=true", "history.exclude=a/live", "limits.max_inflight=2")
	publisher := &device{c: c, id: "publisher"}
	defer publisher.close()
	var want []string
	publish := func(topic string, n int) {
		for range n {
			want = append(want, strconv.Itoa(len(want)))
			publisher.publish(topic, want[len(want)-1], 2)
		}
	}
	publish("a/old", old)
	var subscribers []*device
	for i := range 9 { // enough sessions that the killed node owns some
		d := &device{c: c, id: fmt.Sprint("late-", i), node: i % 3}
		defer d.close()
		d.subscribe("$history/1h/a/#")
		d.persist(func() error { // a replayed message proves that the history is stored
			var p mqtt.Publish
			for p.QoS == 0 {
				if err := d.read(mqtt.PUBLISH, p.Decode); err != nil {
					return err
				}
			}
			return nil
		})
		subscribers = append(subscribers, d)
	}
	publish("a/live", live/2)
	c.kill(0)
	publish("a/live", live/2)
	for _, d := range subscribers {
		var got []string
		d.close()
		d.heard = func(payload string) {
			if !strings.HasPrefix(payload, "{") { // not a gap notice
				got = append(got, payload)
			}
		}
		if d.receive(want[len(want)-1]); !slices.Equal(got, want) {
			t.Errorf("%s received %v", d.id, got)
		}
	}
}
