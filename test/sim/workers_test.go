package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/test/support/tier"
)

func TestWorkerScenes(t *testing.T) {
	for i, name := range []string{"redeploy", "scale up", "two subscriptions", "QoS change", "orderly exit"} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			for _, nodes := range []int{1, 3} {
				s := newScript().add(Step{Kind: pings})
				g := &generator{combiner: combiner{&Plan{Nodes: nodes}, rand.New(rand.NewPCG(1, 9))}, Sequence: &s.Sequence, nodeOf: map[int]int{}}
				g.choices = []func(){g.step(pings)}
				g.addWorkerScenes(slices.Repeat(workerScenes[i:i+1], 2*nodes)...)
				s.check(t, nodes)
			}
		})
	}
}

// newHashedGroupPlan returns a plan in which the members of a group with a hash strategy receive
// the QoS 2 messages of one topic. online and offline are the periods of their reconnects.
func newHashedGroupPlan(nodes, members int, online, offline time.Duration) *Plan {
	return &Plan{Seed: 1, Nodes: nodes, Length: 5 * time.Second, Settings: []string{"mqtt.shared_strategy=hash_topic"}, Clients: append(
		several("publisher", 1, PlannedClient{Role: publisher, QoS: 2, Topic: "t/0", Interval: 5 * time.Millisecond, Persistent: true}),
		several("member", members, PlannedClient{Role: member, QoS: 2, Topic: "$share/group/t/#", Persistent: true, OnlineFor: online, OfflineFor: offline})...,
	)}
}

// A member disconnects before its QoS 2 messages are sent, so they return to the backlog. They must
// still precede the later messages of their topic, also if the member is back at once.
func TestReturnedMessagesKeepTheirOrder(t *testing.T) {
	if delegate(t) {
		return
	}
	for _, members := range []int{1, 3} {
		for _, offline := range []time.Duration{time.Millisecond, 70 * time.Millisecond} {
			p := newHashedGroupPlan(3, members, 310*time.Millisecond, offline)
			for node := range p.Nodes { // slow commits keep several claims undecided
				p.Faults = append(p.Faults, Fault{Kind: slowDisk, At: 2 * time.Second, For: p.Length, By: 500 * time.Millisecond, From: node})
			}
			checkPlan(t, p)
		}
	}
}

// A member ends its subscription or its session while claims are undecided. The messages that it
// was not sent must reach the other member, and in order.
func TestLeavingMemberReturnsItsMessages(t *testing.T) {
	for name, endsSession := range map[string]bool{"clean start": true, "unsubscribe": false} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			for _, nodes := range []int{1, 3} {
				p := newHashedGroupPlan(nodes, 1, 0, 0)
				p.Length = 2 * time.Second
				for i := 1; i < 4; i++ { // the members divide the topics
					publisher := p.Clients[0]
					publisher.Name, publisher.Topic, publisher.Interval = fmt.Sprint("source", i), fmt.Sprint("t/", i), 20*time.Millisecond
					p.Clients = append(p.Clients, publisher)
				}
				for node := range p.Nodes {
					p.Faults = append(p.Faults, Fault{Kind: slowDisk, At: time.Second, For: 3 * time.Second, By: 500 * time.Millisecond, From: node})
				}
				worker := p.Clients[1]
				worker.Name, worker.Node = "worker", nodes-1
				p.script = func(w *World) { restartWorker(w, &worker, endsSession) }
				checkPlan(t, p)
			}
		})
	}
}

// restartWorker runs a member that restarts often. If endsSession is set, each connection takes
// over the previous one with Clean Start. Otherwise the member unsubscribes and disconnects.
func restartWorker(w *World, p *PlannedClient, endsSession bool) {
	session := client.NewSession()
	for n := 0; ; n++ {
		if endsSession {
			session = client.NewSession()
		}
		o := p.session(client.Options{Session: session})
		o.CleanStart = endsSession
		c, node := w.dial(p, w.runCtx, o)
		if c == nil {
			return
		}
		v := &subscriberConnection{client: p, node: node}
		w.mu.Lock()
		w.connections = append(w.connections, v)
		w.mu.Unlock()
		go func() { // exits when the connection or the run ends
			defer c.Close()
			for m, err := c.Receive(w.runCtx); err == nil; m, err = c.Receive(w.runCtx) {
				w.recordDelivery(v, m)
			}
		}()
		if w.publishCtx.Err() != nil || c.SubscribeAll(w.runCtx, p.buildSubscribe()) != nil {
			return
		}
		w.sleep(time.Duration(150+7*n) * time.Millisecond)
		if !endsSession {
			_, _ = c.Unsubscribe(w.runCtx, p.Topic) // no fault closes the connection
			_ = c.Disconnect(nil)
			w.sleep(100 * time.Millisecond)
		}
	}
}

// A member gets no messages while its returns are under way, so a return must not wait for disk
// space: the member may be the only one that can free some.
func TestMemberReturnsMessagesOnLowDisk(t *testing.T) {
	if delegate(t) {
		return
	}
	const s = time.Second
	p := newHashedGroupPlan(1, 1, 95*time.Millisecond, 300*time.Millisecond) // it falls behind
	p.Length = 8 * s
	p.Faults = []Fault{{Kind: slowDisk, At: 2 * s, For: 8 * s, By: s / 2}, {Kind: lowDisk, At: 5 * s, For: 5 * s}}
	received := 0
	p.plant = func(w *World) {
		for _, v := range w.connections {
			if at := v.since.Sub(w.epoch); at > 8*s && at < 9*s {
				received += len(v.received)
			}
		}
	}
	if checkPlan(t, p); received == 0 {
		t.Error("the member has received nothing for a second")
	}
}

// The backlog's leader fails while several claims of a member are undecided.
func TestClaimsKeepTheirOrderThroughFailover(t *testing.T) {
	tier.SkipInGate(t, "runs long plans")
	if delegate(t) {
		return
	}
	for _, kind := range []faultKind{kill, cutNode} {
		p := newHashedGroupPlan(3, 1, 0, 0)
		p.Length = 20 * time.Second
		for i := range 6 {
			p.Faults = append(p.Faults, Fault{Kind: kind, At: time.Duration(3+3*i) * time.Second, For: time.Second, From: i % p.Nodes})
		}
		for node := range p.Nodes {
			p.Faults = append(p.Faults, Fault{Kind: slow, At: 2 * time.Second, For: p.Length, By: 10 * time.Millisecond, From: node, To: (node + 1) % p.Nodes})
		}
		checkPlan(t, p)
	}
}
