package sim

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// runStrictFleet injects a fault while a ring of devices exchanges messages through the second and
// third node. It returns the number of QoS 1 duplicates.
func runStrictFleet(t *testing.T, w *World, f Fault) (duplicates int) {
	const size = 24
	var fleet [size]*strictDevice
	for i := range fleet {
		fleet[i] = &strictDevice{t: t, name: fmt.Sprint("d", i), to: fmt.Sprint("d", (i+1)%size), qos: byte(1 + i/2%2), version: mqtt.V5}
		if i%3 == 0 {
			fleet[i].version = mqtt.V311
		}
		fleet[i].connect(w, w.nodes[1+i%2])
	}
	w.sleep(time.Second)
	ctx, cancel := context.WithCancel(w.runCtx)
	var publishing sync.WaitGroup
	publishing.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			fleet[i%size].publishNext()
			w.sleep(strictInterval / size)
		}
	})
	w.injectFault(&f)
	w.sleep(6 * time.Second) // the shards return
	cancel()
	publishing.Wait()
	w.sleep(recoveryTime)
	for i, d := range fleet {
		duplicates += d.finish(fleet[(i+size-1)%size])
	}
	return duplicates
}

func TestConnectionsSurviveOwnerChange(t *testing.T) {
	for name, kind := range map[string]faultKind{"restart": restart, "power loss": kill, "network partition": cutNode} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			checkPlan(t, &Plan{Seed: 1, Nodes: 3, plant: func(w *World) {
				if n := runStrictFleet(t, w, Fault{Kind: kind, At: time.Second, For: 3 * time.Second}); n > 0 && kind == restart {
					t.Errorf("a planned move duplicated %d QoS 1 messages", n)
				}
			}})
		})
	}
}

// A DISCONNECT that the owner does not receive is passed to the next owner.
func TestDisconnectDuringFailoverPublishesNoWill(t *testing.T) {
	if delegate(t) {
		return
	}
	checkPlan(t, &Plan{Seed: 1, Nodes: 3, plant: func(w *World) {
		var clients []*client.Client
		for i := range 12 {
			p := &PlannedClient{Name: fmt.Sprint("d", i), Node: 1, Persistent: true}
			will := &mqtt.Will{Topic: []byte("is/" + p.Name), Payload: []byte("gone"), QoS: 1, Retain: true}
			c, _ := w.dial(p, w.runCtx, p.session(client.Options{Will: will}))
			clients = append(clients, c)
		}
		cut := &Fault{Kind: cutNode}
		w.setLinkFault(cut, true)
		var leaving sync.WaitGroup
		for _, c := range clients {
			leaving.Go(func() { c.Disconnect(nil) })
		}
		w.sleep(recoveryTime)
		leaving.Wait()
		w.setLinkFault(cut, false)
		w.retained = nil
		if w.readRetained(); len(w.retained[1]) > 0 {
			t.Errorf("wills were published: %v", w.retained[1])
		}
	}})
}

// A client without a session expiry depends only on its own node, even if it has replaced a stored
// session.
func TestClientWithoutExpiryIsNotProxied(t *testing.T) {
	if delegate(t) {
		return
	}
	checkPlan(t, &Plan{Seed: 1, Nodes: 3, plant: func(w *World) {
		var clients []*client.Client
		for i := range 24 {
			p, replaces := &PlannedClient{Name: fmt.Sprint("d", i), Node: 1, Persistent: true}, i >= 12
			if replaces {
				old, _ := w.dial(p, w.runCtx, p.session(client.Options{}))
				defer old.Close()
			}
			c, _ := w.dial(p, w.runCtx, client.Options{CleanStart: replaces})
			defer c.Close()
			clients = append(clients, c)
		}
		w.restartNode(w.nodes[0], time.Second, w.stop)
		for _, c := range clients {
			if err := c.Err(); err != nil {
				t.Errorf("%s: %v", c.ClientID(), err)
			}
			c.Disconnect(nil)
			next, _ := w.dial(&PlannedClient{Name: c.ClientID(), Node: 2}, w.runCtx, client.Options{CleanStart: false})
			if next.Close(); next.Connack().SessionPresent {
				t.Errorf("the replaced session of %s still exists", c.ClientID())
			}
		}
	}})
}

