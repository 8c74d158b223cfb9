package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
)

// Each device gets no response to a retained message on n2, and retains a newer one in a clean
// session on n3. n2 learns of that session too late, or never.
func TestOwnerReattachesNoReplacedConnection(t *testing.T) {
	for name, faults := range map[string][]Fault{
		"slow link":      {{Kind: freeze, For: 8 * time.Second}, {Kind: slow, From: 1, To: 2, By: 150 * time.Millisecond, For: 6 * time.Second}},
		"two partitions": {{Kind: cutNode, From: 1, For: 2800 * time.Millisecond}, {Kind: cutNode, From: 2, For: 1500 * time.Millisecond}},
	} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			checkPlan(t, &Plan{Seed: 1, Nodes: 3, plant: func(w *World) { w.replaceConnections(t, faults) }})
		})
	}
}

func (w *World) replaceConnections(t *testing.T, faults []Fault) {
	devices := make([]*client.Client, 200)
	for i := range devices {
		devices[i] = w.join(PlannedClient{Name: fmt.Sprint("device", i), Node: 1, Persistent: true}, nil)
	}
	w.sleep(time.Second)
	var running sync.WaitGroup
	for _, f := range faults {
		running.Go(func() { w.injectFault(&f) })
	}
	acknowledged := make([]bool, len(devices))
	for i, old := range devices {
		running.Go(func() {
			status := func(qos byte, payload string) *mqtt.Publish {
				return &mqtt.Publish{Topic: []byte("is/" + old.ClientID()), QoS: qos, Retain: true, Payload: []byte(payload)}
			}
			w.sleep(time.Duration(1+4*i) * time.Millisecond)
			_, _ = old.Start(w.runCtx, status(2, "old"))
			w.sleep(time.Millisecond)
			c := w.join(PlannedClient{Name: old.ClientID(), Node: 2}, nil)
			ctx, cancel := context.WithTimeout(w.runCtx, 20*time.Second)
			defer cancel()
			acknowledged[i] = c.Publish(ctx, status(1, "new")) == nil
		})
	}
	running.Wait()
	w.sleep(15 * time.Second)
	retained := w.collect(t, w.join(PlannedClient{Name: "reader"}, nil), "is/#")
	for i, old := range devices {
		if got := fmt.Sprint(retained[old.ClientID()]); acknowledged[i] && got != "[new]" {
			t.Errorf("%s has the retained message %s", old.ClientID(), got)
		}
	}
}

// It follows "Derive the online status from events" in docs/messaging/presence.md, while sessions
// move away from a node and back.
func TestEventsShowReattachedClientsAsOnline(t *testing.T) {
	if delegate(t) {
		return
	}
	checkPlan(t, &Plan{Seed: 1, Nodes: 3, plant: func(w *World) {
		watcher := w.join(PlannedClient{Name: "watcher", Node: 1}, nil)
		if err := watcher.SubscribeTo(w.runCtx, 1, "$events/#"); err != nil {
			t.Error(err)
		}
		const devices = 30
		for i := range devices {
			w.join(PlannedClient{Name: fmt.Sprint("device", i), Node: 1 + i%2, Persistent: true}, nil)
		}
		w.injectFault(&Fault{Kind: kill, For: 5 * time.Second})
		type event struct{ Event, Client, Order, Node string }
		byClient, byNode := map[string]event{}, map[string]string{}
		ctx, cancel := context.WithTimeout(w.runCtx, time.Minute)
		defer cancel()
		for m, err := watcher.Receive(ctx); err == nil; m, err = watcher.Receive(ctx) {
			var e event
			if err := json.Unmarshal(m.Payload, &e); err != nil {
				t.Error(err)
			} else if e.Client == "" {
				byNode[e.Node] = max(byNode[e.Node], e.Order)
			} else if e.Order > byClient[e.Client].Order {
				byClient[e.Client] = e
			}
		}
		for i := range devices {
			if e := byClient[fmt.Sprint("device", i)]; e.Event == "" || e.Event == "disconnected" || e.Order < byNode[e.Node] {
				t.Errorf("device%d counts as offline after %+v", i, e)
			}
		}
	}})
}

// slowFailover lasts longer than a Clean Start waits for the owner of its session.
var slowFailover = []Fault{{Kind: kill, For: 6 * time.Second}, {Kind: slow, From: 1, To: 2, By: 250 * time.Millisecond, For: 1500 * time.Millisecond}}

// duringFaults calls act for each of count clients, a few milliseconds apart, while the faults
// begin. It returns when the cluster has recovered.
func (w *World) duringFaults(faults []Fault, count int, act func(i int)) {
	w.sleep(time.Second)
	var running sync.WaitGroup
	for _, f := range faults {
		running.Go(func() { w.injectFault(&f) })
	}
	for i := range count {
		running.Go(func() {
			w.sleep(time.Duration(1+4*i) * time.Millisecond)
			act(i)
		})
	}
	running.Wait()
	w.sleep(15 * time.Second)
}

// tryCleanStart makes one attempt to connect to a node, and returns nil if that fails. The password
// is the username.
func (w *World) tryCleanStart(node int, clientID, user string) *client.Client {
	o := client.Options{ClientID: clientID, CleanStart: true, Dial: w.clientProcess.DialContext, URL: process.URL(w.nodes[node].at(clientPort))}
	if user != "" {
		o.Username, o.Password = user, []byte(user)
	}
	c, err := client.Dial(w.runCtx, o)
	if err != nil {
		return nil
	}
	context.AfterFunc(w.runCtx, func() { _ = c.Close() })
	return c
}