// The publisher has messages in flight to every node when the first one stops.
func TestQueuePublisherStaysConnectedDuringRestart(t *testing.T) {
	if delegate(t) {
		return
	}
	p := newStoragePlan(3)
	p.Clients, p.plant = nil, func(w *World) {
		c, _ := w.dial(&PlannedClient{Name: "publisher", Node: 1}, w.runCtx, client.Options{CleanStart: true})
		defer c.Close()
		var stopping sync.WaitGroup
		defer stopping.Wait()
		for i := range 1000 {
			if i == 100 {
				stopping.Go(func() { w.restartNode(w.nodes[0], time.Second, w.stop) })
			}
			c.Start(w.runCtx, &mqtt.Publish{Topic: []byte("t/0"), QoS: 1})
			w.sleep(200 * time.Microsecond)
		}
		if err := c.Publish(w.runCtx, &mqtt.Publish{Topic: []byte("t/0"), QoS: 1}); err != nil {
			t.Error(err)
		}
	}
	checkPlan(t, p)
}

// Messages with a deduplication ID are in flight to every node when the first one loses power.
func TestDeduplicatingPublisherStaysConnectedDuringKill(t *testing.T) {
	if delegate(t) {
		return
	}
	p := newStoragePlan(3)
	p.Clients, p.plant = nil, func(w *World) {
		c, _ := w.dial(&PlannedClient{Name: "publisher", Node: 1}, w.runCtx, client.Options{CleanStart: true})
		defer c.Close()
		defer w.sleep(settleTime) // lets the goroutines of the killed node exit
		var stopping sync.WaitGroup
		defer stopping.Wait()
		var tokens []*client.Token
		for i := range 600 {
			if i == 300 {
				stopping.Go(func() { w.restartNode(w.nodes[0], time.Second, (*Machine).Kill) })
			}
			m := &mqtt.Publish{Topic: fmt.Append(nil, "$queue/q", i%3), QoS: 1}
			m.Properties.AddUser("dedup-id", fmt.Sprint(i))
			token, err := c.Start(w.runCtx, m)
			if err != nil {
				t.Error(err)
				return
			}
			tokens = append(tokens, token)
			w.sleep(50 * time.Microsecond)
		}
		for i, token := range tokens {
			if err := token.Wait(w.runCtx); err != nil {
				t.Errorf("message %d: %v", i, err)
				return
			}
		}
	}
	checkPlan(t, p)
}

// A will is published after a restart only if its client does not return.
func TestWillGracePeriod(t *testing.T) {
	for name, nodes := range map[string]int{"single node": 1, "cluster": 3} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			p := &Plan{Seed: 1, Nodes: nodes, Standalone: nodes == 1, Faults: []Fault{{Kind: restart, At: 8 * time.Second, For: 7 * time.Second}}}
			p.Clients = []PlannedClient{{Name: "watcher", Role: subscriber, QoS: 1, Topic: "is/#", Persistent: true}}
			for i := range 16 {
				c := PlannedClient{Name: fmt.Sprint("d", i), Role: presenceClient, QoS: 1, Topic: fmt.Sprint("is/", i), Persistent: i < 12, OfflineFor: 3 * time.Second}
				if i%2 == 1 {
					c.OfflineFor = 20 * time.Second
				}
				p.Clients = append(p.Clients, c)
			}
			p.plant = func(w *World) {
				w.mu.Lock()
				defer w.mu.Unlock()
				for _, s := range w.presences {
					published := slices.ContainsFunc(w.connections, func(v *subscriberConnection) bool { return slices.Contains(v.status, s.willPayload()) })
					if want := s.lost && s.client.OfflineFor > willTimeout; published != want {
						t.Errorf("%q was published: %v, want %v", s.willPayload(), published, want)
					}
				}
			}
			checkPlan(t, p)
		})
	}
}

func TestStopDisconnectsClientsAtDrainRate(t *testing.T) {
	if delegate(t) {
		return
	}
	// The stop timeout of 10 s leaves 5 s for the 40 clients.
	for rate, interval := range map[int]time.Duration{20: 50 * time.Millisecond, 1: 125 * time.Millisecond} {
		checkPlan(t, &Plan{Seed: 1, Nodes: 3, Settings: []string{fmt.Sprint("node.drain_rate=", rate)}, plant: func(w *World) {
			var ends [40]time.Time
			var clients sync.WaitGroup
			for i := range ends {
				p := &PlannedClient{Name: fmt.Sprint("d", i), Persistent: i%4 > 0}
				c, _ := w.dial(p, w.runCtx, p.session(client.Options{}))
				clients.Go(func() {
					<-c.Done()
					ends[i] = time.Now()
					c.Close()
				})
			}
			began := time.Now()
			w.stop(w.nodes[0])
			clients.Wait()
			slices.SortFunc(ends[:], time.Time.Compare)
			for i, end := range ends {
				if want := time.Duration(i) * interval; (end.Sub(began) - want).Abs() > interval {
					t.Errorf("rate %d: client %d was disconnected after %v, want %v", rate, i, end.Sub(began), want)
				}
			}
		}})
	}
}

func TestDrainedNodeDisconnectsOnlyItsOwnClients(t *testing.T) {
	if delegate(t) {
		return
	}
	checkScript(t, &Plan{Seed: 1, Nodes: 3, Settings: []string{"node.drain_rate=10"}}, func(ctx context.Context, w *World) error {
		var clients [24]*client.Client
		for i := range clients {
			p := &PlannedClient{Name: fmt.Sprint("d", i), Node: i % 2, Persistent: true}
			clients[i], _ = w.dial(p, ctx, p.session(client.Options{}))
			defer clients[i].Close()
		}
		con := w.nodes[0].node.Replicas()
		err := con.Drain(ctx, con.Peers().Node())
		w.sleep(recoveryTime)
		for i, c := range clients {
			if closed, want := c.Err() != nil, i%2 == 0; closed != want {
				t.Errorf("%s is disconnected: %v, want %v", c.ClientID(), closed, want)
			}
		}
		return err
	})
}

// Clients that reconnect during a failover have no will published, even if their old connections
// were reattached first.
func TestTakeoverDuringFailoverPublishesNoWill(t *testing.T) {
	if delegate(t) {
		return
	}
	checkPlan(t, &Plan{Seed: 1, Nodes: 3, plant: func(w *World) {
		con := w.nodes[0].node.Replicas()
		connectAll := func() (clients []*client.Client) {
			for i := range 24 {
				p := &PlannedClient{Name: fmt.Sprint("d", i), Node: 1, Persistent: true}
				if con.Table().Sessions.Place(sessionstore.ShardOf(p.Name)).PreferredLeader == con.Peers().Node() {
					will := &mqtt.Will{Topic: []byte("is/" + p.Name), Payload: []byte("gone"), QoS: 1, Retain: true}
					c, _ := w.dial(p, w.runCtx, p.session(client.Options{Will: will}))
					clients = append(clients, c)
				}
			}
			return clients
		}
		old, cut := connectAll(), &Fault{Kind: cutNode}
		w.setLinkFault(cut, true)
		w.sleep(time.Second)
		for i, c := range connectAll() {
			c.Disconnect(nil)
			old[i].Close()
		}
		w.sleep(recoveryTime)
		w.setLinkFault(cut, false)
		w.retained = nil
		if w.readRetained(); len(old) == 0 || len(w.retained[1]) > 0 {
			t.Errorf("%d clients, wills: %v", len(old), w.retained[1])
		}
	}})
}

// The first node stores QoS 2 wills and loses power before its results reach the wills' node. The
// next owners of its shards must recognize the wills when they are sent again.
func TestWillIsDeliveredOnceAcrossOwnerChange(t *testing.T) {
	if delegate(t) {
		return
	}
	const ms = time.Millisecond
	clients := several("watcher", 12, PlannedClient{Role: subscriber, QoS: 2, Topic: "is/#", Persistent: true})
	for i := range clients {
		clients[i].Node = 2
	}
	for i, p := range several("device", 4, PlannedClient{Role: presenceClient, QoS: 2, Topic: "is/", OfflineFor: time.Minute, Abrupt: true}) {
		p.Node, p.OnlineFor = 1, 5980*ms+time.Duration(i)*20*ms
		clients = append(clients, p)
	}
	checkPlan(t, &Plan{Seed: 1, Nodes: 3, Length: 5 * time.Second, Clients: clients, Faults: []Fault{
		{Kind: oneWay, At: 5970 * ms, For: time.Second, To: 1}, {Kind: kill, At: 6100 * ms, For: time.Second},
	}})
}