// n3 is isolated, and refuses Clean Starts after no owner has answered. They replace nothing.
func TestRefusedConnectReplacesNoConnection(t *testing.T) {
	if delegate(t) {
		return
	}
	checkPlan(t, &Plan{Seed: 1, Nodes: 3, Settings: []string{"limits.flapping_connects=15"}, plant: func(w *World) {
		devices := make([]*client.Client, 60)
		for i := range devices {
			devices[i] = w.join(PlannedClient{Name: fmt.Sprint("device", i), Node: 1, Persistent: true}, nil)
		}
		for i := range 15 { // n3 then counts the address as flapping
			_ = w.join(PlannedClient{Name: fmt.Sprint("loop", i), Node: 2}, nil).Disconnect(nil)
		}
		accepted := make([]*client.Client, len(devices))
		w.duringFaults([]Fault{{Kind: cutNode, From: 2, For: 3 * time.Second}}, len(devices), func(i int) {
			accepted[i] = w.tryCleanStart(2, devices[i].ClientID(), "")
		})
		isRefusedAndOpen := make([]bool, len(devices))
		for i, c := range devices {
			isRefusedAndOpen[i] = accepted[i] == nil && c.Err() == nil
		}
		if !slices.Contains(isRefusedAndOpen, true) {
			t.Error("no Clean Start was refused")
		}
		w.duringFaults([]Fault{{Kind: restart, For: time.Second}}, 0, nil)
		for i, c := range devices {
			if isRefusedAndOpen[i] && w.publishWithin(5*time.Second, c, "t", false) != nil {
				t.Errorf("%s was closed: %v", c.ClientID(), c.Err())
			}
		}
	}})
}

// Each device returns with a clean session during a failover, and retains its status. Half of them
// close their previous connection first.
func TestWillOfReplacedConnectionKeepsNewerStatus(t *testing.T) {
	for name, faults := range map[string][]Fault{
		"slow failover": slowFailover,
		"slow link":     {{Kind: freeze, For: 8 * time.Second}, {Kind: slow, From: 1, To: 2, By: 150 * time.Millisecond, For: 6 * time.Second}},
	} {
		t.Run(name, func(t *testing.T) {
			if delegate(t) {
				return
			}
			checkPlan(t, &Plan{Seed: 1, Nodes: 3, plant: func(w *World) { w.replaceConnectionsWithWills(t, faults) }})
		})
	}
}

func (w *World) replaceConnectionsWithWills(t *testing.T, faults []Fault) {
	devices := make([]*client.Client, 300)
	connect := func(i int) *client.Client {
		name := fmt.Sprint("device", i)
		return w.join(PlannedClient{Name: name, Node: 1, Persistent: true}, retainedWill("is/"+name, "offline"))
	}
	check := func(want string) {
		retained := w.collect(t, w.join(PlannedClient{Name: "reader"}, nil), "is/#")
		for _, c := range devices {
			if got := retained[c.ClientID()]; !slices.Equal(got, []string{want}) {
				t.Errorf("%s has the status %s, want %s", c.ClientID(), got, want)
			}
		}
	}
	for i := range devices {
		devices[i] = connect(i)
	}
	w.duringFaults(faults, len(devices), func(i int) {
		if i%2 == 0 {
			_ = devices[i].Close()
		}
		w.retain(t, w.join(PlannedClient{Name: devices[i].ClientID(), Node: 2}, nil), "is/"+devices[i].ClientID(), "online")
	})
	check("online")

	// The wills of later connections replace their own messages as usual.
	for i := range devices {
		devices[i] = connect(i)
		w.retain(t, devices[i], "is/"+devices[i].ClientID(), "online")
	}
	w.duringFaults([]Fault{{Kind: kill, For: 6 * time.Second}}, len(devices), func(i int) { _ = devices[i].Close() })
	w.sleep(time.Minute)
	check("offline")
}

// bob uses anna's client IDs while no owner can refuse him. His connections must yield, whichever
// node becomes the owner.
func TestOtherUserYieldsAfterFailover(t *testing.T) {
	if delegate(t) {
		return
	}
	checkPlan(t, &Plan{Seed: 1, Nodes: 3, Settings: []string{"access.anonymous=true"}, plant: func(w *World) {
		w.publishCtx = w.runCtx // see World.post
		w.importUsers("upsert", fmt.Sprintf("username,password_hash\nanna,%s\nbob,%s\n", users.HashSecret([]byte("anna")), users.HashSecret([]byte("bob"))))
		w.sleep(time.Second)
		devices := make([]*client.Client, 200)
		for i := range devices {
			p := &PlannedClient{Name: fmt.Sprint("device", i), Node: 1 + i%2, Persistent: true}
			devices[i], _ = w.dial(p, w.runCtx, p.session(client.Options{Username: "anna", Password: []byte("anna")}))
			defer devices[i].Close()
		}
		accepted := make([]*client.Client, len(devices))
		w.duringFaults(slowFailover, len(devices), func(i int) { accepted[i] = w.tryCleanStart(2, devices[i].ClientID(), "bob") })
		accepted = slices.DeleteFunc(accepted, func(c *client.Client) bool { return c == nil })
		if len(accepted) == 0 {
			t.Error("the failover was too fast")
		}
		for _, c := range accepted {
			if c.Err() == nil {
				t.Errorf("bob is still connected as %s", c.ClientID())
			}
		}
		for _, c := range devices {
			if err := w.publishWithin(5*time.Second, c, "t", false); err != nil {
				t.Errorf("anna's connection %s: %v", c.ClientID(), err)
			}
		}
	}})
}