// The messages that were held during a failover reach the new owner before the connections do. They
// exceed max_queued_messages, which must not apply to a subscriber that stays connected.
func TestBurstSurvivesOwnerChange(t *testing.T) {
	if delegate(t) {
		return
	}
	const ms = time.Millisecond
	clients := several("subscriber", 12, PlannedClient{Role: subscriber, QoS: 1, Topic: "t/#", Persistent: true})
	clients = append(clients, PlannedClient{Name: "publisher", Role: publisher, QoS: 1, Topic: "t/0", Interval: 10 * ms})
	for i := range clients {
		clients[i].Node = 2
	}
	checkPlan(t, &Plan{
		Seed: 1, Nodes: 3, Length: 4 * time.Second, Settings: []string{"limits.max_queued_messages=2"}, Clients: clients,
		Faults: []Fault{{Kind: kill, At: 5 * time.Second, For: time.Second}},
	})
}

// pinClients returns copies of a client that all connect to one node.
func pinClients(name string, n, node int, p PlannedClient) []PlannedClient {
	all := several(name, n, p)
	for i := range all {
		all[i].Node = node
	}
	return all
}

// An isolated node holds QoS 0 messages for a queue while their connections move to other owners.
// It must not store them after the later messages that the new owners have stored.
func TestQueueKeepsOrderOfQoS0AcrossOwnerChange(t *testing.T) {
	if delegate(t) {
		return
	}
	publishers := pinClients("publisher", 12, 2, PlannedClient{Role: publisher, Topic: "t/0", Interval: 50 * time.Millisecond, Persistent: true})
	checkPlan(t, &Plan{
		Seed: 1, Nodes: 3, Length: 20 * time.Second, Queues: []PlannedQueue{{Name: "audit", Capture: []string{"t/#"}}},
		Clients: append(publishers, PlannedClient{Name: "consumer", Role: consumer, QoS: 1, Topic: "$queue/audit"}),
		Faults: []Fault{
			{Kind: cutLink, At: 3 * time.Second, For: 20 * time.Second, From: 2, To: 1},
			{Kind: cutNode, At: 8 * time.Second, For: 1500 * time.Millisecond, From: 2},
			{Kind: cutNode, At: 16 * time.Second, For: 1500 * time.Millisecond, From: 2},
		},
	})
}

// An isolated node buffers only the later part of a connection's unacknowledged messages, because
// the earlier part had no subscriber. A new subscriber must not receive that part first.
func TestBufferedMessagesDoNotOvertakeRepeatedOnes(t *testing.T) {
	if delegate(t) {
		return
	}
	checkPlan(t, &Plan{
		Seed: 1, Nodes: 3, Length: 5 * time.Second, Faults: []Fault{{Kind: cutNode, At: 3 * time.Second, For: 400 * time.Millisecond, From: 2}},
		Clients: slices.Concat(
			pinClients("publisher", 12, 2, PlannedClient{Role: publisher, QoS: 1, Topic: "t/0", Interval: 20 * time.Millisecond, Persistent: true}),
			pinClients("kept", 6, 0, PlannedClient{Role: subscriber, QoS: 1, Topic: "t/#", Persistent: true}),
			several("late", 2, PlannedClient{Role: subscriber, QoS: 1, Topic: "t/#", ConnectDelay: 3300 * time.Millisecond}),
		),
	})
}

// Shards that are left when the drain time ends would have no owner while the broker stops.
func TestStoppingNodeKeepsNoShardAfterTheDrainTime(t *testing.T) {
	if delegate(t) {
		return
	}
	checkPlan(t, &Plan{Seed: 1, Nodes: 3, plant: func(w *World) {
		con := w.nodes[0].node.Replicas()
		elections := func() (n uint64) {
			return w.nodes[1].node.Replicas().Elections() + w.nodes[2].node.Replicas().Elections()
		}
		before, owned := elections(), uint64(0)
		for shard := range sessionstore.Shards {
			if con.Table().Sessions.Place(shard).PreferredLeader == con.Peers().Node() {
				owned++
			}
		}
		con.SetServing(false)
		con.HandOverSessions(0)
		if moved := elections() - before; moved < owned {
			t.Errorf("%d of %d shards have moved", moved, owned)
		}
	}})
}
